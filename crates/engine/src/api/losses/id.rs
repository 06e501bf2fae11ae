//! The id of a loss, and its text form.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use corelog_shard::PartitionId;

/// The id of a loss. Its text form is `journal`, `STREAM/TOPIC/PARTITION`,
/// `STREAM/TOPIC/PARTITION:FIRST-LAST` or `STREAM/TOPIC/PARTITION:FIRST-end`, where the stream,
/// topic and partition are numeric ids.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossId {
    /// The most recent batches of all partitions that used a lost journal.
    Journal,
    /// A partition's directory.
    Directory(PartitionId),
    /// Messages of a partition.
    Messages(PartitionId, Range<u64>),
    /// The end of a log, which recovery has truncated at this offset because of damage that a crash
    /// cannot have caused.
    Tail(PartitionId, u64),
}

impl fmt::Display for LossId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LossId::Journal => f.write_str("journal"),
            LossId::Directory(id) => write!(f, "{}/{}/{}", id.stream, id.topic, id.partition),
            LossId::Tail(id, start) => write!(f, "{}:{start}-end", LossId::Directory(*id)),
            LossId::Messages(id, Range { start, end }) => {
                write!(f, "{}:{start}-{}", LossId::Directory(*id), end.saturating_sub(1))
            }
        }
    }
}

impl FromStr for LossId {
    type Err = String;

    fn from_str(text: &str) -> Result<LossId, String> {
        let partition = |path: &str| {
            let ids = path.split('/').map(|id| id.parse().ok()).collect::<Option<Vec<u32>>>()?;
            let [stream, topic, partition] = ids.try_into().ok()?;
            Some(PartitionId::new(stream, topic, partition))
        };
        let parse = || match text.split_once(':') {
            None if text == "journal" => Some(LossId::Journal),
            None => partition(text).map(LossId::Directory),
            Some((path, offsets)) => {
                let (first, last) = offsets.split_once('-')?;
                if last == "end" {
                    return Some(LossId::Tail(partition(path)?, first.parse().ok()?));
                }
                let offsets = first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?;
                Some(LossId::Messages(partition(path)?, offsets))
            }
        };
        parse().ok_or_else(|| format!("{text:?} is not the id of a loss, such as 0/1/2:100-199"))
    }
}
