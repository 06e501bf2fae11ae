//! Starts the process that appends, and kills it.

use std::env;
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::child::{ACK_RECORD_LEN, ChildTask};
use crate::args::APPEND_UNTIL_KILLED_SUBCOMMAND;
use crate::interrupt::{Interrupt, Interrupted};
use crate::phases::plan::SentBatchCounts;
use crate::run::Settings;
use crate::run_error::RunError;

/// How often the number of acknowledgements is checked.
const ACK_CHECK_INTERVAL: Duration = Duration::from_micros(200);

/// The parameters of a child process that appends to a data directory. The directory must not be
/// open, and must already contain the topics.
#[derive(Debug)]
pub(crate) struct WriterProcess<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) data_dir: &'a Path,
    pub(crate) round: u32,
    /// The number of batches that the process sends unless it is killed first.
    pub(crate) batches_to_send: u64,
    /// The process is killed after this many acknowledgements.
    pub(crate) kill_after_acks: u64,
}

impl WriterProcess<'_> {
    /// Starts the process, which continues after the batches in `sent`, and kills it. Returns
    /// `sent` plus the batches that were acknowledged to the process.
    pub(crate) fn run_and_kill(
        &self,
        sent: &SentBatchCounts,
        interrupt: &Interrupt,
    ) -> Result<SentBatchCounts, RunError> {
        let failed = |source: io::Error| RunError::Engine {
            operation: "running the writer process".to_owned(),
            source: source.into(),
        };
        let mut child = Command::new(env::current_exe().map_err(failed)?)
            .arg(APPEND_UNTIL_KILLED_SUBCOMMAND)
            .arg(self.data_dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // A separate process group, so that Ctrl-C reaches only the parent, which then kills
            // the child.
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let stdin = child.stdin.take().expect("piped");
        let mut stdout = child.stdout.take().expect("piped");
        let task_written = serde_json::to_writer(io::BufWriter::new(stdin), &self.task(sent))
            .map_err(io::Error::from);
        let ack_count = AtomicU64::new(0);
        let (exit, acked) = thread::scope(|scope| {
            let listener = scope.spawn(|| read_acks(&mut stdout, sent.clone(), &ack_count));
            let exit = task_written
                .and_then(|()| self.wait_for_acks_and_kill(&mut child, &ack_count, interrupt));
            // Always kill the child, because the listener runs until the pipe is closed.
            let _ = child.kill();
            let _ = child.wait();
            (exit, listener.join().expect("the listener panicked"))
        });
        match exit.map_err(failed)? {
            ChildExit::Killed => acked.map_err(failed),
            ChildExit::Interrupted => Err(Interrupted.into()),
            ChildExit::ExitedEarly(status) => {
                Err(failed(io::Error::other(format!("it exited before it was killed: {status}"))))
            }
        }
    }

    fn wait_for_acks_and_kill(
        &self,
        child: &mut Child,
        ack_count: &AtomicU64,
        interrupt: &Interrupt,
    ) -> io::Result<ChildExit> {
        loop {
            if ack_count.load(Ordering::Relaxed) >= self.kill_after_acks {
                child.kill()?;
                return Ok(ChildExit::Killed);
            }
            if interrupt.is_raised() {
                return Ok(ChildExit::Interrupted);
            }
            if let Some(status) = child.try_wait()? {
                return Ok(ChildExit::ExitedEarly(status.to_string()));
            }
            thread::sleep(ACK_CHECK_INTERVAL);
        }
    }

    fn task(&self, sent: &SentBatchCounts) -> ChildTask {
        let Settings { seed, shards, ack, journal, .. } = *self.settings;
        ChildTask {
            seed,
            round: self.round,
            batches: self.batches_to_send,
            shards,
            in_flight: self.settings.in_flight_per_producer,
            batch_sizes: self.settings.batch_sizes.clone(),
            ack,
            runtime: self.settings.runtime.to_string(),
            journal,
            sent: sent.clone(),
        }
    }
}

/// How the process ended.
enum ChildExit {
    Killed,
    Interrupted,
    ExitedEarly(String),
}

/// Reads acknowledgements until the pipe is closed. The kill may have truncated the last one.
fn read_acks(
    from: &mut impl Read,
    mut acked: SentBatchCounts,
    ack_count: &AtomicU64,
) -> io::Result<SentBatchCounts> {
    let mut ack = [0; ACK_RECORD_LEN];
    loop {
        match from.read_exact(&mut ack) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(acked),
            Err(error) => return Err(error),
        }
        let [p0, p1, a, b, c, d, e, f, g, h] = ack;
        let producer = u16::from_le_bytes([p0, p1]);
        let partition = u32::from_le_bytes([a, b, c, d]);
        let sequence = u32::from_le_bytes([e, f, g, h]);
        // The log preserves order, so this acknowledgement covers all the producer's earlier
        // batches in the partition.
        acked.raise_count_to(producer, partition, sequence + 1);
        ack_count.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_are_counted_in_any_order_and_a_truncated_ack_is_ignored() {
        let ack = |producer: u16, partition: u32, sequence: u32| {
            let mut bytes = producer.to_le_bytes().to_vec();
            bytes.extend(partition.to_le_bytes());
            bytes.extend(sequence.to_le_bytes());
            bytes
        };
        let bytes = [ack(1, 2, 5), ack(1, 2, 4), ack(0, 0, 0), ack(0, 0, 1)].concat();
        let ack_count = AtomicU64::new(0);
        let acked =
            read_acks(&mut &bytes[..bytes.len() - 1], SentBatchCounts::empty(2, 3), &ack_count)
                .unwrap();
        assert_eq!(
            (acked.counts_by_producer(2), acked.counts_by_producer(0)),
            (&[0, 6][..], &[1, 0][..])
        );
        assert_eq!(ack_count.into_inner(), 3);
    }
}
