//! The marker that records where a torn write stopped the replay of a partition's journaled
//! batches.

use std::fmt::{self, Display};

/// Records that recovery did not replay a partition's journaled batches from `offset` on, because
/// they followed a torn write.
///
/// Those batches are copied to a file in the partition's quarantine, whose name encodes this
/// record. A later recovery therefore stops at the same offset, even if the journal has been
/// damaged in the meantime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalTear {
    /// The end offset of the log after the replay.
    pub offset: u64,
    /// The salt in the journal's head, which identifies the journal.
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

/// Formats the part of the quarantine file's name that encodes the tear. The final `.0` is not
/// included.
impl Display for JournalTear {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "-torn-{:020}-{}", self.offset, self.salt)
    }
}
