//! The marker which records that journal replay stopped at a torn write for a partition.

use std::fmt::{self, Display};

/// Records that a journal's batches after `offset` followed a torn write and were not replayed. It
/// is encoded in the file name of their copy in the partition's quarantine, so that later damage to
/// the journal cannot change the decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalTear {
    /// Where the log ended after the replay.
    pub offset: u64,
    /// The salt in the journal's head.
    pub salt: u64,
}

impl JournalTear {
    /// Parses the name of a completely written quarantine file. Returns `None` if the name records
    /// no torn write.
    pub fn parse(file_name: &str) -> Option<JournalTear> {
        let (offset, salt) =
            file_name.strip_suffix(".0")?.split_once("-torn-")?.1.split_once('-')?;
        Some(JournalTear { offset: offset.parse().ok()?, salt: salt.parse().ok()? })
    }

    /// The lowest offset among the `tears` of the journal with `salt`.
    pub fn first(tears: &[JournalTear], salt: u64) -> Option<u64> {
        tears.iter().filter(|tear| tear.salt == salt).map(|tear| tear.offset).min()
    }
}

/// The part of the file name before its final `.0`.
impl Display for JournalTear {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "-torn-{:020}-{}", self.offset, self.salt)
    }
}
