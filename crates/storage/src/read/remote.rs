//! Serves polls from segments that are only in the bucket.

use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::tier::{Lost, RemoteSegment, manifest_key};
use corelog_format::{FileKind, FormatError, FormatErrorKind};
use corelog_io::store::StoreErrorKind;
use corelog_io::task::then;
use corelog_io::{Clock, IoError, IoOp, Platform, Spawn};

use super::LogView;
use super::damage::missing_segment_error;
use super::select::{BatchDecision, PollSelection};
use crate::condition::Operation;
use crate::error::PollError;
use crate::resources::BytesOf;
use crate::signal::wait_for_either;
use crate::tier::Tier;
use crate::tier::cache::{FetchReason, FetchedBatches};
use crate::tier::fetch::{CacheMiss, SegmentObject};
use crate::tier::remote::{DamageState, LossEvidence, LossStatus, RemoteLog};

/// The maximum number of a shard's polls that may wait for the store, so that they do not crowd out
/// other requests.
const WAITING_POLLS_MAX: u64 = 512;
/// A poll that has collected this many bytes does not wait for more.
const ENOUGH_BYTES_TO_REPLY_EARLY: usize = 256 << 10;
/// A reader that has read this many bytes in sequence is expected to read the rest of a fetched
/// range too.
const SEQUENTIAL_READER_THRESHOLD_BYTES: u64 = 32 << 20;
/// How long to wait after [`CacheMiss::RetryLater`].
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// What a poll does if the data that it needs is not in the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnMiss {
    Wait,
    /// Fail with [`PollError::Fetching`].
    Fail,
}

/// The half of a fetched range in which a selection has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReachedHalf {
    First,
    Second,
}

/// Serves batches from one fetched range of an object, starting at the selection's next offset.
/// That offset is below `first`, the first local segment.
pub(super) async fn serve_from_bucket<P: Platform>(
    view: &LogView<P>,
    remote: &RemoteLog,
    selection: &mut PollSelection<BytesOf<P>>,
    first: u64,
    max_bytes: usize,
) -> Result<(), PollError> {
    let offset = selection.next_offset();
    let segment = remote.manifest.borrow().from(offset).first().copied();
    let segment = match segment {
        Some(segment) if segment.base <= offset => segment,
        None if remote.evicted_offsets_not_in_manifest().contains(&offset) => {
            return wait_until_evicted_segments_listed(view, remote).await;
        }
        _ if offset < remote.local_start_offset.get()
            && remote.confirm_loss(offset, LossEvidence::MissingOrDamaged)
                == LossStatus::Unconfirmed =>
        {
            return wait_for_manifest(view, remote, || {
                remote.confirm_loss(offset, LossEvidence::MissingOrDamaged) == LossStatus::Confirmed
            })
            .await;
        }
        next => {
            return Err(missing_segment_error(
                offset,
                next.map_or(first, |next| next.base.min(first)),
            ));
        }
    };
    let reader = RemoteSegmentReader::new(view, remote, segment)?;
    let tier = reader.tier;
    let on_miss = match max_bytes - selection.bytes_left() < ENOUGH_BYTES_TO_REPLY_EARLY {
        true => OnMiss::Wait,
        false => OnMiss::Fail,
    };
    let attempt = || {
        let entry = tier.get_or_fetch_range(reader.object, offset, FetchReason::Poll)?;
        let served = select_fetched(
            view,
            tier,
            tier.cached_batches(&entry)?,
            entry.bytes_read_sequentially_before >= SEQUENTIAL_READER_THRESHOLD_BYTES,
            selection,
        );
        let Ok(reached) = served else { return Ok(served.map(drop)) };
        if reached == ReachedHalf::Second || entry.bytes_read_sequentially_before > 0 {
            tier.read_ahead(&entry, |offset| {
                let segment =
                    *remote.manifest.borrow().holding(offset).filter(|_| offset < first)?;
                Some(SegmentObject { segment, ..reader.object })
            });
        }
        if selection.next_offset() == entry.end_offset {
            entry.mark_consumed();
        }
        Ok(Ok(()))
    };
    reader.retry_read_and_confirm_loss(on_miss, attempt).await?;
    if !selection.is_done() {
        tier.platform.spawn().yield_now().await;
    }
    Ok(())
}

