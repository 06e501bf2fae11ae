//! Checks by content whether a local log and the bucket's log have diverged.
//!
//! A batch's checksum covers its offset and the time of its append. Logs that have diverged
//! therefore never agree again, so it is enough to compare the last batch that both hold. If there
//! is no such batch, the comparison uses timestamps and the local log's [`Fork`] records, which
//! mark where it may have reused offsets.

use corelog_format::BatchHeader;
use corelog_format::tier::{Fork, RemoteManifest, RemoteSegment};
use corelog_io::store::ObjectStore;
use corelog_io::task::boxed;
use corelog_storage::TierError;

use super::batch_search::{batch_end_offset, last_batch_in_object};
use super::local_log::LocalLog;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogComparison {
    /// Both logs hold the same batch, which ends at `end_offset`.
    Same { end_offset: u64, common_batch_timestamp: u64 },
    /// The logs have no intact batch at a common offset, and nothing shows that they differ.
    Inconclusive,
    /// The local log diverges from the bucket's log at this point.
    Diverged(Fork),
}

pub(crate) async fn compare_logs(
    store: &dyn ObjectStore,
    local: &LocalLog,
    remote: &RemoteManifest,
) -> Result<LogComparison, TierError> {
    let logs = LocalAndRemoteLogs { store, local, remote };
    let comparison = boxed(logs.compare_last_common_batch(remote.end())).await?;
    let proven = match comparison {
        LogComparison::Diverged(fork) => {
            return logs.find_earliest_divergence(fork).await.map(LogComparison::Diverged);
        }
        LogComparison::Same { end_offset: end, .. } => end,
        LogComparison::Inconclusive => 0,
    };
    let is_crossed = |fork: &&Fork| {
        let next = remote.from(fork.offset).first();
        (proven..local.end_offset).contains(&fork.offset)
            && next.is_some_and(|next| {
                !next.is_damaged && fork.excludes(next.end, next.last_timestamp)
            })
    };
    if let Some(fork) = local.recorded_history_forks.iter().filter(is_crossed).min() {
        return Ok(LogComparison::Diverged(*fork));
    }
    if comparison == LogComparison::Inconclusive
        && let Some(last) = remote.segments.last().filter(|last| !last.time_goes_back)
        && let Some(next) =
            local.last_batch_before(local.first_local_offset.max(last.end) + 1).await?
        && next.base_offset >= last.end
        && next.base_timestamp < last.last_timestamp
    {
        return Ok(LogComparison::Diverged(Fork { offset: last.base, epoch: next.base_timestamp }));
    }
    Ok(comparison)
}

struct LocalAndRemoteLogs<'a> {
    store: &'a dyn ObjectStore,
    local: &'a LocalLog,
    remote: &'a RemoteManifest,
}

impl LocalAndRemoteLogs<'_> {
    /// Compares the last batch before `below` of which both logs have an intact copy.
    async fn compare_last_common_batch(&self, mut below: u64) -> Result<LogComparison, TierError> {
        loop {
            let ours = match self.local.last_batch_before(below).await? {
                Some(ours) => ours,
                // The local log has no batch here, so its messages may have been evicted. Compare
                // the segment objects that the local copy of the bucket manifest lists with those
                // that the bucket's own manifest lists.
                None => {
                    let known = &self.local.bucket_manifest_copy.segments;
                    let Some(known) = known.iter().rfind(|known| known.base < below) else { break };
                    let Some(theirs) = self.remote.from(known.base).first() else { break };
                    if (theirs.end, theirs.checksum) == (known.end, known.checksum) {
                        return Ok(LogComparison::Same {
                            end_offset: known.end,
                            common_batch_timestamp: known.last_timestamp,
                        });
                    }
                    let Some(ours) = self.last_remote_batch_before(known, below).await? else {
                        break;
                    };
                    ours
                }
            };
            let offset = ours.base_offset;
            let timestamp = ours.base_timestamp;
            let diverged = LogComparison::Diverged(Fork { offset, epoch: timestamp });
            let segment = self.remote.from(offset).first();
            let intact_segment = segment.filter(|segment| !segment.is_damaged);
            let latest = intact_segment
                .map_or(self.remote.last_timestamp, |intact_segment| intact_segment.last_timestamp);
            let Some(segment) = segment.filter(|segment| segment.base <= offset) else {
                return Ok(if (1..timestamp).contains(&latest) {
                    diverged
                } else {
                    LogComparison::Inconclusive
                });
            };
            below = match self.last_remote_batch_before(segment, offset + 1).await? {
                Some(theirs) if theirs == ours => {
                    return Ok(LogComparison::Same {
                        end_offset: batch_end_offset(&ours),
                        common_batch_timestamp: timestamp,
                    });
                }
                Some(theirs) if batch_end_offset(&theirs) > offset => return Ok(diverged),
                _ if (1..timestamp).contains(&latest) => return Ok(diverged),
                Some(earlier) => batch_end_offset(&earlier),
                None => segment.base,
            };
        }
        Ok(LogComparison::Inconclusive)
    }

    /// Finds the first differing batch by bisecting the offsets before a known difference.
    async fn find_earliest_divergence(&self, mut fork: Fork) -> Result<Fork, TierError> {
        let mut low = self.local.first_retained_offset;
        while low < fork.offset {
            let middle = low.midpoint(fork.offset);
            match boxed(self.compare_last_common_batch(middle + 1)).await? {
                LogComparison::Diverged(earlier) => fork = earlier,
                _ => low = middle + 1,
            }
        }
        Ok(fork)
    }

    async fn last_remote_batch_before(
        &self,
        segment: &RemoteSegment,
        below: u64,
    ) -> Result<Option<BatchHeader>, TierError> {
        boxed(last_batch_in_object(
            self.store,
            self.remote.incarnation,
            self.local.partition,
            segment,
            below,
        ))
        .await
    }
}
