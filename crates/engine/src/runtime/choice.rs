//! The two runtimes, by name.

use std::fmt;
use std::str::FromStr;

use super::executor::uring::{self, UringError};

/// What drives the shards of an engine: their tasks, their timers, their file I/O. Chosen when the
/// engine is opened ([`EngineBuilder::runtime`](crate::EngineBuilder::runtime)).
///
/// Both keep the same promises, pass the same tests and leave the same files: a data directory that
/// one of them has written opens on the other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Runtime {
    /// The executor of the crate glommio. Code on a shard may use glommio itself, its sockets for
    /// instance.
    #[default]
    Glommio,
    /// An executor of our own over one io_uring a shard: fewer system calls an operation, and no
    /// thread that watches over sleeps. Code on a shard has what
    /// [`ShardContext`](crate::ShardContext) offers, and channels; nothing of glommio's works there.
    /// Needs Linux 5.13.
    Ring,
}

/// A word that names no [`Runtime`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown runtime {word:?}: choose {} or {}", Runtime::ALL[0], Runtime::ALL[1])]
pub struct UnknownRuntime {
    word: String,
}

impl Runtime {
    /// Both.
    pub const ALL: [Runtime; 2] = [Runtime::Glommio, Runtime::Ring];

    /// [`Runtime::Ring`], which is faster and needs less locked memory, unless the kernel is too old
    /// for it.
    pub fn best_available() -> Runtime {
        Runtime::after_probe(&uring::check(Runtime::Ring))
    }

    /// Any other failure would stop glommio too, and is reported when the engine opens.
    fn after_probe(ring: &Result<(), UringError>) -> Runtime {
        match ring {
            Err(UringError::Missing { .. }) => Runtime::Glommio,
            _ => Runtime::Ring,
        }
    }

    /// Its name, in lower case, as command lines and results have it.
    pub const fn name(self) -> &'static str {
        match self {
            Runtime::Glommio => "glommio",
            Runtime::Ring => "ring",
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
        let named = Runtime::ALL.into_iter().find(|runtime| runtime.name() == word);
        named.ok_or_else(|| UnknownRuntime { word: word.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_kernel_gets_the_runtime_that_it_can_drive() {
        let old = UringError::Missing { runtime: Runtime::Ring, operations: vec!["POLL_ADD"] };
        assert_eq!(Runtime::after_probe(&Err(old)), Runtime::Glommio);
        assert_eq!(Runtime::after_probe(&Err(UringError::Memlock { limit: 0 })), Runtime::Ring);
    }

    #[test]
    fn names_go_there_and_back() {
        for runtime in Runtime::ALL {
            assert_eq!(runtime.to_string().parse(), Ok(runtime));
        }
        let unknown = "tokio".parse::<Runtime>().unwrap_err().to_string();
        assert_eq!(unknown, "unknown runtime \"tokio\": choose glommio or ring");
    }
}
