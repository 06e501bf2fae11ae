//! The workload that every log is given, and the check of the data read back. Records belong to
//! ordered sequences, which error messages call lanes. A record's content is derived from its
//! sequence id and its number in that sequence.

use std::fmt;

use clap::{Args, ValueEnum, value_parser};
use corelog_io::sim::Rng;

use crate::BoxError;

/// The payload size of a record in bytes, except in the workload classes that use small records.
pub(crate) const RECORD_BYTES: usize = 1000;

/// The number of producers in [`WorkloadClass::DurableSpread`].
const MULTI_PARTITION_PRODUCERS: u32 = 64;
/// Payload bytes of a small record.
const SMALL_RECORD_BYTES: usize = 100;
/// The bytes that a small record takes in Corelog's journal, including the batch, frame and journal
/// record headers.
const JOURNAL_BYTES_PER_SMALL_RECORD: u64 = 256 + 48 + 48 + SMALL_RECORD_BYTES as u64;
/// How many times the `durable-spread` workload fills the journal. A smaller number would leave out
/// much of the cost of draining the journal.
const JOURNAL_WRAPAROUNDS: u64 = 5;

/// The flags that say how much is appended, and where.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct WorkloadSize {
    /// Batches per log and round, in thousandths of the class's full count
    #[arg(long, value_name = "PERMILLE", default_value_t = 1000)]
    pub(crate) scale: u32,

    /// Partitions or Raft groups of durable-spread; each has one producer [default: 64]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(64..=100_000))]
    pub(crate) partitions: Option<u32>,

    /// Size of Corelog's journal in durable-spread; every log gets the batches that fill it five times
    #[arg(long, value_name = "MIB", default_value_t = 256,
          value_parser = value_parser!(u32).range(1..=4096))]
    pub(crate) journal_mib: u32,
}

/// The length of the prefix that identifies a record: the id of its sequence and its number in that
/// sequence.
const RECORD_HEADER_BYTES: usize = 16;

/// The guarantee of an acknowledgement, and the number of producers. Results of different classes
/// are never compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum WorkloadClass {
    /// Batches survive a process crash; one producer.
    Written,
    /// Batches survive a process crash; eight producers.
    WrittenMany,
    /// Batches survive a power failure; one producer, one sync per batch.
    Durable,
    /// Batches survive a power failure; sixteen producers that may share a sync.
    DurableMany,
    /// Batches survive a power failure; 64 producers over many partitions or Raft groups.
    DurableSpread,
    /// Single small records, acknowledged from memory; one producer.
    AppendedSmall,
    /// Single small records that survive a process crash; one producer, 1,024 in flight.
    PipelinedSmall,
    /// Single small records that survive a power failure; one producer.
    DurableSmall,
}

impl WorkloadClass {
    /// Returns the heading of this class's table.
    pub(crate) fn title(self) -> &'static str {
        match self {
            WorkloadClass::Written => "Answered when written, one producer",
            WorkloadClass::WrittenMany => "Answered when written, 8 producers",
            WorkloadClass::Durable => "Durable before the answer, one producer",
            WorkloadClass::DurableMany => "Durable before the answer, 16 producers (group commit)",
            WorkloadClass::DurableSpread => {
                "Durable before the answer, 64 producers, many partitions"
            }
            WorkloadClass::AppendedSmall => "Acknowledged from memory, one producer, small records",
            WorkloadClass::PipelinedSmall => {
                "Written, one producer with 1,024 small records in flight"
            }
            WorkloadClass::DurableSmall => "Durable, one producer, small records",
        }
    }

    pub(crate) fn is_durable(self) -> bool {
        matches!(
            self,
            WorkloadClass::Durable
                | WorkloadClass::DurableMany
                | WorkloadClass::DurableSpread
                | WorkloadClass::DurableSmall
        )
    }

    pub(crate) fn has_small_records(self) -> bool {
        matches!(
            self,
            WorkloadClass::AppendedSmall
                | WorkloadClass::PipelinedSmall
                | WorkloadClass::DurableSmall
        )
    }

    /// Returns the workload of this class at the given size.
    pub(crate) fn workload(self, size: WorkloadSize) -> Workload {
        let journal_bytes = u64::from(size.journal_mib) << 20;
        let (producers, batches, records) = match self {
            WorkloadClass::Written => (1, 300, 1000),
            WorkloadClass::WrittenMany => (8, 40, 1000),
            WorkloadClass::Durable => (1, 10_000, 10),
            WorkloadClass::DurableMany => (16, 2_000, 1),
            WorkloadClass::AppendedSmall => (1, 300_000, 1),
            WorkloadClass::PipelinedSmall => (1, 1_000_000, 1),
            WorkloadClass::DurableSmall => (1, 10_000, 1),
            WorkloadClass::DurableSpread => {
                let turn = JOURNAL_BYTES_PER_SMALL_RECORD * u64::from(MULTI_PARTITION_PRODUCERS);
                (MULTI_PARTITION_PRODUCERS, (JOURNAL_WRAPAROUNDS * journal_bytes).div_ceil(turn), 1)
            }
        };
        let batches = (batches * u64::from(size.scale) / 1000).max(2);
        let workload = Workload::new(producers, batches, records);
        if self.has_small_records() {
            return Workload { record_bytes: SMALL_RECORD_BYTES, ..workload };
        }
        if self != WorkloadClass::DurableSpread {
            return workload;
        }
        Workload {
            record_bytes: SMALL_RECORD_BYTES,
            record_sequence_count: size.partitions.unwrap_or(producers),
            journal_bytes: Some(journal_bytes as usize),
            ..workload
        }
    }
}