/// Adds consecutive batches to the selection.
fn select_fetched<P: Platform>(
    view: &LogView<P>,
    tier: &Tier<P>,
    batches: &FetchedBatches,
    is_sequential_reader: bool,
    selection: &mut PollSelection<BytesOf<P>>,
) -> Result<ReachedHalf, Lost> {
    let FetchedBatches { bytes, locations, damaged_ranges: lost } = batches;
    if let Some(lost) = lost.iter().find(|lost| lost.offsets.contains(&selection.next_offset())) {
        return Err(lost.clone());
    }
    let add = |selection: &mut PollSelection<BytesOf<P>>, range: std::ops::Range<usize>| {
        tier.update_stats(|stats| stats.served_bytes += range.len() as u64);
        // A small part is copied, so that a short reply does not keep a large buffer alive beyond
        // the cache's budget.
        selection.push_copied(
            match range.len() >= bytes.len() / if is_sequential_reader { 8 } else { 2 } {
                true => bytes.slice(range),
                false => Bytes::copy_from_slice(&bytes[range]),
            },
        );
    };
    let first =
        locations.partition_point(|location| location.base_offset <= selection.next_offset()) - 1;
    let mut run =
        locations[first].position_in_buffer as usize..locations[first].position_in_buffer as usize;
    for location in &locations[first..] {
        let at = location.position_in_buffer as usize;
        let len = location.len as usize;
        if location.base_offset > selection.next_offset() || at != run.end {
            break;
        }
        match selection.offer_batch(location.base_offset, location.message_count, len as u64) {
            BatchDecision::Whole => run.end += len,
            BatchDecision::MessageRange(messages) => {
                let batch = &bytes[at..at + len];
                let read = |at, into: &mut [u8]| into.copy_from_slice(&batch[at..][..into.len()]);
                let slice = view.slicer.slice(messages, read);
                add(selection, run);
                selection.push_slice_header(&slice);
                run = at + slice.frames.start..at + slice.frames.end;
            }
            BatchDecision::Skip | BatchDecision::Stop => break,
        }
    }
    let reached = if run.end >= bytes.len() / 2 { ReachedHalf::Second } else { ReachedHalf::First };
    add(selection, run);
    Ok(reached)
}

/// Returns the offset of the first batch at or after `time`, among the published segments that end
/// at or below the offset `limit`.
pub(crate) async fn offset_at_time_in_bucket<P: Platform>(
    view: &LogView<P>,
    remote: &RemoteLog,
    time: u64,
    limit: impl Fn() -> u64,
) -> Result<Option<u64>, PollError> {
    let mut offset = 0;
    loop {
        let may_hold = |s: &&RemoteSegment| s.base >= offset && s.last_timestamp >= time;
        let Some(segment) = remote.evicted_segments(limit()).iter().find(may_hold).copied() else {
            return Ok(None);
        };
        let reader = RemoteSegmentReader::new(view, remote, segment)?;
        let tier = reader.tier;
        let object = reader.object;
        let older = || {
            tier.with_index(object, FetchReason::Poll, |index| {
                let older = index.iter().take_while(|entry| entry.base_timestamp < time).last();
                older.filter(|_| !segment.time_goes_back).map_or(segment.base, |e| e.base_offset)
            })
        };
        offset = reader.retry_until_timeout(OnMiss::Wait, older).await?;
        let (searched, below) = remote.time_search_target_and_resume_offset.get();
        if searched == time {
            offset = offset.max(below);
        }
        while offset < segment.end {
            let attempt = || {
                let entry = tier.get_or_fetch_range(object, offset, FetchReason::Poll)?;
                let FetchedBatches { locations, damaged_ranges: lost, .. } =
                    tier.cached_batches(&entry)?;
                let found = locations.iter().find(|batch| batch.timestamp >= time);
                let found = found.map(|batch| batch.base_offset);
                // Damage just before the match may hide the requested batch.
                let hides = |lost: &&Lost| lost.offsets.end == found.unwrap_or(entry.end_offset);
                entry.mark_consumed();
                Ok(lost.iter().find(hides).cloned().map_or(Ok((found, entry.end_offset)), Err))
            };
            match reader.retry_read_and_confirm_loss(OnMiss::Wait, attempt).await? {
                (Some(found), _) => return Ok(Some(found)),
                (None, end) => offset = end,
            }
            if segment.time_goes_back {
                remote.time_search_target_and_resume_offset.set((time, offset));
            }
        }
    }
}

