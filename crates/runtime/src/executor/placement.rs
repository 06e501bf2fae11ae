//! Which CPU a shard runs on: a pure decision from what the process may use.

/// Whether each shard's thread is pinned to a CPU of its own. Shards are never pinned if they
/// outnumber the CPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Pinning {
    /// Pin if the shards cover all CPUs that the process may use, or if
    /// `EngineBuilder::cpus` is given. Otherwise, engines that share
    /// a machine would all choose the same CPUs.
    #[default]
    Auto,
    /// Pin to the first usable CPUs.
    Always,
    /// Let the kernel move the shards among the usable CPUs.
    Never,
}

/// Where a shard's thread runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CpuPlacement {
    /// On this CPU only.
    Pinned(usize),
    /// Wherever the system puts it.
    Unpinned,
}

impl CpuPlacement {
    /// The CPU, where there is one.
    pub fn cpu(self) -> Option<usize> {
        match self {
            CpuPlacement::Pinned(cpu) => Some(cpu),
            CpuPlacement::Unpinned => None,
        }
    }
}

/// Places `shards` shards. `allowed` is the affinity of the process, and `chosen` is the part of it
/// that the user selected, if any. A process with a single CPU gains nothing from pinning.
pub(crate) fn assign_cpus(
    shards: usize,
    pinning: Pinning,
    allowed: &[usize],
    chosen: Option<&[usize]>,
) -> Vec<CpuPlacement> {
    let pin = match pinning {
        Pinning::Auto => chosen.is_some() || shards == allowed.len(),
        Pinning::Always => true,
        Pinning::Never => false,
    };
    match chosen.unwrap_or(allowed).get(..shards) {
        Some(cpus) if pin && allowed.len() > 1 => {
            cpus.iter().copied().map(CpuPlacement::Pinned).collect()
        }
        _ => vec![CpuPlacement::Unpinned; shards],
    }
}

/// The CPUs for a shard's io-wq workers (they do fsync): all allowed ones but its own. Empty: leave
/// it to the kernel. A worker that shares the shard's CPU waits until the shard parks.
pub(crate) fn worker_cpus(placement: CpuPlacement, allowed: &[usize]) -> Vec<usize> {
    match placement {
        CpuPlacement::Unpinned => Vec::new(),
        CpuPlacement::Pinned(own) => allowed.iter().copied().filter(|cpu| *cpu != own).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::CpuPlacement::{Pinned, Unpinned};
    use super::*;

    #[test]
    fn shards_are_pinned_according_to_the_policy_and_available_cpus() {
        use Pinning::{Always, Auto, Never};
        assert_eq!(assign_cpus(1, Always, &[0], None), [Unpinned]);
        assert_eq!(assign_cpus(2, Always, &[3], None), [Unpinned; 2]);
        assert_eq!(assign_cpus(1, Always, &[2, 5], None), [Pinned(2)]);
        assert_eq!(assign_cpus(2, Always, &[2, 5], None), [Pinned(2), Pinned(5)]);
        assert_eq!(assign_cpus(3, Always, &[2, 5], None), [Unpinned; 3]);
        assert_eq!(assign_cpus(2, Never, &[2, 5], None), [Unpinned; 2]);
        assert_eq!(assign_cpus(1, Never, &[2, 5], Some(&[5])), [Unpinned]);
        assert_eq!(assign_cpus(1, Auto, &[2, 5], None), [Unpinned]);
        assert_eq!(assign_cpus(2, Auto, &[2, 5], None), [Pinned(2), Pinned(5)]);
        assert_eq!(assign_cpus(1, Auto, &[2, 5], Some(&[5])), [Pinned(5)]);
        assert_eq!(assign_cpus(2, Auto, &[2, 5], Some(&[5])), [Unpinned; 2]);
    }

    #[test]
    fn io_workers_do_not_use_the_cpu_of_a_pinned_shard() {
        assert_eq!(worker_cpus(Pinned(5), &[2, 5, 7]), [2, 7]);
        assert!(worker_cpus(Unpinned, &[2, 5]).is_empty());
    }
}
