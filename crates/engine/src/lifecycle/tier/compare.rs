//! Decides by content whether a local log and the bucket's have one history.
//!
//! A batch's checksum covers its offset and the time of its append. Logs that have diverged never agree
//! again, so the last batch that both hold decides. Without one, timestamps and recorded forks do.

use corelog_format::BatchHeader;
use corelog_format::tier::{Fork, RemoteManifest, RemoteSegment};
use corelog_io::store::ObjectStore;
use corelog_storage::TierError;

use super::batches::{end_of, last_in_object};
use super::local_log::LocalLog;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Both have the batch that ends at `end` and was stamped at `timestamp`.
    Same { end: u64, timestamp: u64 },
    /// They have no sound batch at a common offset, and nothing shows that they differ.
    Unproven,
    /// The local history leaves the bucket's here.
    Diverged(Fork),
}

pub(crate) async fn compare(
    store: &dyn ObjectStore,
    local: &LocalLog,
    remote: &RemoteManifest,
) -> Result<Verdict, TierError> {
    let logs = Logs { store, local, remote };
    let verdict = logs.last_common(remote.end()).await?;
    let proven = match verdict {
        Verdict::Diverged(fork) => return logs.first_difference(fork).await.map(Verdict::Diverged),
        Verdict::Same { end, .. } => end,
        Verdict::Unproven => 0,
    };
    let is_crossed = |fork: &&Fork| {
        let next = remote.from(fork.offset).first();
        (proven..local.end).contains(&fork.offset)
            && next.is_some_and(|next| {
                !next.is_damaged && fork.excludes(next.end, next.last_timestamp)
            })
    };
    if let Some(fork) = local.forks.iter().filter(is_crossed).min() {
        return Ok(Verdict::Diverged(*fork));
    }
    if verdict == Verdict::Unproven
        && let Some(last) = remote.segments.last().filter(|last| !last.time_goes_back)
        && let Some(next) = local.last_below(local.first.max(last.end) + 1).await?
        && next.base_offset >= last.end
        && next.base_timestamp < last.last_timestamp
    {
        return Ok(Verdict::Diverged(Fork { offset: last.base, epoch: next.base_timestamp }));
    }
    Ok(verdict)
}

struct Logs<'a> {
    store: &'a dyn ObjectStore,
    local: &'a LocalLog,
    remote: &'a RemoteManifest,
}

impl Logs<'_> {
    /// Compares the last batch before `below` of which both sides have a sound copy.
    async fn last_common(&self, mut below: u64) -> Result<Verdict, TierError> {
        loop {
            let ours = match self.local.last_below(below).await? {
                Some(ours) => ours,
                // The directory's evicted messages are the objects that it knows.
                None => {
                    let known = &self.local.known.segments;
                    let Some(known) = known.iter().rfind(|known| known.base < below) else { break };
                    let Some(theirs) = self.remote.from(known.base).first() else { break };
                    if (theirs.end, theirs.checksum) == (known.end, known.checksum) {
                        return Ok(Verdict::Same {
                            end: known.end,
                            timestamp: known.last_timestamp,
                        });
                    }
                    let Some(ours) = self.in_object(known, below).await? else { break };
                    ours
                }
            };
            let (offset, timestamp) = (ours.base_offset, ours.base_timestamp);
            let diverged = Verdict::Diverged(Fork { offset, epoch: timestamp });
            let segment = self.remote.from(offset).first();
            let sound = segment.filter(|segment| !segment.is_damaged);
            let latest = sound.map_or(self.remote.last_timestamp, |sound| sound.last_timestamp);
            let Some(segment) = segment.filter(|segment| segment.base <= offset) else {
                return Ok(if (1..timestamp).contains(&latest) {
                    diverged
                } else {
                    Verdict::Unproven
                });
            };
            below = match self.in_object(segment, offset + 1).await? {
                Some(theirs) if theirs == ours => {
                    return Ok(Verdict::Same { end: end_of(&ours), timestamp });
                }
                Some(theirs) if end_of(&theirs) > offset => return Ok(diverged),
                _ if (1..timestamp).contains(&latest) => return Ok(diverged),
                Some(earlier) => end_of(&earlier),
                None => segment.base,
            };
        }
        Ok(Verdict::Unproven)
    }

    /// Bisects the offsets before a known difference.
    async fn first_difference(&self, mut fork: Fork) -> Result<Fork, TierError> {
        let mut low = self.local.start;
        while low < fork.offset {
            let middle = low.midpoint(fork.offset);
            match self.last_common(middle + 1).await? {
                Verdict::Diverged(earlier) => fork = earlier,
                _ => low = middle + 1,
            }
        }
        Ok(fork)
    }

    async fn in_object(
        &self,
        segment: &RemoteSegment,
        below: u64,
    ) -> Result<Option<BatchHeader>, TierError> {
        last_in_object(self.store, (self.remote.incarnation, self.local.partition), segment, below)
            .await
    }
}
