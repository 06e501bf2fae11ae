//! Fetches verified batches from another copy, and checks that it has the same history.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::tier::{Fork, Found, Walk};
use corelog_format::{BATCH_HEADER_LEN, BatchHeader};
use corelog_io::task::boxed;
use corelog_io::{Clock, Platform};

use super::Repairer;
use crate::error::PollError;
use crate::partition::files::LogFiles;
use crate::read::{self, From, PollQuery, ReaderKind};
use crate::repair_source::{RepairSource, SourceError};
use crate::segment::audit::offsets_of;
use crate::signal::run_with_deadline;

pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_BYTES: usize = 1 << 20;
/// The search for the end of a loss tries about this many evenly spaced offsets.
const PROBES_TO_FIND_END_OF_LOSS: u64 = 16;
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// One or more verified, consecutive batches.
pub(crate) type Batches = Vec<(BatchHeader, Bytes)>;
type SourceFailure = (&'static str, SourceError);

#[derive(Clone)]
pub(in crate::partition) enum CopySource {
    Bucket,
    Peers(Arc<dyn RepairSource>),
}

/// A class of [`CopySource`]s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceKind {
    Bucket,
    /// Every source but the bucket.
    Peers,
}

impl CopySource {
    /// Fetches batches, starting with the one that holds `offset`.
    async fn fetch<P: Platform>(
        &self,
        log: &LogFiles<P>,
        offset: u64,
    ) -> Result<Batches, SourceError> {
        let read = async {
            match self {
                CopySource::Bucket => read_bucket(log, offset).await,
                CopySource::Peers(source) => source.read(offset).await,
            }
        };
        let bytes =
            run_with_deadline(log.shared.platform().clock().sleep(FETCH_TIMEOUT), read).await;
        let bytes =
            bytes.ok_or_else(|| SourceError::Unavailable("it does not respond".to_owned()))??;
        verified_batches(log.location.partition_id, &bytes, offset)
    }

    /// Succeeds if the source holds a batch with exactly this header.
    pub(in crate::partition) async fn check_has_same_batch<P: Platform>(
        &self,
        log: &LogFiles<P>,
        batch: &BatchHeader,
    ) -> Result<(), SourceError> {
        let theirs = self.fetch(log, batch.base_offset).await?[0].0;
        (theirs == *batch).then_some(()).ok_or(SourceError::Diverged)
    }
}

/// Returns the intact batches at the beginning of `bytes`. The first batch must hold `offset`.
pub(crate) fn verified_batches(
    partition_id: u32,
    bytes: &Bytes,
    offset: u64,
) -> Result<Batches, SourceError> {
    let first = BatchHeader::parse(bytes).ok().filter(|h| offsets_of(h).contains(&offset));
    let offsets = first.ok_or(SourceError::Damaged)?.base_offset..u64::MAX;
    let mut found = Vec::new();
    Walk::new(partition_id, offsets, 0..bytes.len() as u64, Vec::new())
        .feed(bytes, &mut |next| found.push(next));
    let intact = found.into_iter().map_while(|found| match found {
        Found::Batch(header, at) => {
            Some((header, bytes.slice(at as usize..(at + header.batch_length) as usize)))
        }
        Found::Lost(_) => None,
    });
    Some(intact.collect::<Batches>())
        .filter(|intact| !intact.is_empty())
        .ok_or(SourceError::Damaged)
}

async fn read_bucket<P: Platform>(log: &LogFiles<P>, offset: u64) -> Result<Bytes, SourceError> {
    let (_, remote) = log.bucket().ok_or(SourceError::Behind)?;
    let unavailable = |error: PollError| SourceError::Unavailable(error.to_string());
    loop {
        let failure = match log.published_segment_containing(offset) {
            Some(_) => match read::read_batches_from_bucket(log, remote, offset, FETCH_BYTES).await
            {
                Ok(bytes) => return Ok(bytes),
                Err(PollError::Fetching) => None,
                Err(PollError::Corrupt { .. }) => Some(SourceError::Damaged),
                Err(error) => Some(unavailable(error)),
            },
            None if offset >= log.segments.borrow().active_base_offset() => {
                return Err(SourceError::Behind);
            }
            None => Some(SourceError::Behind),
        };
        match (failure, log.check_damage_may_be_reported_as_loss()) {
            (None, _) | (_, Err(PollError::Fetching)) => {}
            (Some(failure), Ok(())) => return Err(failure),
            (Some(_), Err(error)) => return Err(unavailable(error)),
        }
        log.shared.platform().clock().sleep(RETRY_PAUSE).await;
    }
}

