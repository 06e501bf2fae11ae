//! Divides the memory among the process, the clients, the engine and oversized batches.

use corelog::Limits;
use corelog::internal::usable_cpus;
use corelog::machine::Resources;
use corelog::tier::Tier;

use super::{ClientsMay, MIB, OversizedBatchBudget};
use crate::Config;

/// The estimated memory of the program, its threads, the catalog and one password hash.
const PROCESS_OVERHEAD_BYTES: usize = 32 * MIB;
/// The estimated memory of a shard's stack, queues and tables.
const SHARD_OVERHEAD_BYTES: usize = 2 * MIB;
/// With many shards, the default frame and reply budgets are raised to this many bytes per shard.
const FRAME_MEMORY_PER_SHARD: usize = 64 * MIB;
const REPLY_MEMORY_PER_SHARD: usize = 128 * MIB;
/// The default poll size shrinks, down to `POLL_BYTES_MIN`, until a shard's reply memory holds this
/// many polls at once.
const CONCURRENT_POLLS_PER_SHARD: usize = 4;
const POLL_BYTES_MIN: usize = 2 * MIB;
/// The upper bound on the default journal size: see [`corelog::EngineBuilder::journal_bytes`].
const DEFAULT_JOURNAL_BYTES_MAX: usize = 256 * MIB;

/// The division of memory that is decided before the engine opens.
pub(crate) struct MemoryPlan {
    memory_limit_bytes: usize,
    /// The upper bound on the default frame memory, and also on the default reply memory.
    default_frame_or_reply_memory_max: usize,
    /// The memory size that the engine scales its default limits to. With those limits, the engine
    /// uses a little over half of this size.
    pub(crate) engine_bytes: usize,
    /// The resident memory above which the heap is trimmed.
    pub(crate) heap_trim_threshold_bytes: usize,
}

/// The division of memory that is decided after the engine has opened, when the shard count is
/// known.
pub(crate) struct PlannedBudgets {
    /// The maximum number of bytes that a poll returns, unless its first batch is longer.
    pub(crate) max_poll_bytes: usize,
    pub(crate) oversized_batch_budget: OversizedBatchBudget,
    /// Descriptions of the settings that were reduced.
    pub(crate) reduced_limit_messages: Vec<String>,
    pub(crate) shortage: Option<MemoryShortage>,
}

/// A warning that the settings allow more memory use than the memory limit.
#[derive(Debug)]
pub(crate) struct MemoryShortage {
    pub(crate) limit_bytes: usize,
    pub(crate) needed_bytes: usize,
    /// The parts of `needed_bytes`, named by their options.
    pub(crate) breakdown: String,
}

impl MemoryPlan {
    pub(crate) fn new(config: &Config, machine: &Resources, tier: Option<&Tier>) -> MemoryPlan {
        let limit = machine.memory_bytes.min(config.memory_limit.unwrap_or(usize::MAX));
        let reserved = PROCESS_OVERHEAD_BYTES
            + OversizedBatchBudget::peak_poll_memory(config.clients.frame_bytes);
        let rest = limit.saturating_sub(reserved).max(limit / 4);
        let trim_above = rest.min(limit / 2);
        let for_engine = |rest: usize| (rest + rest / 3).min(limit - limit / 4);
        let mut share = *machine;
        share.memory_bytes = for_engine(rest);
        let cpus = || usable_cpus(config.cpus.as_deref()).map_or(1, |cpus| cpus.len());
        let shards = config.shards.unwrap_or_else(|| share.shards(cpus()));
        let tiering = tier.map_or(0, |tier| tier.shard_memory(share.memory_bytes, shards));
        let rest = rest - tiering.saturating_mul(shards).min(rest / 2);
        MemoryPlan {
            memory_limit_bytes: limit,
            default_frame_or_reply_memory_max: rest / 8,
            engine_bytes: for_engine(rest),
            heap_trim_threshold_bytes: trim_above,
        }
    }