impl fmt::Display for WorkloadClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no class is hidden");
        f.write_str(value.get_name())
    }
}

/// The number of producers, and the data that each appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Workload {
    pub(crate) producers: u32,
    /// The first batch of each producer is not timed.
    pub(crate) batches_per_producer: u64,
    pub(crate) records_per_batch: u64,
    pub(crate) record_bytes: usize,
    /// The number of independently ordered sequences of records, at least one per producer. A
    /// producer appends to its own sequences round-robin.
    pub(crate) record_sequence_count: u32,
    /// The size of Corelog's journal. If it is set, each record sequence has its own partition.
    /// Otherwise all sequences share one partition.
    pub(crate) journal_bytes: Option<usize>,
}

impl Workload {
    /// Creates a workload with records of [`RECORD_BYTES`] and one record sequence per producer.
    pub(crate) const fn new(
        producers: u32,
        batches_per_producer: u64,
        records_per_batch: u64,
    ) -> Workload {
        let record_bytes = RECORD_BYTES;
        let record_sequence_count = producers;
        Workload {
            producers,
            batches_per_producer,
            records_per_batch,
            record_bytes,
            record_sequence_count,
            journal_bytes: None,
        }
    }

    fn sequence_count_of_producer(self, producer: u32) -> u64 {
        (self.record_sequence_count - producer).div_ceil(self.producers).into()
    }

    /// Returns the id of the record sequence that a producer's batch belongs to, and the number of
    /// the batch's first record in that sequence.
    pub(crate) fn sequence_and_first_record_of_batch(
        self,
        producer: u32,
        batch: u64,
    ) -> (u32, u64) {
        let sequence_count = self.sequence_count_of_producer(producer);
        (
            producer + (batch % sequence_count) as u32 * self.producers,
            batch / sequence_count * self.records_per_batch,
        )
    }

    /// Returns the number of records that the workload appends to this record sequence.
    fn records_in_sequence(self, sequence_id: u32) -> u64 {
        let producer = sequence_id % self.producers;
        let turn = u64::from(sequence_id / self.producers);
        self.batches_per_producer
            .saturating_sub(turn)
            .div_ceil(self.sequence_count_of_producer(producer))
            * self.records_per_batch
    }

    pub(crate) fn records_per_producer(self) -> u64 {
        self.batches_per_producer * self.records_per_batch
    }

    /// Returns the payload bytes of the whole workload.
    pub(crate) fn payload_bytes(self) -> u64 {
        u64::from(self.producers) * self.records_per_producer() * self.record_bytes as u64
    }

    /// Returns the payload bytes without each producer's first batch, which is not timed.
    pub(crate) fn payload_bytes_after_warm_up(self) -> u64 {
        self.payload_bytes() / self.batches_per_producer * (self.batches_per_producer - 1)
    }
}

/// Fills `record` with the content of record `number` of the given record sequence.
pub(crate) fn fill_record(record: &mut [u8], sequence_id: u32, number: u64) {
    record[..8].copy_from_slice(&u64::from(sequence_id).to_le_bytes());
    record[8..RECORD_HEADER_BYTES].copy_from_slice(&number.to_le_bytes());
    // The content is incompressible, and different for each record.
    Rng::new(number ^ (u64::from(sequence_id) << 40)).fill(&mut record[RECORD_HEADER_BYTES..]);
}

/// Checks the data read back against the workload: each record must appear once, and in order
/// within its record sequence.
#[derive(Debug)]
pub(crate) struct ReadBackChecker {
    workload: Workload,
    next_record_number_by_sequence: Vec<u64>,
    expected_record: Vec<u8>,
    verified_bytes: u64,
}

impl ReadBackChecker {
    pub(crate) fn new(workload: Workload) -> ReadBackChecker {
        let next_numbers = vec![0; workload.record_sequence_count as usize];
        ReadBackChecker {
            workload,
            next_record_number_by_sequence: next_numbers,
            expected_record: vec![0; workload.record_bytes],
            verified_bytes: 0,
        }
    }

    /// Checks the next record, in log order.
    pub(crate) fn check_next_record(&mut self, record: &[u8]) -> Result<(), BoxError> {
        let number = |at: usize| record.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
        let (Some(sequence_id), Some(found)) = (number(0), number(8)) else {
            return Err(format!("a record of {} bytes came back", record.len()).into());
        };
        let next = usize::try_from(sequence_id)
            .ok()
            .and_then(|sequence_id| self.next_record_number_by_sequence.get_mut(sequence_id));
        let Some(next) = next else {
            return Err(format!("a record of lane {sequence_id}, which is none, came back").into());
        };
        if *next != found {
            let what = format!("lane {sequence_id}: record {found} came back instead of {next}");
            return Err(what.into());
        }
        *next += 1;
        fill_record(&mut self.expected_record, sequence_id as u32, found);
        if record != self.expected_record {
            return Err(format!("record {found} of lane {sequence_id} differs").into());
        }
        self.verified_bytes += record.len() as u64;
        Ok(())
    }

    /// Checks that no record is missing, and returns the number of payload bytes verified.
    pub(crate) fn finish(self) -> Result<u64, BoxError> {
        match (0..)
            .zip(self.next_record_number_by_sequence)
            .find(|(sequence_id, found)| *found != self.workload.records_in_sequence(*sequence_id))
        {
            None => Ok(self.verified_bytes),
            Some((sequence_id, found)) => {
                let all = self.workload.records_in_sequence(sequence_id);
                Err(format!("{found} of {all} records of lane {sequence_id} came back").into())
            }
        }
    }
}
