//! The scrub command, which shares the control socket with backups.

use corelog::internal::ScrubReport;

use super::progress::{Work, watch_broker};
use super::socket;
use crate::{Config, Error};

/// Makes the broker that runs on `config.data` scrub everything now, and waits for the result.
///
/// # Errors
/// No broker runs, or it refused the request or stopped. Damage is not an error.
pub fn scrub(config: &Config) -> Result<ScrubReport, Error> {
    let broker = socket::connect(&config.data)?.ok_or_else(|| {
        let advice = "start it, or check the directory with `corelog-dump verify`";
        format!("no broker is running on {}; {advice}", config.data.display())
    })?;
    let _watch = watch_broker(&config.data, Work::Scrub);
    let reply = socket::send_and_await_reply(broker, socket::SCRUB_COMMAND)
        .ok_or("the broker stopped; the scrub resumes when it starts")?;
    let numbers = reply.strip_prefix("ok ").into_iter().flat_map(|numbers| numbers.split(' '));
    let numbers: Vec<u64> = numbers.map_while(|number| number.parse().ok()).collect();
    let mut report = ScrubReport::default();
    [report.bytes, report.damaged, report.repaired, report.unchecked] =
        *numbers.first_chunk().ok_or(reply.trim_start_matches("error "))?;
    Ok(report)
}

/// Encodes `report` as the broker's reply on the control socket.
pub(super) fn encode(report: ScrubReport) -> String {
    format!("ok {} {} {} {}\n", report.bytes, report.damaged, report.repaired, report.unchecked)
}
