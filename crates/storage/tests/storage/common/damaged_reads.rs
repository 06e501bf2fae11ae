//! Reads a whole log as a consumer does that resumes after damage.

use super::*;

/// What the polls of a whole log have returned.
#[derive(Default)]
pub struct WholeRead {
    pub polls: Vec<PollResult>,
    pub damage: Vec<ReportedDamage>,
}

pub struct ReportedDamage {
    /// The offset of the poll that failed.
    pub offset: u64,
    pub resume_offset: Option<u64>,
    /// The segment and the position in it, or `None` if the data is unreadable instead of corrupt.
    pub corrupt_at: Option<(u64, u64)>,
}

impl WholeRead {
    /// The base offsets of the served batches.
    pub fn offsets(&self) -> Vec<u64> {
        self.polls.iter().flat_map(PollResult::batches).map(|it| it.header().base_offset).collect()
    }
}

/// Polls the log from its start to its end. Panics on any error other than damage.
pub async fn read_skipping_damage(log: &Log, what: &str) -> WholeRead {
    let mut read = WholeRead::default();
    let mut offset = log.watermarks().start();
    while offset < log.watermarks().appended() {
        let mut skip = |resume_offset: Option<u64>, corrupt_at| {
            read.damage.push(ReportedDamage { offset, resume_offset, corrupt_at });
            resume_offset.unwrap_or(u64::MAX)
        };
        let next = match poll(log, From::Offset(offset), u32::MAX, 1 << 20).await {
            Ok(got) => {
                let next = got.next_offset;
                read.polls.push(got);
                next
            }
            Err(PollError::Corrupt { segment, position, resume_offset, .. }) => {
                skip(resume_offset, Some((segment, position)))
            }
            Err(PollError::Unreadable { resume_offset, .. }) => skip(resume_offset, None),
            Err(error) => panic!("{what}: {error}"),
        };
        assert!(next > offset, "{what}: the reader does not advance at {offset}");
        offset = next;
    }
    read
}
