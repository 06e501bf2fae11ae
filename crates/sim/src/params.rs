//! Derives all parameters of a run from its seed: the engine's layout, its limits, the load and the
//! faults.
//!
//! Limits are small, because edge cases occur when a resource is exhausted. Important values are
//! chosen from a short list that includes both extremes, which a random range would almost never
//! hit.

use std::time::Duration;

use corelog_io::BLOCK;
use corelog_io::sim::Rng;
use corelog_shard::{ClientLimits, ShardLimits};
use corelog_storage::{LogConfig, Retention, SEGMENT_BYTES_MIN, SharedLimits};

use crate::batches::BatchSizes;

/// The API through which the simulator accesses a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessPath {
    /// `Partition` itself, without a shard.
    Direct,
    /// A `Client` of the shards, through the mailbox.
    Client,
    /// A pinned `Client`, whose producers retry an append that is refused with `Busy`.
    Producer,
    /// A `ShardContext`: code on the owning shard.
    Context,
}

/// The parameters of one partition.
#[derive(Debug, Clone)]
pub(crate) struct PartitionParams {
    pub(crate) access_path: AccessPath,
    pub(crate) config: LogConfig,
    pub(crate) producers: usize,
    pub(crate) readers: usize,
    /// The number of appends per producer and process.
    pub(crate) appends: u64,
    pub(crate) batch_sizes: BatchSizes,
    /// The longest pause between two actions of one actor, in microseconds.
    pub(crate) max_pause_us: u64,
    /// The number of actors that store offsets. They alternate between consumers and consumer
    /// groups.
    pub(crate) consumers: usize,
    /// Whether consumers also lower and delete their stored offsets.
    pub(crate) rewinds: bool,
    pub(crate) retention: Retention,
    /// Whether the operator deletes segments by count.
    pub(crate) deletes: bool,
    pub(crate) purges: bool,
}

/// The kinds of faults that a run may inject.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FaultParams {
    /// The number of faults to inject per process.
    pub(crate) count: u64,
    pub(crate) slow_io: bool,
    pub(crate) stalled_io: bool,
    pub(crate) io_errors: bool,
    pub(crate) disk_full: bool,
    pub(crate) descriptor_shortage: bool,
    pub(crate) buffer_shortage: bool,
    pub(crate) clock_jumps: bool,
    /// Bits are flipped in log files.
    pub(crate) bit_flips: bool,
    /// Writes are lost or misdirected.
    pub(crate) bad_writes: bool,
    /// Journals are damaged between processes.
    pub(crate) journal_damage: bool,
    /// Index files are corrupted between processes.
    pub(crate) index_damage: bool,
}

/// Every parameter of one run.
#[derive(Debug, Clone)]
pub(crate) struct Params {
    pub(crate) processes: u64,
    pub(crate) partitions: Vec<PartitionParams>,
    /// The number of shards. With journals, it varies by process and this is the maximum.
    pub(crate) shards: usize,
    /// Whether this is the journal scenario, in which most processes use journals.
    pub(crate) uses_journals: bool,
    pub(crate) limits: SharedLimits,
    pub(crate) shard_limits: ShardLimits,
    pub(crate) client_limits: ClientLimits,
    /// The size of the buffer pool, in bytes.
    pub(crate) pool_bytes: usize,
    /// The minimum and maximum latency of a disk operation, in microseconds.
    pub(crate) disk_latency_us: (u64, u64),
    pub(crate) faults: FaultParams,
}

/// The engine's configuration for one process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessSetup {
    pub(crate) shards: usize,
    /// The size of each journal, or `None` if journaling is disabled.
    pub(crate) journal_bytes: Option<u64>,
    pub(crate) journal_threshold: usize,
    pub(crate) is_journal_automatic: bool,
}

