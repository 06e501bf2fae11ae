//! Carries out what the table says, in an order that a crash may end anywhere.
//!
//! What was accepted is made durable; what a cut would lose is kept aside, durably; then the files
//! change, and are synced; the mark moves last. Where there is no space to keep aside what a cut
//! would lose, or for a new segment, nothing is cut: the partition opens for reading.

use std::rc::Rc;

use corelog_format::Mark;
use corelog_io::{BLOCK, Clock, Disk, File, IoError, Open, Platform, align_down};

use super::Opened;
use super::manifest::Marker;
use super::resync::Later;
use super::survey::Survey;
use super::table::Verdict;
use super::walk::Walked;
use super::{OpenReport, altered, create, quarantine, rewrite, unlink};
use crate::config::{LogConfig, Place};
use crate::error::OpenError;
use crate::resources::{FileOf, Shared};
use crate::segment::index::SparseIndex;
use crate::segment::set::{Segment, Segments, log_path};

/// A batch found after damage is taken for a payload if its timestamp leads both the clock and the
/// log before it by more than this: one day.
const CLOCK_STEP_MAX_US: u64 = 86_400_000_000;

/// Where the log goes on.
struct End<F> {
    mark: Mark,
    index: SparseIndex,
    file: Option<Rc<F>>,
    /// How long that is.
    len: u64,
    /// Segments that stay, ascending, with or without the one of `mark`.
    segments: Vec<u64>,
    /// The mark may move here before the segment is there: nothing stands in its place.
    is_free: bool,
    /// The segment's name is durable: the mark may move without a sync of the directory.
    is_named: bool,
}

pub(super) async fn act<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    survey: Survey,
    mut walked: Walked<FileOf<P>>,
    mut report: OpenReport,
) -> Result<(Opened<P>, OpenReport), OpenError> {
    let copied = async {
        // First, because the rewrite changes the file's length, which is evidence.
        let altered = Box::pin(altered::record(shared, place, config, &survey, &walked)).await?;
        report.altered = altered.or(report.altered.take());
        own_last_segment(shared, place, config, &mut walked).await
    };
    let no_copy = match copied.await {
        Err(OpenError::Io(error)) if error.is_full() => Some(error),
        owned => owned.map(|()| None)?,
    };
    let rewritten = rewrite::in_doubt(shared, place, &survey, &walked, &mut report).await;
    // A copy-on-write file system needs space even to rewrite. Without it the log is read-only, and
    // durable only up to the mark.
    let (len, unsynced_from) = match (&rewritten, walked.row.verdict) {
        (Ok(len), _) => (*len, None),
        (Err(_), Verdict::NewSegment) => (walked.len, None),
        // Polls of a synced topic would end at the mark and hide acknowledged batches.
        (Err(_), _) => (walked.len, survey.mark().filter(|_| !config.enforce_fsync)),
    };
    let mut end = End {
        mark: walked.end,
        index: walked.index.clone(),
        file: walked.file.clone(),
        len,
        segments: walked.kept.clone(),
        is_free: false,
        is_named: survey.is_named(walked.end.segment),
    };
    let done = match (rewritten, walked.row.verdict) {
        (Err(error), _) if unsynced_from.is_none() => return Err(error),
        (Err(error), _) => Err(error),
        _ if let Some(error) = no_copy => Err(error.into()),
        (_, Verdict::NewSegment) => {
            behind(shared, place, config, &mut walked, &mut end, &mut report).await
        }
        _ => here(shared, place, config, &survey, &mut walked, &mut end, &mut report).await,
    };
    drop(walked);
    let fault = match done {
        Ok(()) => None,
        Err(OpenError::Io(error)) if error.is_full() => Some(error),
        Err(error) => return Err(error),
    };
    let opened = finish(shared, place, config, survey, end, fault, &mut report).await?;
    report.unsynced = unsynced_from.is_some();
    Ok((Opened { unsynced_from, ..opened }, report))
}

