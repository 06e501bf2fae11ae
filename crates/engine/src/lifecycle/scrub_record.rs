//! The scrubber's results, and the file from which it resumes after a restart.

use std::io;

use corelog_format::names;
use corelog_shard::PartitionId;
use corelog_storage::Scrubbed;

use crate::data_dir::proven;
use crate::data_dir::{DataDir, read_file_prefix};

const PROGRESS_FILE: &str = names::SCRUB_FILE;
const FORMAT_PREFIX: &str = "corelog-scrub 1 ";

/// The counters of a scrub.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubReport {
    /// The bytes that were verified, on the disk and in the bucket.
    pub bytes: u64,
    /// Damaged or missing files and objects. A loss that the operator has accepted does not count.
    pub damaged: u64,
    /// The damaged files and objects that were repaired at the first attempt.
    pub repaired: u64,
    /// Partitions, files and objects that could not be checked because they were unavailable.
    pub unchecked: u64,
}

impl ScrubReport {
    pub(crate) fn add(&mut self, step: &Scrubbed) {
        self.bytes = self.bytes.saturating_add(step.bytes);
        self.damaged = self.damaged.saturating_add(step.damaged);
        self.repaired = self.repaired.saturating_add(step.repaired);
        self.unchecked = self.unchecked.saturating_add(step.unchecked);
    }
}

/// The state of an engine's [`Scrubber`](crate::repair::Scrubber).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubStatus {
    /// Whether a pass is in progress.
    pub is_running: bool,
    /// When the last pass ended, in microseconds since the Unix epoch; 0 if none has.
    pub completed_us: u64,
    /// The sum of all passes since the scrubber was started.
    pub total: ScrubReport,
}

/// A position in a pass, which visits the partitions in the order of their ids.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScrubPosition {
    pub(crate) id: PartitionId,
    pub(crate) offset: u64,
}

/// The scrubber's progress, as stored on disk.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ScrubProgress {
    /// When the last pass began, or scrubbing was first enabled.
    pub(crate) last_pass_began_us: u64,
    pub(crate) last_pass_completed_us: u64,
    /// Where the pass continues; `None` between passes.
    pub(crate) resume_at: Option<ScrubPosition>,
    pub(crate) report: ScrubReport,
}

impl ScrubProgress {
    /// Loads the progress, or returns `None` if there is no file. A damaged file yields the
    /// default, which makes a pass due.
    pub(crate) fn load(dir: &DataDir) -> Option<ScrubProgress> {
        let path = dir.root().join(PROGRESS_FILE);
        let bytes = read_file_prefix(&path, 4096).unwrap_or_default();
        path.exists().then(|| ScrubProgress::parse(&bytes).unwrap_or_default())
    }

    fn parse(bytes: &[u8]) -> Option<ScrubProgress> {
        let line = str::from_utf8(bytes).ok()?.strip_prefix(FORMAT_PREFIX)?.strip_suffix('\n')?;
        let numbers: Vec<u64> = line.split(' ').map(|n| n.parse().ok()).collect::<Option<_>>()?;
        let (&[began_us, completed_us, bytes, damaged, repaired, unchecked], resume_at) =
            numbers.split_first_chunk()?;
        let resume_at = match *resume_at {
            [] => None,
            [stream, topic, partition, offset] => {
                let id = PartitionId::new(stream as u32, topic as u32, partition as u32);
                Some(ScrubPosition { id, offset })
            }
            _ => return None,
        };
        Some(ScrubProgress {
            last_pass_began_us: began_us,
            last_pass_completed_us: completed_us,
            resume_at,
            report: ScrubReport { bytes, damaged, repaired, unchecked },
        })
    }

    /// Replaces the file without syncing it. If the file is lost, some work is merely repeated.
    pub(crate) fn store(&self, dir: &DataDir) -> io::Result<()> {
        let ScrubProgress {
            last_pass_began_us: began_us,
            last_pass_completed_us: completed_us,
            resume_at,
            report,
        } = self;
        let ScrubReport { bytes, damaged, repaired, unchecked } = report;
        let resume_at = resume_at
            .map(|ScrubPosition { id, offset }| {
                format!(" {} {} {} {offset}", id.stream, id.topic, id.partition)
            })
            .unwrap_or_default();
        let line = format!(
            "{FORMAT_PREFIX}{began_us} {completed_us} {bytes} {damaged} {repaired} {unchecked}{resume_at}\n"
        );
        let path = dir.root().join(PROGRESS_FILE);
        proven::write(&names::temporary_path(&path), line)?;
        proven::rename(&names::temporary_path(&path), &path)
    }
}