/// Fails if the bucket has lost the message before `found`, the result of a lookup by time. That
/// message may have been an earlier match: a rebuilt manifest has the timestamps of readable
/// batches only, so the lookup passes an object that is missing or ends in damage.
pub(crate) async fn check_no_loss_precedes<P: Platform>(
    view: &LogView<P>,
    remote: &RemoteLog,
    found: u64,
) -> Result<(), PollError> {
    if found <= view.visible_start.get().max(remote.manifest.borrow().start) {
        return Ok(());
    }
    let entry = || remote.manifest.borrow().holding(found - 1).copied();
    let listed = entry();
    let mut selection = PollSelection::new(found - 1, found, 1, 1);
    while listed.is_none_or(|segment| segment.is_damaged) && !selection.is_done() {
        serve_from_bucket(view, remote, &mut selection, found, 1).await?;
        if entry() != listed {
            return Err(PollError::Fetching);
        }
    }
    Ok(())
}

/// Waits until the bucket's manifest has been read. This is needed if the local copy of the
/// manifest lacks evicted segments.
pub(super) async fn wait_until_evicted_segments_listed<P: Platform>(
    view: &LogView<P>,
    remote: &RemoteLog,
) -> Result<(), PollError> {
    wait_for_manifest(view, remote, || remote.evicted_offsets_not_in_manifest().is_empty()).await
}

async fn wait_for_manifest<P: Platform>(
    view: &LogView<P>,
    remote: &RemoteLog,
    is_read: impl Fn() -> bool,
) -> Result<(), PollError> {
    let reader = RemoteSegmentReader::new(view, remote, RemoteSegment::default())?;
    let attempt = || is_read().then_some(()).ok_or(CacheMiss::RetryLater);
    match reader.retry_until_timeout(OnMiss::Wait, attempt).await {
        Err(PollError::Fetching) if !reader.tier.config.read_timeout.is_zero() => {
            let why = "the local copy of this manifest is outdated, and the bucket's has not been read yet";
            Err(reader.fetch_error(&manifest_key(view.location.incarnation), io::Error::other(why)))
        }
        result => result,
    }
}

/// A poll's access to one remote segment.
struct RemoteSegmentReader<'a, P: Platform> {
    view: &'a LogView<P>,
    remote: &'a RemoteLog,
    tier: &'a Rc<Tier<P>>,
    object: SegmentObject,
}

/// Counts a poll in `waiting_polls` until it is dropped.
struct WaitingPollGuard<'a, P: Platform>(&'a Tier<P>);

impl<P: Platform> Drop for WaitingPollGuard<'_, P> {
    fn drop(&mut self) {
        self.0.update_stats(|stats| stats.waiting_polls -= 1);
    }
}

impl<'a, P: Platform> RemoteSegmentReader<'a, P> {
    fn new(
        view: &'a LogView<P>,
        remote: &'a RemoteLog,
        segment: RemoteSegment,
    ) -> Result<Self, PollError> {
        view.check_status_allows(Operation::Fetch)?;
        let tier = view.shared.tier().expect("a log without a store refuses to fetch");
        let incarnation = view.location.incarnation;
        let partition_id = view.location.partition_id;
        Ok(RemoteSegmentReader {
            view,
            remote,
            tier,
            object: SegmentObject { incarnation, partition_id, segment },
        })
    }

    fn confirm_loss(&self, evidence: LossEvidence) -> LossStatus {
        self.remote.confirm_loss(self.object.segment.base, evidence)
    }

    /// Like [`RemoteSegmentReader::retry_until_timeout`], for an `attempt` that may find damage.
    async fn retry_read_and_confirm_loss<T>(
        &self,
        on_miss: OnMiss,
        mut attempt: impl FnMut() -> Result<Result<T, Lost>, CacheMiss>,
    ) -> Result<T, PollError> {
        let confirmed = || match attempt()? {
            Err(_)
                if self.confirm_loss(LossEvidence::MissingOrDamaged) == LossStatus::Unconfirmed =>
            {
                Err(CacheMiss::RetryLater)
            }
            result => Ok(result),
        };
        self.retry_until_timeout(on_miss, confirmed)
            .await?
            .map_err(|lost| self.report_corruption(&lost))
    }

