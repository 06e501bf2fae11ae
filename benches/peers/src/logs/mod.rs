//! Adapters that give all logs the same interface. Each adapter's file explains the choices that
//! keep the comparison fair.

mod baseline;
mod commitlog;
mod corelog;
mod fjall;
mod okaywal;
mod open_wal;
mod plain_file;
mod raft_engine;
mod raw;
mod wal_db;
mod walrus;

use std::path::Path;

use clap::ValueEnum;

use crate::BoxError;
use crate::producer::Timings;
use crate::workload::{ReadBackChecker, Workload, WorkloadClass};

/// A log that is open for appends.
pub(crate) trait Log: Send + Sync {
    /// Appends a batch, with the durability that the workload class requires. `sequence_id`
    /// identifies the ordered record sequence that the batch belongs to, and `first_record_number`
    /// is the number of the batch's first record in that sequence.
    fn append(
        &self,
        sequence_id: u32,
        first_record_number: u64,
        records: &[&[u8]],
    ) -> Result<(), BoxError>;

    /// Runs the workload's single producer on the log's own thread. Returns `None` if the log does
    /// not do that, in which case producer threads call [`Log::append`].
    fn run_producer_on_log_thread(&self, _: Workload) -> Result<Option<Timings>, BoxError> {
        Ok(None)
    }

    /// Waits for the appends that are still in flight.
    fn wait_for_in_flight(&self) -> Result<(), BoxError> {
        Ok(())
    }

    /// Makes all appended data durable. Returns false if the log has no way to sync.
    fn sync_if_supported(&self) -> Result<bool, BoxError>;

    /// Returns the bytes written to the log's journal divided by the journal's size, or `None`
    /// without a journal.
    fn journal_wraparounds(&self) -> Result<Option<f64>, BoxError> {
        Ok(None)
    }

    /// Closes the log as its documentation recommends.
    fn close(self: Box<Self>) -> Result<(), BoxError>;
}

/// The log implementation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum LogKind {
    Corelog,
    CorelogRing,
    /// One producer that sends a batch before it waits for the previous one.
    CorelogPipelined,
    /// One producer that runs on the shard, through run_on_shard.
    CorelogOnShard,
    /// Corelog's batches in a plain file: buffered, or O_DSYNC over written blocks.
    Baseline,
    RawDirect,
    RawBuffered,
    Commitlog,
    Fjall,
    Okaywal,
    OpenWal,
    RaftEngine,
    WalDb,
    Walrus,
}

impl LogKind {
    /// Returns the name shown in results, with the version of a third-party log.
    pub(crate) fn name(self) -> &'static str {
        match self {
            LogKind::Corelog => "corelog",
            LogKind::CorelogRing => "corelog on ring",
            LogKind::CorelogPipelined => "corelog on ring, two batches in flight",
            LogKind::CorelogOnShard => "corelog on ring, producer on the shard",
            LogKind::Baseline => "a file with Corelog's batches",
            LogKind::RawDirect => "a file, O_DIRECT, allocated before",
            LogKind::RawBuffered => "a file, pwrite (and fdatasync)",
            LogKind::Commitlog => "commitlog 0.2.0",
            LogKind::Fjall => "fjall 3.1.13 (an LSM, not a log)",
            LogKind::Okaywal => "okaywal 0.3.1",
            LogKind::OpenWal => "open-wal 0.2.1",
            LogKind::RaftEngine => "raft-engine 0.4.2",
            LogKind::WalDb => "wal-db 1.1.0",
            LogKind::Walrus => "walrus-rust 0.2.0",
        }
    }

    /// Whether opening the log fills its files with zeros. If so, the measured time includes the
    /// open, because Corelog's measured time includes that of its journal.
    pub(crate) fn zero_fills_on_open(self, class: WorkloadClass) -> bool {
        self == LogKind::Okaywal || (self == LogKind::RawDirect && class.is_durable())
    }

    /// Whether the log offers the durability and the number of producers that the class requires.
    pub(crate) fn supports(self, class: WorkloadClass) -> bool {
        match self {
            LogKind::Corelog | LogKind::CorelogRing | LogKind::RaftEngine => true,
            LogKind::CorelogPipelined => class == WorkloadClass::Written,
            LogKind::CorelogOnShard => {
                matches!(class, WorkloadClass::Durable | WorkloadClass::DurableSmall)
            }
            LogKind::Baseline => !matches!(
                class,
                WorkloadClass::WrittenMany
                    | WorkloadClass::DurableMany
                    | WorkloadClass::DurableSpread
            ),
            // This workload needs partitions, which the remaining logs lack.
            _ if class == WorkloadClass::DurableSpread => false,
            LogKind::Okaywal => class.is_durable(),
            _ if class.has_small_records() => false,
            // commitlog never syncs data, and allows only one writer.
            LogKind::Commitlog => class == WorkloadClass::Written,
            // walrus syncs every append, so it cannot run the workloads that do not sync.
            LogKind::Walrus => class.is_durable(),
            // open-wal keeps appends in memory until the commit, which syncs. It allows only one
            // writer.
            LogKind::OpenWal => class == WorkloadClass::Durable,
            _ => true,
        }
    }
}

