//! The errors that end a run early.

use std::error::Error;
use std::io;
use std::path::Path;

use corelog_format::BuildError;
use rustix::io::Errno;

use crate::check::Mismatch;
use crate::engine_adapter::EngineError;
use crate::interrupt::Interrupted;
use crate::raw_io::{RawIoError, Step};
use crate::work_dir::WorkDirError;

/// The reason why a run could not be finished.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// The messages cannot be made into batches.
    #[error("building batches: {0}")]
    BatchBuild(#[from] BuildError),
    /// At the requested rate, the interval between appends is longer than the whole phase.
    #[error(
        "at this --rate, appends are {} s apart, which is longer than --duration; raise one of \
         them, or lower --batch-messages",
        corelog_cli::units::three_significant_digits(*.interval_s)
    )]
    RateTooLow { interval_s: f64 },
    /// The working directory could not be used.
    #[error("{0}")]
    WorkDir(#[from] WorkDirError),
    /// The raw I/O baseline failed or was interrupted.
    #[error("raw I/O baseline: {0}{advice}", advice = resource_limit_advice(.0))]
    Baseline(#[from] RawIoError),
    /// An engine operation was rejected or failed.
    // thiserror returns a field named `source` from `Error::source`, unless it is spelled
    // `r#source`. The message already includes the cause, so it must not be reported twice.
    #[error("{operation}: {}{}", user_message(.source.as_ref()), resource_limit_advice(.source.as_ref()))]
    Engine { operation: String, r#source: EngineError },
    /// The data read back differs from the data sent.
    #[error("data mismatch: {0}")]
    Mismatch(#[from] Mismatch),
    /// The user stopped the run.
    #[error("stopped")]
    Interrupted,
}

impl RunError {
    /// Wraps an error from opening the engine. An interrupt by the user stays an interrupt.
    pub(crate) fn open_failed(dir: &Path, source: EngineError) -> RunError {
        if source.is::<Interrupted>() {
            return RunError::Interrupted;
        }
        RunError::Engine { operation: format!("opening the engine in {}", dir.display()), source }
    }

    /// Whether the user stopped the run, which is not a failure.
    pub(crate) fn is_interrupt(&self) -> bool {
        match self {
            RunError::Interrupted => true,
            RunError::Baseline(error) => error.step == Step::Interrupted,
            _ => false,
        }
    }
}

/// Formats an engine error for users. Advice about the library's API is replaced with advice about
/// this program's `--dir` flag.
pub(crate) fn user_message(error: &dyn Error) -> String {
    let for_embedders = ", or choose DirectIo::Preferred to use the page cache";
    error.to_string().replace(for_embedders, " with --dir")
}

/// Returns advice if the cause is the open file limit or a full disk, which any file operation can
/// hit.
fn resource_limit_advice(error: &(dyn Error + 'static)) -> &'static str {
    let mut cause = Some(error);
    let mut errno = None;
    while let Some(error) = cause.filter(|_| errno.is_none()) {
        errno = error.downcast_ref::<io::Error>().and_then(io::Error::raw_os_error);
        cause = error.source();
    }
    match errno.map(Errno::from_raw_os_error) {
        Some(Errno::MFILE) => "; raise the open file limit (`ulimit -n`) or lower --partitions",
        Some(Errno::NOSPC) => "; free some disk space, make the run smaller or use another --dir",
        _ => "",
    }
}

impl From<Interrupted> for RunError {
    fn from(_: Interrupted) -> RunError {
        RunError::Interrupted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupt_while_opening_the_engine_is_not_a_failure() {
        assert!(RunError::open_failed(Path::new("/x"), Interrupted.into()).is_interrupt());
        let error = RunError::open_failed(Path::new("/x"), "no".into());
        assert!(!error.is_interrupt());
        assert_eq!(error.to_string(), "opening the engine in /x: no");
    }

    #[test]
    fn a_direct_io_error_suggests_the_dir_flag() {
        let refused = corelog::internal::DirectIoError::Refused {
            dir: "/x".into(),
            file_system: "ramfs".into(),
            step: "open",
            source: Errno::INVAL.into(),
        };
        let error = RunError::open_failed(Path::new("/x"), refused.into()).to_string();
        assert!(error.ends_with("with --dir") && !error.contains("::"), "{error}");
    }

    #[test]
    fn resource_limit_errors_include_advice() {
        for (errno, words) in
            [(Errno::MFILE, "`ulimit -n`"), (Errno::NOSPC, "another --dir"), (Errno::IO, "")]
        {
            let source: EngineError = io::Error::from(errno).into();
            let error = RunError::Engine { operation: "appending".to_owned(), source }.to_string();
            assert!(error.starts_with("appending: ") && error.contains(words), "{error}");
            assert_eq!(error.contains("; "), !words.is_empty(), "{error}");
        }
    }
}
