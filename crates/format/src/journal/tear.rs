//! The record that a replay has ended a partition's log at a torn write.

use std::fmt::{self, Display};

/// A journal's batches after `offset` followed a torn write and were not replayed. This is part of the name of their
/// copy in the partition's quarantine, so that later damage to the journal cannot change the decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalTear {
    /// Where the log ended after the replay.
    pub offset: u64,
    /// The salt in the journal's head.
    pub salt: u64,
}

impl JournalTear {
    /// The tear that a complete file in quarantine records.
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