/// Fetches a damaged offset range from other copies, and checks the result against the intact local
/// batches on either side.
pub(in crate::partition) struct GapFetcher<'a, P: Platform> {
    log: &'a LogFiles<P>,
    gap_offsets: Range<u64>,
    /// The local batches after and before the gap. They are read when a source first returns
    /// batches.
    batches_after_and_before_gap: Option<[Option<BatchHeader>; 2]>,
    /// The sources, and for each whether its history was checked.
    sources_with_history_checked_flag: Vec<(CopySource, bool)>,
}

impl<'a, P: Platform> GapFetcher<'a, P> {
    pub(crate) fn new(repairer: &'a Repairer<P>, offsets: Range<u64>) -> Self {
        let sources = repairer.sources().map(|source| (source, false)).collect();
        GapFetcher {
            log: &repairer.log,
            gap_offsets: offsets,
            batches_after_and_before_gap: None,
            sources_with_history_checked_flag: sources,
        }
    }

    /// Keeps only the sources of `kind`.
    pub(super) fn restrict_to(&mut self, kind: SourceKind) {
        let to_bucket = kind == SourceKind::Bucket;
        self.sources_with_history_checked_flag
            .retain(|(source, _)| matches!(source, CopySource::Bucket) == to_bucket);
    }

    /// Fetches batches within the gap, starting at `offset`, from the first source that has them.
    /// The error lists each source's name and reason for failing.
    pub(super) async fn try_each_source(
        &mut self,
        offset: u64,
    ) -> Result<Batches, Vec<SourceFailure>> {
        let mut tried = Vec::new();
        for at in 0..self.sources_with_history_checked_flag.len() {
            match (
                boxed(self.fetch_from_source(at, offset)).await,
                &self.sources_with_history_checked_flag[at].0,
            ) {
                (Ok(batches), _) => {
                    // Try this source first next time, so that a source that hangs is not waited
                    // for again.
                    self.sources_with_history_checked_flag.swap(0, at);
                    return Ok(batches);
                }
                (Err(why), CopySource::Bucket) => tried.push(("bucket", why)),
                (Err(why), CopySource::Peers(_)) => tried.push(("peers", why)),
            }
        }
        Err(tried)
    }

    /// Like `try_each_source`, but returns a single error: the last one other than `Behind`, if
    /// there is any.
    pub(crate) async fn fetch(&mut self, offset: u64) -> Result<Batches, SourceError> {
        boxed(self.try_each_source(offset)).await.map_err(|tried| {
            let mut reasons = tried.into_iter().map(|(_, why)| why);
            reasons.rfind(|why| *why != SourceError::Behind).unwrap_or(SourceError::Behind)
        })
    }

    /// Returns the first offset after `lost` at which a source has a batch, or else the end of the
    /// gap. Sources do not report where a loss ends, so this samples and bisects. It can miss a few
    /// intact batches between two losses.
    pub(crate) async fn next_available_offset_after(&mut self, mut lost: u64) -> u64 {
        let end = self.gap_offsets.end;
        let mut step = 1;
        let mut found = end;
        let step_max = end.saturating_sub(lost).div_ceil(PROBES_TO_FIND_END_OF_LOSS);
        while lost + 1 < found && self.log.is_maintenance_allowed() {
            let offset =
                if found < end { lost.midpoint(found) } else { (end - 1).min(lost + step) };
            match self.fetch(offset).await {
                Ok(batches) if batches[0].0.base_offset > lost => found = batches[0].0.base_offset,
                Err(SourceError::Unavailable(_)) => break,
                _ => (lost, step) = (offset, step_max.min(2 * step)),
            }
        }
        found
    }