/// Opens a new log in `dir`, which must be empty.
pub(crate) fn open(
    kind: LogKind,
    class: WorkloadClass,
    workload: Workload,
    dir: &Path,
) -> Result<Box<dyn Log>, BoxError> {
    match kind {
        LogKind::Corelog
        | LogKind::CorelogRing
        | LogKind::CorelogPipelined
        | LogKind::CorelogOnShard => corelog::open(dir, kind, class, workload),
        LogKind::Baseline => baseline::open(dir, class, workload),
        LogKind::RawDirect => raw::open(dir, class, workload, true),
        LogKind::RawBuffered => raw::open(dir, class, workload, false),
        LogKind::Commitlog => commitlog::open(dir),
        LogKind::Fjall => fjall::open(dir, class),
        LogKind::Okaywal => okaywal::open(dir, workload),
        LogKind::OpenWal => open_wal::open(dir),
        LogKind::RaftEngine => raft_engine::open(dir, class),
        LogKind::WalDb => wal_db::open(dir, class),
        LogKind::Walrus => walrus::open(),
    }
}

/// Reopens the log and verifies all its records. Returns the number of payload bytes verified.
pub(crate) fn read_and_verify(
    kind: LogKind,
    class: WorkloadClass,
    workload: Workload,
    dir: &Path,
    mut checker: ReadBackChecker,
) -> Result<Option<u64>, BoxError> {
    let mut sink = |record: &[u8]| checker.check_next_record(record);
    match kind {
        LogKind::Corelog
        | LogKind::CorelogRing
        | LogKind::CorelogPipelined
        | LogKind::CorelogOnShard => corelog::read(dir, workload, &mut sink)?,
        LogKind::Baseline => baseline::read(dir, class, &mut sink)?,
        LogKind::RawDirect => raw::read(dir, workload, true, &mut sink)?,
        LogKind::RawBuffered => raw::read(dir, workload, false, &mut sink)?,
        LogKind::Commitlog => commitlog::read(dir, &mut sink)?,
        LogKind::Fjall => fjall::read(dir, &mut sink)?,
        LogKind::Okaywal => okaywal::read(dir, workload, &mut sink)?,
        LogKind::OpenWal => open_wal::read(dir, &mut sink)?,
        LogKind::RaftEngine => raft_engine::read(dir, class, workload, &mut sink)?,
        LogKind::WalDb => wal_db::read(dir, &mut sink)?,
        LogKind::Walrus => walrus::read(&mut sink)?,
    }
    checker.finish().map(Some)
}

/// A callback that receives records in log order.
type RecordSink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), BoxError>;

/// Fails on a file system that may ignore O_DSYNC, so that no time is reported for a sync that did
/// not happen.
fn require_dsync(dir: &Path) -> Result<(), BoxError> {
    use ::corelog::internal::SyncMethod;
    match SyncMethod::safe_at(dir).contains(&SyncMethod::Dsync) {
        true => Ok(()),
        false => Err("the durable baselines need ext4, XFS or btrfs".into()),
    }
}
