//! The program's subscriber: filters events by level, formats them and queues them for the writer.

use std::sync::Arc;

use tracing::Subscriber;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt;

use super::writer::LogWriter;
use super::{LogFormat, LogLevel};

pub(super) fn subscriber(
    level: LogLevel,
    format: LogFormat,
    writer: LogWriter,
) -> impl Subscriber + Send + Sync {
    let level = match level {
        LogLevel::Off => LevelFilter::OFF,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    // Spans of dependencies are never printed, so they are not recorded either. The object store's
    // client is filtered out, because it may log requests and replies that contain credentials.
    let is_client = |target: &str| {
        ["object_store", "hyper", "h2", "reqwest"].iter().any(|of| target.starts_with(of))
    };
    // openraft reports routine steps at every level, so its events appear only if the log level is
    // debug or trace.
    let is_raft = move |target: &str| level < LevelFilter::DEBUG && target.starts_with("openraft");
    let filter = filter_fn(move |metadata| {
        let target = metadata.target();
        !metadata.is_span() && *metadata.level() <= level && !is_client(target) && !is_raft(target)
    });
    let lines = tracing_subscriber::fmt::layer().event_format(format).with_writer(Arc::new(writer));
    tracing_subscriber::registry().with(lines).with(filter.with_max_level_hint(level))
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::Mutex;

    use tracing::{debug, warn};

    use super::*;

    #[derive(Clone, Default)]
    struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

    impl Write for CapturedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn log_sample_events(format: LogFormat) -> String {
        let output = CapturedOutput::default();
        let writer = LogWriter::start(output.clone()).unwrap();
        let lines = subscriber(LogLevel::Info, format, writer.clone());
        tracing::subscriber::with_default(lines, || {
            debug!(name: "quiet", target: "t", "not wanted");
            assert!(tracing::enabled!(target: "t", tracing::Level::INFO), "INFO is enabled");
            assert!(!tracing::enabled!(target: "t", tracing::Level::DEBUG));
            let sdk = "evil\"\n\u{1b}[2J\\";
            let peer = "127.0.0.1:1";
            let suppressed = 0_u64;
            warn!(name: "loud", target: "t", { sdk, peer, no = 7_u64, suppressed }, "it is so");
            warn!(name: "long", target: "t", { name = "x".repeat(9999) }, "cut");
        });
        writer.flush();
        let bytes = output.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn a_text_event_is_one_escaped_line_whatever_its_fields_contain() {
        let text = log_sample_events(LogFormat::Text);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 2, "{text}");
        let (time, rest) = lines[0].split_once(' ').unwrap();
        assert!(time.ends_with('Z') && time.len() == 27, "{time}");
        let expected = r#" WARN t loud: it is so sdk=evil\"\n\u{1b}[2J\\ peer=127.0.0.1:1 no=7"#;
        assert_eq!(rest, expected);
        assert!(lines[1].len() < 1200);
    }

    #[test]
    fn a_json_event_is_one_valid_object_per_line() {
        let text = log_sample_events(LogFormat::Json);
        let first: serde_json::Value =
            serde_json::from_str(text.lines().next().unwrap()).expect("it is JSON");
        let field = |name: &str| first[name].as_str().unwrap().to_owned();
        assert_eq!(field("sdk"), "evil\"\n\u{1b}[2J\\");
        let fixed = ["level", "target", "event", "message"].map(field);
        assert_eq!(fixed, ["WARN", "t", "loud", "it is so"]);
        assert_eq!((first["no"].as_u64(), first["suppressed"].as_u64()), (Some(7), Some(0)));
    }
}
