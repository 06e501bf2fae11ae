//! The runtimes, and the automatic choice between them.

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use super::executor::uring::{self, UringError};

/// The reason why [`Runtime::best_available`] fell back to epoll. Unset until that happens.
static EPOLL_FALLBACK_REASON: OnceLock<String> = OnceLock::new();

/// Runs the tasks, timers and file I/O of an engine's shards. Select it with
/// `EngineBuilder::runtime`.
///
/// All runtimes give the same guarantees and write the same files, so the choice may change between
/// runs. An engine never replaces the selected runtime: if that is unavailable, opening fails with
/// `OpenError::Start`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Runtime {
    /// The glommio executor. Code on a shard may use glommio directly, for example its sockets.
    /// Needs io_uring and Linux 5.8.
    #[default]
    Glommio,
    /// Corelog's own executor, with one io_uring per shard and fewer system calls per operation. Code
    /// on a shard may use `ShardContext` and runtime-independent futures, but
    /// not glommio. Needs io_uring and Linux 5.13.
    Ring,
    /// The executor of [`Runtime::Ring`] without io_uring: it uses epoll, and up to 32 I/O threads per
    /// shard and disk. Each file operation costs two more thread switches.
    Epoll,
}

/// The string is not the name of a [`Runtime`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown runtime {word:?}: choose glommio, ring or epoll")]
pub struct UnknownRuntime {
    word: String,
}

impl Runtime {
    /// The runtimes that use io_uring. Despite the name, this excludes [`Runtime::Epoll`].
    pub const ALL: [Runtime; 2] = [Runtime::Glommio, Runtime::Ring];

    pub(crate) const ALL_INCLUDING_EPOLL: [Runtime; 3] =
        [Runtime::Glommio, Runtime::Ring, Runtime::Epoll];

    /// The fastest runtime that works here: [`Runtime::Ring`], [`Runtime::Glommio`] if the kernel is
    /// too old for that, or [`Runtime::Epoll`] if io_uring is denied or missing. It is also `Epoll` if
    /// RLIMIT_MEMLOCK is below 512 KiB, on a kernel that counts rings as locked memory.
    ///
    /// A shortage of memory or descriptors causes no fallback; opening the engine reports it.
    pub fn best_available() -> Runtime {
        Runtime::best_supported(|runtime| {
            uring::check_room_for_rings().and_then(|()| uring::check_io_uring_support(runtime))
        })
    }

    fn best_supported(check: impl Fn(Runtime) -> Result<(), UringError>) -> Runtime {
        let Some(why) = check(Runtime::Ring).err().and_then(|error| error.unavailability_reason())
        else {
            return Runtime::Ring;
        };
        if check(Runtime::Glommio).is_ok() {
            return Runtime::Glommio;
        }
        EPOLL_FALLBACK_REASON.get_or_init(|| {
            format!(
                "using the epoll runtime, which gives the same guarantees but needs more CPU and \
                 adds tens of microseconds to each disk operation. io_uring is unavailable because \
                 {why}"
            )
        });
        Runtime::Epoll
    }

    /// Returns a notice if [`Runtime::best_available`] has fallen back to this runtime. It explains
    /// the cost, and how to allow io_uring. The first engine to open logs it as the event
    /// `runtime_fallback`.
    pub fn fallback_notice(self) -> Option<&'static str> {
        EPOLL_FALLBACK_REASON.get().filter(|_| self == Runtime::Epoll).map(String::as_str)
    }

    /// The lower-case name used on command lines and in results.
    pub const fn name(self) -> &'static str {
        match self {
            Runtime::Glommio => "glommio",
            Runtime::Ring => "ring",
            Runtime::Epoll => "epoll",
        }
    }
}

impl fmt::Display for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Runtime {
    type Err = UnknownRuntime;

    fn from_str(word: &str) -> Result<Runtime, UnknownRuntime> {
        let named = Runtime::ALL_INCLUDING_EPOLL.into_iter().find(|runtime| runtime.name() == word);
        named.ok_or_else(|| UnknownRuntime { word: word.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_runtime_that_the_kernel_supports_is_chosen() {
        let old = |runtime| Err(UringError::Missing { runtime, operations: vec!["POLL_ADD"] });
        let before_ring = |runtime| if runtime == Runtime::Ring { old(runtime) } else { Ok(()) };
        assert_eq!(Runtime::best_supported(before_ring), Runtime::Glommio);
        assert_eq!(Runtime::best_supported(old), Runtime::Epoll);
        let low_limit = |_| Err(UringError::Memlock { limit: 0 });
        assert_eq!(Runtime::best_supported(low_limit), Runtime::Epoll);
        let shortage = |_| {
            let facts = uring::Facts { disabled: None, memlock: Some(8 << 20), files: None };
            Err(UringError::Refused { source: rustix::io::Errno::NOMEM.into(), facts })
        };
        assert_eq!(Runtime::best_supported(shortage), Runtime::Ring);
    }

    #[test]
    fn runtime_names_round_trip_and_unknown_names_are_rejected() {
        for runtime in Runtime::ALL_INCLUDING_EPOLL {
            assert_eq!(runtime.to_string().parse(), Ok(runtime));
        }
        let unknown = "tokio".parse::<Runtime>().unwrap_err().to_string();
        assert_eq!(unknown, "unknown runtime \"tokio\": choose glommio, ring or epoll");
    }
}