impl Params {
    /// Chooses the parameters of a run.
    pub(crate) fn random(rng: &mut Rng) -> Self {
        let count = rng.pick(&[1, 1, 2, 3]);
        let mut partitions: Vec<PartitionParams> =
            (0..count).map(|_| PartitionParams::random(rng)).collect();
        let faults = FaultParams::random(rng);
        if faults.bit_flips || faults.bad_writes || faults.io_errors {
            // These faults can leave damaged bytes in the log. Even a read error can, because
            // recovery does not truncate a torn tail that it could not read. Polls would be allowed
            // to return such bytes without `verify_reads`.
            partitions.iter_mut().for_each(|partition| partition.config.verify_reads = true);
        }
        let write_bytes = rng.pick(&[4 << 10, 8 << 10, 64 << 10, 256 << 10, 1 << 20]);
        let cache_bytes = rng.pick(&[0, 8 << 10, 64 << 10, 1 << 20, 16 << 20]);
        let shards = rng.pick(&[1, 1, 2]);
        let min_pool_bytes = min_pool_bytes(count, shards, if count > 1 { cache_bytes } else { 0 });
        let processes = rng.between(2, 4);
        let open_files = rng.pick(&[1, 2, 256]);
        Params {
            processes,
            partitions,
            shards,
            uses_journals: false,
            limits: SharedLimits {
                cache_bytes,
                open_files,
                active_files: open_files,
                write_bytes,
                writes_in_flight: rng.pick(&[1, 2, 3, 8]),
                flying_bytes: rng.pick(&[1, 64 << 10, 8 << 20]),
                read_bytes: rng.pick(&[4 << 10, 64 << 10, 1 << 20]),
                read_ahead_bytes: rng.pick(&[0, 64 << 10, 16 << 20]),
                held_bytes: rng.pick(&[1, 64 << 10, 32 << 20]),
                consumers: rng.pick(&[1, 3, 10_000]),
                loaded_indexes: rng.pick(&[1, 2, 64]),
            },
            shard_limits: ShardLimits {
                mailbox_requests: rng.pick(&[1, 4, 64]),
                appends_in_flight: rng.pick(&[1, 3, 64]),
                append_bytes_in_flight: rng.pick(&[1, 100 << 10, 16 << 20]),
                polls_in_flight: rng.pick(&[1, 64]),
                poll_bytes: rng.pick(&[1, 64 << 10, 8 << 20]),
                run_requests: rng.pick(&[1, 64]),
                run_bytes: rng.pick(&[1, 10 << 10, 256 << 10]),
                openings: rng.pick(&[1, 64]),
            },
            client_limits: ClientLimits {
                requests_in_flight: rng.pick(&[1, 4, 64]),
                bytes_in_flight: rng.pick(&[1, 200 << 10, 16 << 20]),
            },
            pool_bytes: rng.pick(&[16 << 10, 96 << 10, 1 << 20, 16 << 20]).max(min_pool_bytes),
            disk_latency_us: rng.pick(&[(1, 10), (10, 400), (10, 400), (200, 5_000)]),
            faults,
        }
    }

    /// Chooses the parameters of a run with journals: more partitions, and mostly small batches.
    pub(crate) fn random_journaled(rng: &mut Rng) -> Self {
        let mut params = Params { uses_journals: true, shards: 3, ..Params::random(rng) };
        let count = rng.pick(&[1, 2, 2, 3, 3, 5]);
        // The aim is to have several partitions share a journal. Partitions without a shard
        // (`Direct`) never share one with partitions on a shard, so most runs use only one of the
        // two kinds.
        let access_paths: &[AccessPath] = match rng.below(5) {
            0 | 1 => &[AccessPath::Direct],
            2 | 3 => &[AccessPath::Client, AccessPath::Producer, AccessPath::Context],
            _ => &[AccessPath::Direct, AccessPath::Client],
        };
        params.faults.journal_damage = params.faults.count > 0 && rng.chance(1, 3);
        let FaultParams { bit_flips, bad_writes, io_errors, .. } = params.faults;
        let draw = |_| {
            let mut partition = PartitionParams::random(rng);
            partition.access_path = rng.pick(access_paths);
            partition.config.verify_reads |= bit_flips || bad_writes || io_errors;
            partition.batch_sizes = match rng.below(8) {
                0 => partition.batch_sizes,
                1..4 => BatchSizes { max_messages: 5, max_bytes: 1_500, large_one_in: 50 },
                4 => BatchSizes { max_messages: 5, max_bytes: 10_000, large_one_in: 30 },
                5 => BatchSizes { max_messages: 5, max_bytes: 20_000, large_one_in: 1_000 },
                _ => BatchSizes { max_messages: 2, max_bytes: 60_000, large_one_in: 1_000 },
            };
            // A partition that receives many bytes in a short time bypasses the journal for a
            // second. Larger batches therefore need longer pauses to keep going through the
            // journal.
            let min_pause_us = if partition.batch_sizes.max_bytes > 1_500 { 10_000 } else { 300 };
            partition.max_pause_us =
                rng.pick(&[300, 3_000, 10_000, 30_000, 60_000]).max(min_pause_us);
            partition
        };
        params.partitions = (0..count).map(draw).collect();
        params.pool_bytes =
            params.pool_bytes.max(min_pool_bytes(count, params.shards, params.limits.cache_bytes));
        params
    }

