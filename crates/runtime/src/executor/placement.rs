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
pub enum Place {
    /// On this CPU only.
    Pinned(usize),
    /// Wherever the system puts it.
    Anywhere,
}

impl Place {
    /// The CPU, where there is one.
    pub fn cpu(self) -> Option<usize> {
        match self {
            Place::Pinned(cpu) => Some(cpu),
            Place::Anywhere => None,
        }
    }
}

/// Places `shards` shards. `allowed` is the affinity of the process, and `chosen` is the part of it
/// that the user selected, if any. A process with a single CPU gains nothing from pinning.
pub(crate) fn places(
    shards: usize,
    pinning: Pinning,
    allowed: &[usize],
    chosen: Option<&[usize]>,
) -> Vec<Place> {
    let pin = match pinning {
        Pinning::Auto => chosen.is_some() || shards == allowed.len(),
        Pinning::Always => true,
        Pinning::Never => false,
    };
    match chosen.unwrap_or(allowed).get(..shards) {
        Some(cpus) if pin && allowed.len() > 1 => cpus.iter().copied().map(Place::Pinned).collect(),
        _ => vec![Place::Anywhere; shards],
    }
}

/// The CPUs for a shard's io-wq workers (they do fsync): all allowed ones but its own. Empty: leave
/// it to the kernel. A worker that shares the shard's CPU waits until the shard parks.
pub(crate) fn worker_cpus(place: Place, allowed: &[usize]) -> Vec<usize> {
    match place {
        Place::Anywhere => Vec::new(),
        Place::Pinned(own) => allowed.iter().copied().filter(|cpu| *cpu != own).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::Place::{Anywhere, Pinned};
    use super::*;

    #[test]
    fn table() {
        use Pinning::{Always, Auto, Never};
        assert_eq!(places(1, Always, &[0], None), [Anywhere]);
        assert_eq!(places(2, Always, &[3], None), [Anywhere; 2]);
        assert_eq!(places(1, Always, &[2, 5], None), [Pinned(2)]);
        assert_eq!(places(2, Always, &[2, 5], None), [Pinned(2), Pinned(5)]);
        assert_eq!(places(3, Always, &[2, 5], None), [Anywhere; 3]);
        assert_eq!(places(2, Never, &[2, 5], None), [Anywhere; 2]);
        assert_eq!(places(1, Never, &[2, 5], Some(&[5])), [Anywhere]);
        assert_eq!(places(1, Auto, &[2, 5], None), [Anywhere]);
        assert_eq!(places(2, Auto, &[2, 5], None), [Pinned(2), Pinned(5)]);
        assert_eq!(places(1, Auto, &[2, 5], Some(&[5])), [Pinned(5)]);
        assert_eq!(places(2, Auto, &[2, 5], Some(&[5])), [Anywhere; 2]);
    }

    #[test]
    fn workers_stay_off_the_shard() {
        assert_eq!(worker_cpus(Pinned(5), &[2, 5, 7]), [2, 7]);
        assert!(worker_cpus(Anywhere, &[2, 5]).is_empty());
    }
}
