//! The broker as a program.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use corelog::TopicConfig;
use corelog::format::JOURNAL_DIR;
use corelog::streams::{AdoptedTopic, rebuild_catalog};
use corelog::tier::RestoredLog;
use corelog_broker::config::{self, ConfigError, Settings};
use corelog_broker::{Broker, Config, PASSWORD_VARIABLE, administer, back_up, log_to_stderr};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// The engine's buffers lie on huge pages from the start.
#[global_allocator]
static ALLOCATOR: corelog::machine::HugePageAlloc = corelog::machine::HugePageAlloc;

/// What it was told cannot be.
const USAGE: u8 = 2;

fn main() -> ExitCode {
    let settings = match config::read(std::env::args_os(), |name| std::env::var_os(name)) {
        Ok(settings) => settings,
        // It also says what help there is, on standard output and with 0.
        Err(ConfigError::Flags(error)) => error.exit(),
        Err(error) => return told(&error, USAGE),
    };
    // A rebuild uses no option but the data directory, and a cluster command checks its own.
    if (settings.print || (settings.rebuild.is_none() && settings.cluster.is_none()))
        && let Err(error) = settings.check()
    {
        return told(&error, 1);
    }
    if settings.print {
        print!("{}", settings.printed());
        return ExitCode::SUCCESS;
    }
    match run(settings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => told(&*error, 1),
    }
}

fn told(error: &dyn std::error::Error, code: u8) -> ExitCode {
    eprintln!("corelog-broker: {}", printable(error));
    ExitCode::from(code)
}

/// Escapes the control characters that a path may contain.
fn printable(text: &dyn std::fmt::Display) -> String {
    let mut out = String::new();
    for char in text.to_string().chars() {
        match char.is_control() && char != '\n' {
            true => out.extend(char.escape_default()),
            false => out.push(char),
        }
    }
    out
}

fn rebuild(data: &Path, config: TopicConfig) -> Result<(), Box<dyn std::error::Error>> {
    if corelog_cluster::is_member(data) {
        return Err("this directory belongs to a cluster; replace the node instead".into());
    }
    let rebuilt = rebuild_catalog(data, config)?;
    for AdoptedTopic { stream, topic, missing, .. } in &rebuilt.topics {
        let (path, count) =
            (format!("streams/{}/topics/{}", stream.id, topic.id), topic.partitions.len());
        println!(
            "{path}: stream {:?}, topic {:?}, partitions: {count}, missing: {missing}",
            stream.name, topic.name
        );
    }
    for (previous, stream) in &rebuilt.renamed {
        println!(
            "streams/{}: renamed from {previous:?} to {:?}, because its adopted topics may belong \
             to another stream",
            stream.id, stream.name
        );
    }
    for path in &rebuilt.missing {
        println!("{}: listed, but the directory is missing or empty", path.display());
    }
    if !rebuilt.topics.is_empty() && data.join(JOURNAL_DIR).is_dir() {
        println!(
            "With the journal, a partition that was never used has no directory and cannot be \
             found. Check the topics and their partition counts: routing by key depends on them."
        );
    }
    if rebuilt.is_from_bucket {
        println!("Names and options were taken from the local copy of the bucket's catalog.");
    }
    if let Some(previous) = &rebuilt.previous {
        println!("The previous catalog is kept as {}.", previous.display());
    }
    match rebuilt.topics.is_empty() {
        true => println!("The catalog lists every partition directory."),
        false => {
            println!("Set names and retention with `iggy stream update` and `iggy topic update`.")
        }
    }
    Ok(())
}

fn restore(config: &Config) -> Result<(), Box<dyn std::error::Error>> {
    let restored = corelog_broker::restore(config)?;
    let (mut out, mut lost) = (std::io::stdout().lock(), 0);
    for (partition, log) in &restored.partitions {
        let line = match log {
            Ok(RestoredLog { start, end, segments, bytes, damaged_segments, .. }) => format!(
                "first offset {start}, next offset {end}, {segments} segments \
                 ({damaged_segments} corrupt), {bytes} bytes"
            ),
            Err(why) => format!("NOT RESTORED: {}", printable(why)),
        };
        lost += usize::from(log.is_err());
        // The restore is complete whether or not anybody reads this.
        let _ = writeln!(out, "{partition}: {line}");
    }
    let _ = writeln!(
        out,
        "Restored {} partitions. The former owner is fenced. Any messages that it had not uploaded \
         are lost, and their offsets will be used again. Start the broker with the same --data and --tier.",
        restored.partitions.len() - lost
    );
    if lost > 0 {
        return Err(format!("{lost} partitions were not restored and will not be served").into());
    }
    Ok(())
}

fn run(mut settings: Settings) -> Result<(), Box<dyn std::error::Error>> {
    if let Some(config) = settings.rebuild.take() {
        return rebuild(&settings.broker.data, config);
    }
    if let Some(action) = &settings.cluster {
        let progress = |what: &str| eprintln!("corelog-broker: {}", printable(&what));
        let status = administer(&settings.broker.cluster, action, progress)?;
        // The command is done whether or not anybody reads this.
        let _ = writeln!(std::io::stdout(), "{}", printable(&status));
        return Ok(());
    }
    if settings.restore {
        return restore(&settings.broker);
    }
    settings.broker.raise_soft_limits = true;
    let log = log_to_stderr(settings.log_level, settings.log_format)?;
    let ended = match &settings.backup {
        Some(to) => back_up(&settings.broker, to)
            .map(|report| println!("{}", printable(&report)))
            .map_err(Into::into),
        None => serve(settings),
    };
    log.finish();
    ended
}

/// Until a signal comes, and then in order: see [`Broker::drain`].
fn serve(settings: Settings) -> Result<(), Box<dyn std::error::Error>> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    let mut broker = Broker::start(settings.broker)?;
    if let Some(password) = broker.made_password() {
        eprintln!(
            "corelog-broker: {PASSWORD_VARIABLE} is not set and no password is stored. Save this \
             now, it is shown only once: the generated password for user iggy is {}",
            password.reveal()
        );
    }
    // On standard output, so that a script can wait for it and learn ports that the kernel chose.
    if let Some(address) = broker.metrics() {
        println!("metrics on {address}");
    }
    println!("listening on {}", broker.listen());
    for _ in signals.forever().take_while(|signal| *signal == SIGHUP) {
        // The broker logs a failure and goes on.
        let _ = broker.reload_tls();
    }
    broker.drain(settings.stop_timeout, || signals.pending().any(|signal| signal != SIGHUP));
    broker.stop()?;
    Ok(())
}