/// Replaces the segment in which the log continues by a copy, if a backup shares it.
async fn own_last_segment<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    walked: &mut Walked<FileOf<P>>,
) -> Result<(), OpenError> {
    if let Some(file) = walked.file.as_ref().filter(|_| walked.row.verdict != Verdict::NewSegment)
        && file.is_linked().await?
    {
        unlink::replace_by_copy(shared, place, walked.end.segment, file, walked.len).await?;
        let how = Open { write: true, dsync: config.enforce_fsync, lock: true, ..Open::default() };
        let copy = shared.open(&log_path(&place.dir, walked.end.segment), how).await?;
        walked.file = Some(Rc::new(copy));
    }
    Ok(())
}

/// The log goes on where the walk stopped: everything behind is cut or taken away.
async fn here<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    survey: &Survey,
    walked: &mut Walked<FileOf<P>>,
    end: &mut End<FileOf<P>>,
    report: &mut OpenReport,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    if let (Some(file), Verdict::Cut) = (&end.file, walked.row.verdict) {
        quarantine::rescue_tail(shared, place, end.mark, file, walked.rest, report).await?;
    }
    for later in &walked.behind {
        quarantine::move_away(disk, place, later, report).await?;
    }
    // Without the manifest the name alone says where the log goes on, if no file stands before it.
    let may_go = match survey.mark() {
        Some(mark) => end.mark.segment > mark.segment,
        None => survey.manifest_damaged && end.segments.len() > 1,
    };
    if may_go && end.mark.position == 0 {
        // The sync of its name may have failed: only a new name is covered by a new sync.
        drop(walked.file.take());
        if let Some(file) = end.file.take().and_then(Rc::into_inner) {
            file.close().await?;
            disk.remove(&log_path(&place.dir, end.mark.segment)).await?;
        }
    }
    if end.file.is_none() {
        let file = create::segment(disk, place, end.mark.segment, config).await?;
        (end.file, end.len) = (Some(Rc::new(file)), 0);
    }
    Ok(())
}

/// The log goes on behind every offset that may be taken; nothing but blank files goes away.
async fn behind<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    walked: &mut Walked<FileOf<P>>,
    end: &mut End<FileOf<P>>,
    report: &mut OpenReport,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    let at = walked.known.and(walked.found).next_offset;
    // What stays behind the damage is older than what will be appended. What nobody could look at may be
    // as young as the clock, and a lookup by time that passed it over would miss it without a word. A
    // time above the clock's ceiling is none of ours: a payload that looks like a batch must not hold up
    // the stamps. Up to the ceiling it may be: the clock may have gone back since.
    let clock = shared.platform().clock();
    let now_us = clock.now_us();
    let plausible = walked.known.last_timestamp.max(now_us).saturating_add(CLOCK_STEP_MAX_US);
    let found = Some(walked.found.last_timestamp).filter(|found| *found <= plausible);
    let youngest = match shared.has_replicas() {
        // Its next batch may have been stamped long ago.
        true => found.unwrap_or(0),
        false => found.unwrap_or(0).max(now_us).min(clock.ceiling_us()),
    };
    let last_timestamp = walked.known.last_timestamp.max(youngest);
    end.mark = Mark { segment: at, position: 0, next_offset: at, last_timestamp };
    (end.index, end.file, end.len) = (SparseIndex::default(), None, 0);
    let later = walked.behind.iter();
    let stays = |later: &&Later| !later.is_blank() && later.segment != at;
    end.segments.extend(later.filter(stays).map(|later| later.segment));
    // A file of that name that holds no batch: kept aside, never written over.
    end.segments.retain(|segment| *segment != at);
    for later in walked.behind.iter().filter(|later| !stays(later)) {
        quarantine::move_away(disk, place, later, report).await?;
    }
    if let Some(last) =
        walked.behind.iter().rfind(stays).filter(|last| last.reached().next_offset == at)
    {
        release_preallocation(shared, place, last).await?;
    }
    let walked_file = walked.file.take().and_then(Rc::into_inner);
    if let (Some(file), true) = (walked_file, walked.end.segment == at) {
        // Its lock goes with the handle.
        file.close().await?;
        let later = Later { segment: at, searched: walked.rest };
        quarantine::move_away(disk, place, &later, report).await?;
    }
    (end.is_free, end.is_named) = (true, false);
    end.file = Some(Rc::new(create::segment(disk, place, at, config).await?));
    Ok(())
}