    /// Repeats `attempt` whenever the data that it needs may have arrived, until the read timeout.
    async fn retry_until_timeout<T>(
        &self,
        on_miss: OnMiss,
        mut attempt: impl FnMut() -> Result<T, CacheMiss>,
    ) -> Result<T, PollError> {
        let mut done = None;
        let mut attempt = || attempt().map(|result| done = Some(result));
        self.retry_until_success(on_miss, &mut attempt).await?;
        Ok(done.expect("an attempt has succeeded"))
    }

    async fn retry_until_success(
        &self,
        on_miss: OnMiss,
        attempt: &mut dyn FnMut() -> Result<(), CacheMiss>,
    ) -> Result<(), PollError> {
        let tier = self.tier;
        let clock = self.tier.platform.clock();
        let timeout = tier.config.read_timeout;
        let mut deadline = pin!(clock.sleep(timeout));
        let mut has_timed_out = false;
        loop {
            let segment = self.object.segment;
            let listed = self.remote.manifest.borrow().holding(segment.base).copied();
            if segment.end > 0 && listed.is_some_and(|now| now != segment) {
                // A new upload has replaced the segment's object. `Fetching` makes the partition
                // repeat the poll, which then reads the new object.
                return Err(PollError::Fetching);
            }
            let arrival = match attempt() {
                Ok(()) => return Ok(()),
                Err(CacheMiss::Fetching(arrival)) => Some(arrival),
                Err(CacheMiss::RetryLater) => None,
                Err(CacheMiss::ObjectMissing)
                    if self.confirm_loss(LossEvidence::MissingOrDamaged)
                        == LossStatus::Unconfirmed =>
                {
                    None
                }
                Err(CacheMiss::ObjectMissing) => return Err(self.missing_object_error()),
                Err(CacheMiss::Failed(error))
                    if error.kind == StoreErrorKind::Conflict
                        && !has_timed_out
                        && self.confirm_loss(LossEvidence::OtherObject)
                            == LossStatus::Unconfirmed =>
                {
                    None
                }
                Err(CacheMiss::Failed(error)) => {
                    return Err(self.unavailable_error(io::Error::other(error)));
                }
            };
            self.view.check_status_allows(Operation::LongRead)?;
            if arrival.is_none() && self.remote.must_polls_wait(segment.base) {
                self.view.check_status_allows(Operation::Maintain)?;
            }
            if has_timed_out && arrival.is_some() {
                return Err(self.unavailable_error(io::ErrorKind::TimedOut.into()));
            }
            if has_timed_out
                || on_miss == OnMiss::Fail
                || timeout.is_zero()
                || tier.stats().waiting_polls >= WAITING_POLLS_MAX
            {
                return Err(PollError::Fetching);
            }
            tier.update_stats(|stats| stats.waiting_polls += 1);
            let _waiting = WaitingPollGuard(tier);
            let changed = async {
                match arrival {
                    Some(arrival) => arrival.await,
                    None => clock.sleep(RETRY_PAUSE).await,
                }
            };
            let changed =
                wait_for_either(changed, self.view.status.wait_until_refused(Operation::LongRead));
            wait_for_either(changed, then(deadline.as_mut(), |()| has_timed_out = true)).await;
        }
    }

    fn unavailable_error(&self, why: io::Error) -> PollError {
        self.fetch_error(&self.object.segment.key(self.object.incarnation, FileKind::Log), why)
    }

    fn fetch_error(&self, key: &str, why: io::Error) -> PollError {
        IoError::new(IoOp::Fetch, format!("{}/{key}", self.tier.store.location()), why).into()
    }

    fn missing_object_error(&self) -> PollError {
        let RemoteSegment { base, end, bytes, .. } = self.object.segment;
        let kind = FormatErrorKind::Truncated { needed: bytes, have: 0 };
        let why = FormatError::new(0, "remote object", kind);
        self.report_corruption(&Lost { offsets: base..end, position: 0, why })
    }

    fn report_corruption(&self, lost: &Lost) -> PollError {
        if lost.why.is_newer_format() {
            return self.unavailable_error(io::Error::new(io::ErrorKind::Unsupported, lost.why));
        }
        self.view.counters.add(|c| &c.corrupt_reads, 1);
        if !self.object.segment.is_damaged {
            self.remote.escalate_damage_state(self.object.segment.base, DamageState::FoundByPoll);
        }
        let segment = self.object.segment.base;
        let resume_offset = Some(lost.offsets.end);
        PollError::Corrupt { segment, position: lost.position, resume_offset, why: lost.why }
    }
}
