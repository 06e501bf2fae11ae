//! The log writer thread. Standard error may be a pipe that is never read, so logging never blocks:
//! lines that do not fit in the queue are dropped and counted.
//!
//! `tracing-appender` does not fit here. Its only flush stops the thread, and prints to standard
//! output when the queue is full, which blocks shutdown if both streams share the stalled pipe.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

/// The capacity of the line queue.
const QUEUE_CAPACITY: usize = 256;

/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The handle of the writer thread. The thread ends when the last clone is dropped.
#[derive(Clone)]
pub(super) struct LogWriter {
    queue: SyncSender<WriterMessage>,
    dropped_lines: Arc<AtomicU64>,
}

enum WriterMessage {
    Line(Vec<u8>),
    /// Acknowledged when all earlier lines are written.
    Flush(SyncSender<()>),
}

impl LogWriter {
    /// Starts the thread that writes lines to `out`.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(super) fn start(out: impl Write + Send + 'static) -> io::Result<LogWriter> {
        let (queue, messages) = sync_channel(QUEUE_CAPACITY);
        let dropped_lines = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&dropped_lines);
        thread::Builder::new()
            .name("broker-log".to_owned())
            .spawn(move || run_writer_thread(out, &messages, &counted))
            .map_err(|error| {
                let advice = "check RLIMIT_NPROC and the cgroup's pids.max";
                io::Error::new(error.kind(), format!("cannot start a thread: {error}; {advice}"))
            })?;
        Ok(LogWriter { queue, dropped_lines })
    }

    /// Waits up to [`FLUSH_TIMEOUT`] until all queued lines are written.
    pub(super) fn flush(&self) {
        let (done, written) = sync_channel(1);
        let end = Instant::now() + FLUSH_TIMEOUT;
        let mut message = WriterMessage::Flush(done);
        while let Err(TrySendError::Full(again)) = self.queue.try_send(message) {
            if Instant::now() >= end {
                return;
            }
            message = again;
            thread::sleep(Duration::from_millis(1));
        }
        let _ = written.recv_timeout(end.saturating_duration_since(Instant::now()));
    }
}

impl Write for &LogWriter {
    /// Queues `line`, which must be one whole line. If the queue is full, the line is dropped and
    /// counted. Never blocks.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(WriterMessage::Line(line.to_vec())).is_err() {
            self.dropped_lines.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn run_writer_thread(
    mut out: impl Write,
    messages: &Receiver<WriterMessage>,
    dropped_lines: &AtomicU64,
) {
    for message in messages {
        // Write errors are ignored, because there is nowhere to report them.
        match message {
            WriterMessage::Line(line) => drop(out.write_all(&line)),
            WriterMessage::Flush(done) => drop(done.try_send(())),
        }
        match dropped_lines.swap(0, Ordering::Relaxed) {
            0 => {}
            lines => drop(writeln!(out, "({lines} log lines dropped)")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    /// An output whose writes block until `unblock_receiver` receives a message or is disconnected.
    struct BlockedOutput {
        unblock_receiver: Receiver<()>,
        lines: Sender<String>,
    }

    impl Write for BlockedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.unblock_receiver.recv();
            let _ = self.lines.send(String::from_utf8_lossy(bytes).into_owned());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_blocked_output_drops_lines_instead_of_blocking_the_logger() {
        let (go, go_receiver) = channel();
        let (lines, read) = channel();
        let writer =
            LogWriter::start(BlockedOutput { unblock_receiver: go_receiver, lines }).unwrap();
        for number in 0..10 * QUEUE_CAPACITY {
            (&writer).write_all(format!("{number}\n").as_bytes()).unwrap();
        }
        drop(go);
        drop(writer);
        let lines: Vec<String> = read.iter().collect();
        assert_eq!(lines[0], "0\n");
        let notices = lines.iter().filter(|line| line.trim().parse::<f64>().is_err()).count();
        assert!(lines.len() - notices <= QUEUE_CAPACITY + 2, "{} lines were kept", lines.len());
        assert!(lines.concat().contains("log lines dropped"));
    }

    #[test]
    fn a_flush_waits_for_earlier_lines() {
        let (go, go_receiver) = channel();
        let (lines, read) = channel();
        let writer =
            LogWriter::start(BlockedOutput { unblock_receiver: go_receiver, lines }).unwrap();
        (&writer).write_all(b"last words\n").unwrap();
        drop(go);
        writer.flush();
        assert_eq!(read.try_recv().unwrap(), "last words\n");
    }
}
