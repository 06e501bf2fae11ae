//! The CPUs, memory, descriptors and threads that the process may use, and the defaults that fit them.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::cgroup::{Cgroup, Quota};
use super::threads::spare_threads_of_user;
use crate::limits::{Limits, largest_read_buffer_bytes};

const MIB: usize = 1 << 20;
/// The memory per shard at or above which the default buffer sizes are not scaled down. The buffers
/// take about half of it.
const SHARD_MEMORY_NEEDED_FOR_DEFAULT_LIMITS: usize = 256 * MIB;
/// The default shard count leaves each shard at least this much memory.
const SHARD_MEMORY_MIN: usize = 128 * MIB;
/// The maximum size per shard to which the buffer pool is grown.
const ENLARGED_BUFFER_POOL_BYTES_MAX: usize = 128 * MIB;
/// The number of descriptors per shard at or above which the default file limits are not scaled
/// down.
const SHARD_FDS_NEEDED_FOR_DEFAULT_LIMITS: usize = 2048;
/// The default shard count leaves each shard at least this many descriptors.
const SHARD_FDS_MIN: usize = 64;
/// The descriptors reserved for a shard's rings and timers.
const RUNTIME_FDS_PER_SHARD: usize = 16;
/// The descriptors reserved for the catalog, the locks and the host program.
const RESERVED_NON_SHARD_FDS: usize = 32;
/// The default shard count leaves each shard at least this many threads, including its own.
const SHARD_THREADS_MIN: usize = 6;
/// The threads reserved for the catalog, backups and other background work, and the host program.
const RESERVED_NON_SHARD_THREADS: usize = 24;

/// The machine resources that an engine may use. Its default shard count and limits are scaled to
/// fit them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resources {
    /// The cgroup's CPU quota, rounded up; `usize::MAX` without one.
    pub cpus: usize,
    /// Physical memory or the cgroup's limit, whichever is lower.
    pub memory_bytes: usize,
    /// The soft limit on open files.
    pub open_files: usize,
    /// How many more threads RLIMIT_NPROC and the cgroup allow; `usize::MAX` without a limit.
    pub threads: usize,
    /// Whether the CPU quota was fractional, so that `cpus` is rounded up.
    is_cpu_quota_fractional: bool,
    /// Which of [`Resources::SCALED`] were chosen explicitly.
    is_limit_set_explicitly: [bool; Resources::SCALED.len()],
}

impl Resources {
    /// The fields of [`Limits`] whose defaults depend on the resources.
    pub const SCALED: &[&str] = &[
        "active_files",
        "open_files",
        "openings",
        "registered_bytes",
        "cache_bytes",
        "lease_bytes",
        "append_bytes_in_flight",
        "write_bytes",
        "read_bytes",
    ];

    /// The resources of this process.
    pub fn detect() -> Resources {
        let system = rustix::system::sysinfo();
        let memory = system.totalram.saturating_mul(system.mem_unit.into());
        let mut resources =
            Resources::from_limits(&Cgroup::look(), memory, getrlimit(Resource::Nofile).current);
        if let Some(threads) = spare_threads_of_user() {
            resources.threads = resources.threads.min(threads as usize);
        }
        resources
    }

    fn from_limits(cgroup: &Cgroup, mut memory: u64, files: Option<u64>) -> Resources {
        for quota in [cgroup.memory_bytes, cgroup.memory_high_bytes] {
            if let Some(Quota::At(bytes)) = quota {
                memory = memory.min(bytes);
            }
        }
        let (cpus, is_cpu_quota_fractional) = match cgroup.cpus {
            Some(Quota::At(cpus)) => (cpus.ceil() as usize, cpus.fract() > 0.0),
            _ => (usize::MAX, false),
        };
        let open_files = files.map_or(usize::MAX, |files| files as usize);
        let threads = match cgroup.spare_tasks {
            Some(Quota::At(tasks)) => tasks as usize,
            _ => usize::MAX,
        };
        Resources {
            cpus,
            threads,
            is_cpu_quota_fractional,
            memory_bytes: memory as usize,
            open_files,
            is_limit_set_explicitly: Default::default(),
        }
    }

    /// Declares that the field `limit` of [`Limits`] was chosen explicitly, so that it is not scaled even
    /// if it equals its default. Names that are not in [`Resources::SCALED`] have no effect.
    #[must_use]
    pub fn keeping(mut self, limit: &str) -> Resources {
        for (name, kept) in Resources::SCALED.iter().zip(&mut self.is_limit_set_explicitly) {
            *kept |= *name == limit;
        }
        self
    }

    fn is_set_explicitly(&self, limit: &str) -> bool {
        Resources::SCALED
            .iter()
            .zip(self.is_limit_set_explicitly)
            .any(|(name, kept)| kept && *name == limit)
    }

