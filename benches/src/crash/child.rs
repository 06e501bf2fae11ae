//! The child process of the crash test. It appends and reports acknowledgements until it is killed.

use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::thread;

use corelog::machine::Runtime;
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::content::{BatchId, Content, Sizes};
use crate::engine_adapter::engine::CorelogOpener;
use crate::engine_adapter::{
    Ack, BenchmarkTopic, EngineOpener, EngineRequirements, JournalOptions, TopicStorageOptions,
};
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::phases::RoundContext;
use crate::phases::plan::{AppendPlan, SentBatchCounts};
use crate::phases::produce::{self, ProducerWorkload, StartBarrier};
use crate::run_error::RunError;

/// The length of the record that the child writes for each acknowledgement: producer, partition and
/// sequence number.
pub(super) const ACK_RECORD_LEN: usize = 2 + 4 + 4;

/// The child process's arguments. It reads the counts of existing batches from standard input.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
pub(crate) struct ChildArgs {
    #[arg(long)]
    pub(crate) data: PathBuf,
    #[arg(long)]
    pub(crate) seed: u64,
    #[arg(long)]
    pub(crate) round: u32,
    #[arg(long)]
    pub(crate) batches: u64,
    #[arg(long)]
    pub(crate) shards: u16,
    #[arg(long)]
    pub(crate) partitions: u32,
    #[arg(long)]
    pub(crate) producers: u16,
    #[arg(long)]
    pub(crate) in_flight: u16,
    #[arg(long)]
    pub(crate) messages_from: u32,
    #[arg(long)]
    pub(crate) messages_to: u32,
    #[arg(long)]
    pub(crate) payload_from: usize,
    #[arg(long)]
    pub(crate) payload_to: usize,
    #[arg(long)]
    pub(crate) ack: Ack,
    #[arg(long)]
    pub(crate) runtime: Runtime,
    #[arg(long)]
    pub(crate) journal: bool,
    #[arg(long)]
    pub(crate) journal_bytes: Option<usize>,
}

impl ChildArgs {
    /// Returns the command-line arguments that parse to `self`.
    pub(super) fn to_command_line(&self) -> Vec<String> {
        let mut words = vec![format!("--data={}", self.data.display())];
        let mut number = |name: &str, value: u64| words.push(format!("--{name}={value}"));
        number("seed", self.seed);
        number("round", self.round.into());
        number("batches", self.batches);
        number("shards", self.shards.into());
        number("partitions", self.partitions.into());
        number("producers", self.producers.into());
        number("in-flight", self.in_flight.into());
        number("messages-from", self.messages_from.into());
        number("messages-to", self.messages_to.into());
        number("payload-from", self.payload_from as u64);
        number("payload-to", self.payload_to as u64);
        words.push(format!("--ack={}", self.ack.name()));
        words.push(format!("--runtime={}", self.runtime));
        words.extend(self.journal.then(|| "--journal".to_owned()));
        words.extend(self.journal_bytes.map(|bytes| format!("--journal-bytes={bytes}")));
        words
    }

    fn batch_sizes(&self) -> Sizes {
        let messages: Range<u32> = self.messages_from..self.messages_to;
        let payload = self.payload_from..self.payload_to;
        Sizes { messages, payload }
    }
}