    async fn fetch_from_source(
        &mut self,
        source_index: usize,
        offset: u64,
    ) -> Result<Batches, SourceError> {
        let (source, is_checked) = self.sources_with_history_checked_flag[source_index].clone();
        let mut batches = source.fetch(self.log, offset).await?;
        if self.batches_after_and_before_gap.is_none() {
            let previous =
                local_batch_header(self.log, self.gap_offsets.start.wrapping_sub(1)).await;
            self.batches_after_and_before_gap =
                Some([local_batch_header(self.log, self.gap_offsets.end).await, previous]);
        }
        let [next, previous] = self.batches_after_and_before_gap.unwrap_or_default();
        if !is_checked {
            self.check_same_history(&source).await?;
            self.sources_with_history_checked_flag[source_index].1 = true;
        }
        batches.retain(|(batch, _)| batch.base_offset < self.gap_offsets.end);
        let earliest = previous.map_or(0, |previous| previous.base_timestamp);
        let latest = next.map_or(u64::MAX, |next| next.base_timestamp);
        // Timestamps assigned by another server may decrease.
        let is_foreign = self.gap_offsets.start <= self.log.foreign_timestamps.end_offset()
            && self.log.foreign_timestamps.end_offset() > 0;
        let fits = |(batch, _): &(BatchHeader, Bytes)| {
            offsets_of(batch).end <= self.gap_offsets.end
                && (is_foreign || (earliest..=latest).contains(&batch.base_timestamp))
        };
        batches.iter().all(fits).then_some(batches).ok_or(SourceError::Diverged)
    }

    /// Checks that `source` has the same history as this log. Logs that agree on a batch agree on
    /// all earlier ones, so it is enough that the batch after the gap matches. If that batch cannot
    /// be compared, the batch before the gap must match, and this log's history must not have
    /// forked between that batch and the end of the gap.
    async fn check_same_history(&self, source: &CopySource) -> Result<(), SourceError> {
        let mut agreed = 0;
        for neighbour in self.batches_after_and_before_gap.unwrap_or_default().into_iter().flatten()
        {
            match source.check_has_same_batch(self.log, &neighbour).await {
                Ok(()) => {
                    agreed = offsets_of(&neighbour).end;
                    break;
                }
                // Not fatal: if the bucket's manifest is lost too, the bucket reports an object
                // that is merely missing as `Unavailable`.
                Err(SourceError::Unavailable(_)) if matches!(source, CopySource::Bucket) => {}
                Err(error @ (SourceError::Diverged | SourceError::Unavailable(_))) => {
                    return Err(error);
                }
                Err(_) => {}
            }
        }
        // Only a source set by the application can be on another branch of a forked history. The
        // bucket's segments were checked for that when its manifest was adopted, and replicas share
        // one committed history.
        let follows = |fork: &Fork| (agreed..self.gap_offsets.end).contains(&fork.offset);
        let is_forked = !self.log.shared.has_replicas()
            && matches!(source, CopySource::Peers(_))
            && self.log.history_forks().iter().any(follows);
        if is_forked { Err(SourceError::Diverged) } else { Ok(()) }
    }
}

/// Returns the header of the batch that holds `offset`, if that batch is intact, local and visible.
pub(in crate::partition) async fn local_batch_header<P: Platform>(
    log: &LogFiles<P>,
    offset: u64,
) -> Option<BatchHeader> {
    let Range { start, end } = log.readable_offsets(ReaderKind::Consumer).ok()?;
    (start.max(log.segments.borrow().first_base_offset())..end).contains(&offset).then_some(())?;
    let query = PollQuery::new(From::Offset(offset), 1, 1);
    let polled =
        boxed(read::poll(&log.view, query, ReaderKind::Replicator, start, end)).await.ok()?;
    let bytes = polled.pieces.iter().flat_map(AsRef::as_ref).copied();
    BatchHeader::parse(&bytes.take(BATCH_HEADER_LEN).collect::<Vec<u8>>()).ok()
}