    /// Scales the default budgets in `limits`, and leaves the remaining memory to oversized
    /// batches. `engine` holds the engine's effective limits.
    pub(crate) fn compute_budgets(
        &self,
        config: &Config,
        limits: &mut ClientsMay,
        engine: &Limits,
        shards: usize,
        tier: Option<&Tier>,
    ) -> PlannedBudgets {
        let default = ClientsMay::default();
        let mut changes = Vec::new();
        let is_default = |name: &str, value: usize, default: usize| {
            value == default && !config.explicitly_set_options.contains(&name)
        };
        let mut set = |name: &str, value: &mut usize, new: usize| {
            changes.extend((new < *value).then(|| format!("reduced {name} from {value} to {new}")));
            *value = new;
        };
        for (name, value, default, per_shard) in [
            (
                "frame_memory",
                &mut limits.frame_memory,
                default.frame_memory,
                FRAME_MEMORY_PER_SHARD,
            ),
            (
                "reply_memory",
                &mut limits.reply_memory,
                default.reply_memory,
                REPLY_MEMORY_PER_SHARD,
            ),
        ] {
            let scaled = default
                .max(shards * per_shard)
                .min(self.default_frame_or_reply_memory_max)
                .max(MIB);
            if is_default(name, *value, default) {
                set(name, value, scaled);
            }
        }
        let mut poll_bytes = engine.poll_bytes;
        let replies = limits.reply_memory / shards;
        let wanted = match is_default("engine_poll_bytes", poll_bytes, Limits::default().poll_bytes)
        {
            true => (replies / CONCURRENT_POLLS_PER_SHARD).max(POLL_BYTES_MIN).min(poll_bytes),
            false => poll_bytes,
        };
        set("engine_poll_bytes", &mut poll_bytes, wanted.min(replies));

        let buffers = engine.registered_bytes.max(engine.write_bytes + engine.cache_bytes);
        let journal = match config.journal != Some(false) {
            true => config
                .journal_bytes
                .unwrap_or(DEFAULT_JOURNAL_BYTES_MAX.min(self.engine_bytes / 8 / shards)),
            false => 0,
        };
        let one_batch = OversizedBatchBudget::peak_poll_memory(limits.frame_bytes);
        let uses = [
            ("the process and its shards", PROCESS_OVERHEAD_BYTES + shards * SHARD_OVERHEAD_BYTES),
            ("engine buffers", shards * buffers),
            ("journal_bytes", shards * journal),
            ("tier", tier.map_or(0, |tier| shards * tier.shard_memory(self.engine_bytes, shards))),
            ("frame_memory", limits.frame_memory),
            ("reply_memory", limits.reply_memory),
            ("twice frame_bytes", one_batch),
        ];
        let needed_bytes = uses.iter().map(|(_, bytes)| *bytes).fold(0, usize::saturating_add);
        let shortage = (needed_bytes > self.memory_limit_bytes).then(|| {
            let uses = uses.map(|(name, bytes)| format!("{name} {} MiB", bytes.div_ceil(MIB)));
            MemoryShortage {
                limit_bytes: self.memory_limit_bytes,
                needed_bytes,
                breakdown: uses.join(", "),
            }
        });
        let spare = self.memory_limit_bytes.saturating_sub(needed_bytes) + one_batch;
        // Every concurrent poll may return a copy of the longest batch.
        let copies = (limits.reply_memory / poll_bytes).saturating_mul(limits.frame_bytes);
        let is_scarce = copies.saturating_add(shards * engine.read_bytes) > spare;
        let oversized = OversizedBatchBudget::new(spare, is_scarce.then_some(poll_bytes));
        PlannedBudgets {
            max_poll_bytes: poll_bytes,
            oversized_batch_budget: oversized,
            reduced_limit_messages: changes,
            shortage,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned_limits(mib: usize, config: &Config) -> (ClientsMay, Option<MemoryShortage>) {
        let mut machine = Resources::detect();
        (machine.memory_bytes, machine.cpus, machine.open_files) = (mib * MIB, 64, 1 << 20);
        let plan = MemoryPlan::new(config, &machine, None);
        machine.memory_bytes = plan.engine_bytes;
        let shards = config.shards.unwrap_or(machine.shards(64));
        let mut limits = config.clients.clone();
        let engine = machine.fit(Limits::default(), shards);
        let shortage = plan.compute_budgets(config, &mut limits, &engine, shards, None).shortage;
        (limits, shortage)
    }

    #[test]
    fn the_default_budgets_fit_in_256_mib_or_more() {
        for mib in (256..16_384).step_by(64) {
            let shortage =
                planned_limits(mib, &Config { journal: Some(true), ..Config::new("") }).1;
            assert!(shortage.is_none(), "{shortage:?}");
        }
    }

    #[test]
    fn default_budgets_scale_with_the_shards_and_the_memory() {
        for (shards, mib, expected) in [
            (1, 65_536, [256, 256]),
            (64, 65_536, [4096, 8172]),
            (32, 8192, [1004, 1004]),
            (2, 256, [12, 12]),
        ] {
            let mut config = Config { shards: Some(shards), ..Config::new("") };
            let limits = planned_limits(mib, &config).0;
            assert_eq!([limits.frame_memory / MIB, limits.reply_memory / MIB], expected);
            (config.clients.frame_memory, config.explicitly_set_options) =
                (64 * MIB, vec!["reply_memory"]);
            assert_eq!(planned_limits(mib, &config).0, config.clients);
        }
    }
}
