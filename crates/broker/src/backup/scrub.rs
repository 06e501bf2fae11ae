//! The scrub command, which shares the control socket with backups.

use std::fmt;
use std::path::PathBuf;

use corelog::internal::ScrubReport;

use super::progress::{Work, watch_broker};
use super::socket;
use crate::Config;

/// Why [`scrub`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ScrubError {
    /// No broker listens in this data directory.
    #[error("no broker is running on {}; start it, or check the directory with `corelog-dump verify`", .0.display())]
    NotRunning(PathBuf),
    /// The broker stopped during the pass.
    #[error("the broker stopped; the scrub resumes when it starts")]
    Interrupted,
    /// The broker cannot be reached, or has refused the request.
    #[error("{0}")]
    Failed(String),
}

/// Makes the broker that runs on `config.data` scrub everything now, and waits for the result.
///
/// # Errors
/// See [`ScrubError`]. Damage is not an error.
pub fn scrub(config: &Config) -> Result<ScrubReport, ScrubError> {
    let failed = |why: &dyn fmt::Display| ScrubError::Failed(why.to_string());
    let broker = socket::connect(&config.data).map_err(|cause| failed(&cause))?;
    let broker = broker.ok_or_else(|| ScrubError::NotRunning(config.data.clone()))?;
    let _watch = watch_broker(&config.data, Work::Scrub);
    let reply = socket::send_and_await_reply(broker, socket::SCRUB_COMMAND)
        .ok_or(ScrubError::Interrupted)?;
    let numbers = reply.strip_prefix("ok ").into_iter().flat_map(|numbers| numbers.split(' '));
    let numbers: Vec<u64> = numbers.map_while(|number| number.parse().ok()).collect();
    let mut report = ScrubReport::default();
    [report.bytes, report.damaged, report.repaired, report.unchecked] =
        *numbers.first_chunk().ok_or_else(|| failed(&reply.trim_start_matches("error ")))?;
    Ok(report)
}

/// Encodes `report` as the broker's reply on the control socket.
pub(super) fn encode(report: ScrubReport) -> String {
    format!("ok {} {} {} {}\n", report.bytes, report.damaged, report.repaired, report.unchecked)
}
