//! Opens a data directory after a crash or disk damage. It prints the recovery report, reads all
//! readable messages and skips the damaged ranges.
//!
//! ```text
//! cargo run --release -p corelog --example recover -- DIR
//! cargo run --release -p corelog --example recover
//! ```
//!
//! Without a directory it makes one below the working directory, and kills a process that writes to
//! it.

use std::error::Error;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog::error::{PollError, storage};
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, Poll, TopicConfig};

pub(crate) type BoxedError = Box<dyn Error + Send + Sync>;

/// The environment variable that marks the child process, which writes and then aborts.
const CHILD_PROCESS_ENV_VAR: &str = "CORELOG_EXAMPLE_VICTIM";

fn main() -> Result<(), BoxedError> {
    let temporary = tempfile::Builder::new().prefix(".recover-").tempdir_in(".")?;
    let given = std::env::args_os().nth(1).map(PathBuf::from);
    let dir = given.clone().unwrap_or_else(|| temporary.path().into());
    if std::env::var_os(CHILD_PROCESS_ENV_VAR).is_some() {
        return write_and_abort(&dir);
    }
    if given.is_none() {
        let mut child = Command::new(std::env::current_exe()?);
        let exit_status = child.arg(&dir).env(CHILD_PROCESS_ENV_VAR, "1").status()?;
        println!("the writer has ended: {exit_status}");
    }
    let summary = recover_and_read_all(&dir)?;
    println!("{} messages, {} places stepped over", summary.messages, summary.damage_errors.len());
    Ok(())
}

/// Appends many batches, then aborts the process without closing the engine.
fn write_and_abort(dir: &Path) -> Result<(), BoxedError> {
    let engine = Engine::builder(dir).shards(1).open()?;
    let client = engine.client();
    client.catalog().ensure_topic("shop", "orders", TopicConfig::default()).wait()?;
    let mut batch = BatchBuilder::new();
    for number in 0_u64..1_000 {
        batch.push(Message::new(&[number as u8; 10_000]))?;
        drop(client.append(PartitionId::new(0, 0, 0), batch.finish()?, Ack::Appended));
    }
    client.flush(PartitionId::new(0, 0, 0), Ack::Written).wait()?;
    std::process::abort()
}

/// The number of messages that were read, and the errors of the ranges that could not be read.
#[derive(Debug, Default)]
pub(crate) struct ReadSummary {
    pub(crate) messages: u64,
    pub(crate) damage_errors: Vec<(PartitionId, PollError)>,
}

/// Opens `dir`, prints the recovery report and reads every partition.
pub(crate) fn recover_and_read_all(dir: &Path) -> Result<ReadSummary, BoxedError> {
    let engine = Engine::builder(dir)
        .on_progress(|progress| {
            println!("{} of {} partitions are open", progress.done, progress.partitions);
            ControlFlow::Continue(())
        })
        .open()?;
    for (partition, opened) in &engine.opened().not_clean {
        match opened {
            Ok(report) => {
                println!("{partition}: {} ({})", report.row, report.why);
                println!("  {} batches were above the mark", report.recovered_batches);
                println!("  {} bytes were cut off", report.cut_bytes);
                report.quarantined.iter().for_each(|copy| println!("  kept: {}", copy.display()));
                report.damage.iter().for_each(|damage| println!("  damaged: {damage:?}"));
            }
            Err(error) => println!("{partition} is not served: {error}"),
        }
    }
    let mut summary = ReadSummary::default();
    let catalog = engine.client().catalog();
    for stream in catalog.streams() {
        for topic in catalog.topics(stream.id).unwrap_or_default() {
            for number in 0..topic.partitions.len() as u32 {
                let partition = PartitionId::new(stream.id, topic.id, number);
                read_partition(&engine.client(), partition, &mut summary)?;
            }
        }
    }
    engine.close_blocking()?;
    Ok(summary)
}

/// Reads a partition from its first message to its last, skipping damaged ranges.
fn read_partition(
    client: &Client,
    partition: PartitionId,
    summary: &mut ReadSummary,
) -> Result<(), BoxedError> {
    let mut poll = Poll::first();
    loop {
        match client.poll(partition, poll).wait() {
            Ok(records) if records.is_empty() => return Ok(()),
            Ok(records) => {
                summary.messages += u64::from(records.messages());
                poll = Poll::offset(records.next_offset());
            }
            Err(error) => {
                let resume = match &error {
                    PollError::Storage(storage::PollError::Corrupt { resume_offset, .. }) => {
                        *resume_offset
                    }
                    // This partition cannot be served at all. Continue with the others.
                    PollError::PartitionFailed(_) => None,
                    // Other errors, such as a failed read, do not mean that the data is damaged.
                    _ => return Err(error.into()),
                };
                println!("{partition}: {error}");
                summary.damage_errors.push((partition, error));
                match resume {
                    Some(offset) => poll = Poll::offset(offset),
                    None => return Ok(()),
                }
            }
        }
    }
}
