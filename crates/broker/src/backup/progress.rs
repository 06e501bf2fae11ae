//! The progress of a scrub, a backup or a search for losses: measured where the engine runs, and
//! shown by the command.

use std::ops::ControlFlow;
use std::path::Path;

use corelog::Client;
use corelog::internal::{IoClass, LogSize, OpenProgress};
use corelog::repair::Scrubber;
use corelog_cli::progress::{self, Amount, Status, Watch};
use corelog_cli::units::HumanBytes;
use serde::{Deserialize, Serialize};

use super::socket;

/// The work whose progress a command requests.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Work {
    Scrub,
    Backup,
    /// `losses --full`.
    FullLossSearch,
}

/// How far a [`Work`] has come.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Measurement {
    bytes: u64,
    /// An estimate, or 0 if there is none.
    total_bytes: u64,
    bytes_per_second_max: Option<u64>,
}

impl Measurement {
    pub(super) fn of_scrub(client: &Client, scrubber: &Scrubber, is_tiered: bool) -> Measurement {
        // The object of a sealed local segment is read too.
        let copies = |figures: &LogSize| if is_tiered && figures.segments > 1 { 2 } else { 1 };
        let options = scrubber.options();
        Measurement {
            bytes: scrubber.bytes_read_in_pass(),
            total_bytes: sum_over_partitions(client, |it| local_bytes(it) * copies(it)),
            bytes_per_second_max: options
                .limits_requested_passes
                .then_some(options.bytes_per_second),
        }
    }

    pub(super) fn of_backup(client: &Client) -> Measurement {
        client.backup_progress().map_or_else(Measurement::default, |it| Measurement {
            bytes: it.bytes,
            total_bytes: it.total_bytes,
            bytes_per_second_max: None,
        })
    }

    /// Counts all that the engine has ever read from its disk to verify it. There is no total,
    /// because a scrub may be reading too.
    pub(crate) fn of_full_loss_search(client: &Client) -> Measurement {
        let shards = client.totals().wait().map(|totals| totals.shards).unwrap_or_default();
        let queues = shards.iter().flat_map(|shard| &shard.io_queues);
        let bytes = queues.filter(|(class, _)| *class == IoClass::Scrub).map(|(_, it)| it.bytes);
        Measurement { bytes: bytes.sum(), ..Measurement::default() }
    }

    pub(crate) fn status(self) -> Status {
        let amount = match (self.bytes, self.total_bytes) {
            (0, 0) => Amount::Unknown,
            (done, total) => Amount::Bytes { done, total },
        };
        Status { amount, note: self.bytes_per_second_max.map(limit_note).unwrap_or_default() }
    }
}

/// Estimates the batches on the disk: `bytes` includes evicted ones, and `disk_bytes` unused space.
fn local_bytes(figures: &LogSize) -> u64 {
    figures.bytes.min(figures.disk_bytes)
}

fn sum_over_partitions(client: &Client, bytes: impl Fn(&LogSize) -> u64) -> u64 {
    client.known_figures().wait().iter().flatten().map(|(_, figures)| bytes(figures)).sum()
}

fn limit_note(bytes_per_second: u64) -> String {
    format!(
        "The broker limits scrubs to {}/s. To go faster, restart it with\n\
         --scrub-bytes-per-second auto and run this command again.",
        HumanBytes(bytes_per_second)
    )
}

/// Shows the progress of `work` in the broker that runs on `data`, until the result is dropped.
pub(crate) fn watch_broker(data: &Path, work: Work) -> Option<Watch> {
    let data = data.to_owned();
    let mut bytes_before = None;
    progress::watch(move || {
        let Some(mut measured) = socket::request_progress(&data, work) else {
            return Measurement::default().status();
        };
        if work == Work::FullLossSearch {
            let before = *bytes_before.get_or_insert(measured.bytes);
            measured.bytes = measured.bytes.saturating_sub(before);
        }
        measured.status()
    })
}

/// Shows what `measure` finds in this process's engine, until the result is dropped.
pub(crate) fn watch_engine(client: Client, measure: fn(&Client) -> Measurement) -> Option<Watch> {
    progress::watch(move || measure(&client).status())
}

/// Shows how many partitions an engine has opened.
pub(crate) fn report_opening(opening: OpenProgress) -> ControlFlow<()> {
    let done = opening.done;
    let total = opening.partitions;
    progress::report(Amount::Items { done, total, name: "partitions opened" });
    ControlFlow::Continue(())
}