    /// The default shard count with `cpus` usable CPUs.
    pub fn shards(&self, cpus: usize) -> usize {
        let by_memory = self.memory_bytes / SHARD_MEMORY_MIN;
        let by_files = self.open_files / SHARD_FDS_MIN;
        let by_threads = self.threads_for_shards() / SHARD_THREADS_MIN;
        cpus.min(self.cpus).min(by_memory).min(by_files).min(by_threads).max(1)
    }

    /// The threads that are left for the shards and their I/O.
    pub(crate) fn threads_for_shards(&self) -> usize {
        self.threads.saturating_sub(RESERVED_NON_SHARD_THREADS)
    }

    /// Whether `shards` shards on `cpus` usable CPUs may busy-poll. Each shard needs its own CPU,
    /// and even a single shard needs a second CPU on which the kernel completes I/O. The cgroup's
    /// CPU quota must also cover one busy-polling client thread per shard, because exceeding the
    /// quota would suspend all threads.
    pub(crate) fn allows_busy_polling(&self, shards: usize, cpus: usize) -> bool {
        shards.max(2) <= cpus
            && cpus.min(2 * shards) <= self.cpus.saturating_sub(self.is_cpu_quota_fractional.into())
    }

    /// Returns `limits` for `shards` shards, with the values that are at their defaults scaled down
    /// to fit.
    pub fn fit(&self, mut limits: Limits, shards: usize) -> Limits {
        let default = Limits::default();
        let shards = shards.max(1);
        let memory = (self.memory_bytes / shards).max(1);
        // Opening a partition reads its last batch. If memory is too small for every shard to hold
        // a batch of the maximum size, each shard opens one partition at a time.
        let is_memory_scarce = shards > 1 && memory < largest_read_buffer_bytes();
        if is_memory_scarce
            && limits.openings == default.openings
            && !self.is_set_explicitly("openings")
        {
            limits.openings = 1;
        }
        let files = self.open_files.saturating_sub(RESERVED_NON_SHARD_FDS) / shards;
        let files =
            files.saturating_sub(RUNTIME_FDS_PER_SHARD).min(SHARD_FDS_NEEDED_FOR_DEFAULT_LIMITS);
        for (name, value, default) in [
            ("active_files", &mut limits.active_files, default.active_files),
            ("open_files", &mut limits.open_files, default.open_files),
            ("openings", &mut limits.openings, default.openings),
        ] {
            if *value == default && !self.is_set_explicitly(name) {
                *value = (default * files / SHARD_FDS_NEEDED_FOR_DEFAULT_LIMITS).max(1);
            }
        }
        let divisor =
            SHARD_MEMORY_NEEDED_FOR_DEFAULT_LIMITS.div_ceil(memory).next_power_of_two().min(16);
        for (name, value, default) in [
            ("registered_bytes", &mut limits.registered_bytes, default.registered_bytes),
            ("cache_bytes", &mut limits.cache_bytes, default.cache_bytes),
            ("lease_bytes", &mut limits.lease_bytes, default.lease_bytes),
            (
                "append_bytes_in_flight",
                &mut limits.append_bytes_in_flight,
                default.append_bytes_in_flight,
            ),
        ] {
            if *value == default && !self.is_set_explicitly(name) {
                *value /= divisor;
            }
        }
        if limits.write_bytes == default.write_bytes && !self.is_set_explicitly("write_bytes") {
            let least = limits.write_budget_bytes_min().min(default.write_bytes);
            limits.write_bytes = (default.write_bytes / divisor).max(least);
        }
        if divisor > 1
            && limits.read_bytes == default.read_bytes
            && !self.is_set_explicitly("read_bytes")
        {
            // The read budget must always fit one batch of the maximum size, so only the rest of it
            // is scaled down. That rest is then too small for a second such batch.
            let rest = 2 * default.lease_bytes
                + default.cache_bytes
                + default.shared_storage_limits().held_bytes;
            let scaled = largest_read_buffer_bytes() + rest / divisor;
            limits.read_bytes = scaled.max(limits.read_budget_bytes_min().min(default.read_bytes));
        }
        limits
    }

    /// Returns `limits` with a larger cache, if the buffer limits are at their defaults and a
    /// sixteenth of the memory is enough for it. The pool grows by the same amount, because buffers
    /// outside the pool cost page faults.
    pub(crate) fn limits_with_enlarged_cache(&self, limits: Limits, shards: usize) -> Limits {
        let buffers =
            |of: &Limits| (of.cache_bytes, of.write_bytes, of.read_bytes, of.registered_bytes);
        let names = ["cache_bytes", "write_bytes", "read_bytes", "registered_bytes"];
        if buffers(&limits) != buffers(&Limits::default())
            || names.iter().any(|it| self.is_set_explicitly(it))
        {
            return limits;
        }
        let pool = (self.memory_bytes / 16 / shards.max(1))
            .clamp(limits.registered_bytes, ENLARGED_BUFFER_POOL_BYTES_MAX);
        let more = (1 << pool.ilog2()) - limits.registered_bytes;
        Limits {
            registered_bytes: limits.registered_bytes + more,
            cache_bytes: limits.cache_bytes + more,
            write_bytes: limits.write_bytes + more,
            read_bytes: limits.read_bytes + more,
            ..limits
        }
    }
}