/// Seals a file that was active, if only preallocated zeros follow its last batch. In a sealed segment they
/// would count as damage.
async fn release_preallocation<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    later: &Later,
) -> Result<(), IoError> {
    let end = later.searched.sound_end;
    if end != later.searched.used || later.searched.unreadable.is_some() {
        return Ok(());
    }
    let how = Open { write: true, lock: true, ..Open::default() };
    let file = shared.open(&log_path(&place.dir, later.segment), how).await?;
    let len = file.len().await?;
    if len > end && len == align_down(len) && !file.is_linked().await? {
        file.set_len(end).await?;
        file.sync().await?;
    }
    file.close().await
}

/// Makes everything durable that has changed, then moves the mark. After a fault only what is
/// there is served.
async fn finish<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    survey: Survey,
    end: End<FileOf<P>>,
    mut fault: Option<IoError>,
    report: &mut OpenReport,
) -> Result<Opened<P>, OpenError> {
    let disk = shared.platform().disk();
    let End { mark, index, file, len, mut segments, is_free, is_named } = end;
    if segments.last() != Some(&mark.segment) {
        // Where its file could not be created: nothing in it is read or written.
        segments.push(mark.segment);
    }
    report.read_only = fault.is_some();
    if let Some(file) = file.as_ref().filter(|_| fault.is_none() && len != mark.position) {
        altered::truncate(&**file, config, (mark.position, len), report.cut_bytes > 0).await?;
    }
    let last_block = last_block(file.as_deref(), mark.position).await?;
    // Without a manifest the first file says where the log begins; with one, a file that is missing
    // in front is missed.
    let start = survey.start().unwrap_or(segments[0]);
    let remote = survey.remote.flatten().map(Box::new);
    let marker = match survey.marker {
        Some(mut marker) => {
            // Without its file as well (which needs space, and the mark none): polls name this end,
            // and whoever has gone there must not find new messages below.
            let moves = (fault.is_none() || is_free) && marker.mark() != mark;
            if moves && !is_named {
                disk.sync_dir(&place.dir).await?;
            }
            // A skip whose write failed or was interrupted can be readable without being durable.
            let may_skip = if moves { is_free } else { mark.position == 0 && segments.len() > 1 };
            if may_skip && fault.is_none() {
                // Failing the open would lose the report: the next one may start after the damage.
                fault = marker.store_skip(shared, mark).await.err();
                report.read_only = fault.is_some();
            } else if moves {
                // The mark lags until the next sync tries again.
                let _ = marker.store(shared, mark).await;
            }
            marker
        }
        None => {
            // Of what is there nothing says that it is ours.
            let (incarnation, adopted_end) = (place.incarnation, mark.next_offset);
            let mut marker = Marker::new(&place.dir, incarnation, start, adopted_end, mark)
                .starting_at(remote.as_ref().map_or(start, |remote| remote.start));
            if fault.is_none() {
                disk.sync_dir(&place.dir).await?;
                marker.store(shared, mark).await?;
                if survey.manifest_damaged {
                    // The other slot, too: what was lost must not come back.
                    marker.store(shared, mark).await?;
                }
                disk.sync_dir(&place.dir).await?;
            }
            marker
        }
    };
    let segments = Segments::new(segments.into_iter().map(Segment::new).collect());
    let adopted_end = marker.adopted_end();
    Ok(Opened {
        segments,
        index,
        file,
        start: marker.log_start(),
        end: mark,
        unsynced_from: None,
        last_block,
        marker,
        listed: survey.listed,
        gaps: survey.gaps,
        forks: survey.forks,
        adopted_end,
        remote,
        fault,
    })
}

/// The bytes of the block that holds `end`, up to `end`.
async fn last_block<F: File>(file: Option<&F>, end: u64) -> Result<Vec<u8>, OpenError> {
    let kept = (end - align_down(end)) as usize;
    let Some(file) = file.filter(|_| kept > 0) else { return Ok(Vec::new()) };
    let bytes = file.read_at(align_down(end), BLOCK).await?;
    // The walk has just read them: a file that is shorter now is changed by someone else.
    assert!(bytes.as_ref().len() >= kept, "the log's last block was read a moment ago");
    Ok(bytes.as_ref()[..kept].to_vec())
}