    /// Chooses the configuration of one process. Does not advance `rng` in a run without journals.
    pub(crate) fn random_process_setup(&self, rng: &mut Rng) -> ProcessSetup {
        if !self.uses_journals {
            return ProcessSetup {
                shards: self.shards,
                journal_bytes: None,
                journal_threshold: 0,
                is_journal_automatic: false,
            };
        }
        let bytes = rng.pick(&[256 << 10, 256 << 10, 300 << 10, 600 << 10, 1 << 20]);
        ProcessSetup {
            shards: rng.pick(&[1, 1, 1, 2, self.shards]),
            journal_bytes: rng.chance(7, 8).then_some(bytes),
            journal_threshold: rng.pick(&[0, 0, 0, 0, 1, 2]).min(self.partitions.len() - 1),
            is_journal_automatic: rng.chance(1, 4),
        }
    }

    pub(crate) fn partition(&self, index: usize) -> &PartitionParams {
        &self.partitions[index]
    }
}

impl PartitionParams {
    fn random(rng: &mut Rng) -> Self {
        let access_paths = [
            AccessPath::Direct,
            AccessPath::Direct,
            AccessPath::Client,
            AccessPath::Producer,
            AccessPath::Context,
        ];
        let batch_sizes = match rng.below(8) {
            0 => BatchSizes { max_messages: 1, max_bytes: 0, large_one_in: 1_000 },
            1 | 2 => BatchSizes { max_messages: 20, max_bytes: 1_500, large_one_in: 50 },
            3 | 4 => BatchSizes { max_messages: 8, max_bytes: 16_000, large_one_in: 40 },
            _ => BatchSizes { max_messages: 10, max_bytes: 80_000, large_one_in: 30 },
        };
        PartitionParams {
            access_path: rng.pick(&access_paths),
            config: LogConfig {
                segment_bytes: SEGMENT_BYTES_MIN,
                enforce_fsync: rng.chance(2, 5),
                messages_required_to_save: rng.pick(&[1, 5, 1_024]),
                size_of_messages_required_to_save: rng.pick(&[1, 10_000, 1 << 20]),
                preallocate_segments: rng.chance(1, 4),
                flush_after: Duration::from_micros(rng.pick(&[1, 500, 5_000, 100_000])),
                index_step: rng.pick(&[4 << 10, 16 << 10, 64 << 10]),
                verify_reads: rng.chance(7, 8),
            },
            producers: rng.between(1, 3) as usize,
            readers: rng.between(0, 2) as usize,
            appends: rng.pick(&[5, 30, 60]),
            batch_sizes,
            max_pause_us: rng.pick(&[1, 300, 3_000, 30_000]),
            consumers: rng.pick(&[0, 1, 2, 2]),
            rewinds: rng.chance(1, 2),
            retention: Retention {
                expiry: rng
                    .pick(&[None, None, Some(1), Some(300_000), Some(5_000_000)])
                    .map(Duration::from_micros),
                sealed_bytes: rng.pick(&[None, None, Some(0), Some(1 << 20), Some(3 << 20)]),
            },
            deletes: rng.chance(1, 2),
            purges: rng.chance(1, 4),
        }
    }
}

impl FaultParams {
    fn random(rng: &mut Rng) -> Self {
        let index_damage = rng.chance(1, 2);
        // A third of the runs inject no I/O faults, so all their requests must succeed.
        if rng.chance(1, 3) {
            return FaultParams { index_damage, ..FaultParams::default() };
        }
        let count = rng.between(1, 8);
        // Damage to a log makes the oracle accept lost batches, so most runs have no such damage.
        let bit_flips = rng.chance(1, 6);
        let bad_writes = rng.chance(1, 6);
        let mut coin_flip = || rng.chance(1, 2);
        FaultParams {
            count,
            slow_io: coin_flip(),
            stalled_io: coin_flip(),
            io_errors: coin_flip(),
            disk_full: coin_flip(),
            descriptor_shortage: coin_flip(),
            buffer_shortage: coin_flip(),
            clock_jumps: coin_flip(),
            bit_flips,
            bad_writes,
            journal_damage: false,
            index_damage,
        }
    }
}

/// Each partition needs some buffers to make progress. The pool must have that much left when every
/// cache is full, because the simulated shards share one pool and cannot evict from each other's
/// caches, or use each other's reserved block. Real shards have a pool each.
fn min_pool_bytes(partitions: usize, shards: usize, cache_bytes: usize) -> usize {
    partitions * (8 << 10) + (shards + 1) * (BLOCK + cache_bytes)
}