/// Raises the soft limits on open files and locked memory to the hard limits, and describes each
/// change. For a program's `main`: the engine itself never changes the host process's limits.
pub fn raise_soft_limits() -> Vec<String> {
    let raise = |(resource, name): (Resource, &str)| {
        let Rlimit { current, maximum } = getrlimit(resource);
        let from = current.filter(|_| current != maximum)?;
        setrlimit(resource, Rlimit { current: maximum, maximum }).ok()?;
        let to = maximum.map_or("unlimited".to_owned(), |to| to.to_string());
        Some(format!("raised the soft limit on {name} from {from} to {to}"))
    };
    let resources = [(Resource::Nofile, "open files"), (Resource::Memlock, "locked memory")];
    resources.into_iter().filter_map(raise).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resources_in_cgroup(cpu: &str, memory: &str, files: u64) -> Resources {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in
            [("cgroup.controllers", "cpu"), ("cpu.max", cpu), ("memory.max", memory)]
        {
            std::fs::write(root.path().join(name), text).unwrap();
        }
        Resources::from_limits(&Cgroup::read(root.path(), "0::/\n"), 64 << 30, Some(files))
    }

    #[test]
    fn the_scarcest_resource_limits_the_shard_count() {
        assert_eq!(resources_in_cgroup("max 100000", "max", 1 << 20).shards(32), 32);
        assert_eq!(resources_in_cgroup("150000 100000", "max", 1 << 20).shards(32), 2);
        assert_eq!(resources_in_cgroup("max 100000", "536870912", 1 << 20).shards(32), 4);
        assert_eq!(resources_in_cgroup("max 100000", "max", 512).shards(32), 8);
        assert_eq!(resources_in_cgroup("1000 100000", "0", 0).shards(32), 1);
    }

    #[test]
    fn busy_polling_needs_enough_cpus_and_cpu_quota() {
        for (quota, shards, cpus, allowed) in [
            ("max", 2, 2, true),
            ("max", 3, 2, false),
            ("max", 1, 1, false),
            ("150000", 1, 32, false),
            ("200000", 1, 32, true),
            ("200000", 2, 32, false),
            ("200000", 2, 2, true),
        ] {
            let resources = resources_in_cgroup(&format!("{quota} 100000"), "max", 1 << 20);
            assert_eq!(
                resources.allows_busy_polling(shards, cpus),
                allowed,
                "{quota} {shards} {cpus}"
            );
        }
    }

    #[test]
    fn scaled_limits_fit_the_resources_and_are_valid() {
        for shards in [1, 4, 32] {
            let limits =
                resources_in_cgroup("max 100000", "536870912", 1024).fit(Limits::default(), shards);
            limits.validate().unwrap();
            assert!(shards * limits.registered_bytes <= 128 * MIB, "{limits:?}");
            assert!(shards * limits.write_bytes <= 256 * MIB, "{limits:?}");
            assert!(shards * limits.shared_storage_limits().held_bytes <= 128 * MIB, "{limits:?}");
            let files = limits.active_files + limits.open_files + 3 * limits.openings;
            assert!(shards * (files + RUNTIME_FDS_PER_SHARD) < 1024, "{limits:?}");
        }
    }

    #[test]
    fn the_cache_grows_with_memory_unless_a_buffer_limit_is_set() {
        let cache = |memory, limits, shards| {
            let limits = resources_in_cgroup("max 100000", memory, 1 << 20)
                .limits_with_enlarged_cache(limits, shards);
            limits.validate().unwrap();
            limits.cache_bytes / MIB
        };
        assert_eq!(cache("max", Limits::default(), 2), 96);
        assert_eq!(cache("max", Limits::default(), 64), 32);
        assert_eq!(cache("536870912", Limits::default(), 2), 32);
        assert_eq!(cache("max", Limits { write_bytes: 60 * MIB, ..Limits::default() }, 2), 32);
    }

    #[test]
    fn limits_are_not_scaled_down_if_set_explicitly_or_on_a_large_machine() {
        let large = resources_in_cgroup("max 100000", "max", 1 << 20);
        assert_eq!(large.fit(Limits::default(), 32), Limits::default());
        let chosen = Limits { active_files: 900, cache_bytes: 30 * MIB, ..Limits::default() };
        let limits = resources_in_cgroup("max 100000", "1", 64).fit(chosen, 4);
        limits.validate().unwrap();
        assert_eq!((limits.active_files, limits.cache_bytes), (900, 30 * MIB));
        let small = resources_in_cgroup("max 100000", "1", 64);
        let explicit = Resources::SCALED.iter().copied().fold(small, Resources::keeping);
        assert_eq!(explicit.fit(Limits::default(), 4), Limits::default());
        for name in Resources::SCALED {
            small.keeping(name).fit(Limits::default(), 4).validate().unwrap();
        }
    }
}