/// Appends as `args` specifies, reports each acknowledgement on standard output, and then waits to
/// be killed.
pub(crate) fn append_until_killed(args: &ChildArgs) -> Result<(), RunError> {
    // Die with the parent, so that no orphan is left running.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let content = Content::of(args.seed, &args.batch_sizes())?;
    let sent = read_sent_batch_counts(args, &mut io::stdin().lock())
        .map_err(sent_batch_counts_read_error)?;
    let in_flight = usize::from(args.producers) * usize::from(args.in_flight);
    let requirements = EngineRequirements {
        runtime: args.runtime,
        shards: args.shards,
        main_topic_partitions: args.partitions,
        durable_topic_partitions: 1,
        ack: args.ack,
        // The topics already exist, so these options have no effect.
        topic_storage: TopicStorageOptions::default(),
        journal: args.journal.then_some(JournalOptions { capacity_bytes: args.journal_bytes }),
        appends_in_flight_max: in_flight,
        bytes_in_flight_max: in_flight.saturating_mul(content.batch_len_max()),
        poll_bytes_max: 1 << 20,
        allows_crash_recovery: false,
    };
    let interrupt = Interrupt::default();
    let engine = CorelogOpener
        .open(&args.data, requirements, &interrupt)
        .map_err(|source| RunError::open_failed(&args.data, source))?;
    let plan = AppendPlan::shuffled(args.producers, args.partitions, args.batches, args.seed);
    let report_ack = |id: BatchId| {
        let mut record = [0; ACK_RECORD_LEN];
        record[..2].copy_from_slice(&id.producer.to_le_bytes());
        record[2..6].copy_from_slice(&id.partition.to_le_bytes());
        record[6..].copy_from_slice(&id.sequence.to_le_bytes());
        let mut out = io::stdout().lock();
        // Ignore errors: if the pipe is closed, the parent no longer needs acknowledgements.
        let _ = out.write_all(&record).and_then(|()| out.flush());
    };
    let load = ProducerWorkload {
        topic: BenchmarkTopic::Written,
        first_partition: 0,
        plan: &plan,
        in_flight_max_per_producer: usize::from(args.in_flight),
        schedule: None,
        duration: None,
        on_measurement_start: None,
        on_ack: Some(&report_ack),
    };
    let live = LiveCounters::default();
    let context = RoundContext {
        content: &content,
        round: args.round,
        poll_bytes_max: 1,
        interrupt: &interrupt,
        live_counters: &live,
    };
    produce::run_producers(
        &engine,
        context,
        load,
        &StartBarrier::new(&load),
        None,
        &mut sent.clone(),
    )?;
    loop {
        thread::park();
    }
}

fn sent_batch_counts_read_error(source: io::Error) -> RunError {
    let doing = "reading the counts of earlier batches".to_owned();
    RunError::Engine { operation: doing, source: source.into() }
}

/// Reads the counts of the batches that are already stored, by partition and producer.
fn read_sent_batch_counts(args: &ChildArgs, from: &mut impl Read) -> io::Result<SentBatchCounts> {
    let mut sent = SentBatchCounts::empty(args.producers, args.partitions);
    for partition in 0..args.partitions {
        for producer in 0..args.producers {
            let mut batches = [0; 4];
            from.read_exact(&mut batches)?;
            sent.raise_count_to(producer, partition, u32::from_le_bytes(batches));
        }
    }
    Ok(sent)
}

/// Writes the batch counts in the format that `read_sent_batch_counts` reads.
pub(super) fn write_sent_batch_counts(
    sent: &SentBatchCounts,
    partitions: u32,
    to: &mut impl Write,
) -> io::Result<()> {
    for partition in 0..partitions {
        for batches in sent.counts_by_producer(partition) {
            to.write_all(&batches.to_le_bytes())?;
        }
    }
    to.flush()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct TestCommandLine {
        #[command(flatten)]
        args: ChildArgs,
    }

    fn sample_child_args() -> ChildArgs {
        ChildArgs {
            data: "/x y/z".into(),
            seed: u64::MAX,
            round: 1,
            batches: 2,
            shards: 3,
            partitions: 4,
            producers: 5,
            in_flight: 6,
            messages_from: 7,
            messages_to: 8,
            payload_from: 9,
            payload_to: 10,
            ack: Ack::Durable,
            runtime: Runtime::Ring,
            journal: true,
            journal_bytes: Some(1 << 20),
        }
    }

    #[test]
    fn child_arguments_round_trip_through_the_command_line() {
        let words =
            std::iter::once("child".to_owned()).chain(sample_child_args().to_command_line());
        assert_eq!(TestCommandLine::try_parse_from(words).unwrap().args, sample_child_args());
    }

    #[test]
    fn batch_counts_round_trip_and_truncated_input_is_rejected() {
        let mut sent = SentBatchCounts::empty(5, 4);
        sent.raise_count_to(4, 0, 70_000);
        sent.raise_count_to(0, 3, 1);
        let mut bytes = Vec::new();
        write_sent_batch_counts(&sent, 4, &mut bytes).unwrap();
        assert_eq!(
            read_sent_batch_counts(&sample_child_args(), &mut bytes.as_slice()).unwrap(),
            sent
        );
        assert!(read_sent_batch_counts(&sample_child_args(), &mut &bytes[1..]).is_err());
    }
}
