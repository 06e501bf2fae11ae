//! Keeps the batches that bypassed the journal when damage above the mark precedes them.
//!
//! A batch is journaled only if each predecessor is in the journal or durable in a segment. A gap between
//! records therefore proves a sync that the mark may not show yet.

use std::ops::Range;
use std::rc::Rc;

use corelog_format::Mark;
use corelog_io::{File, Platform};

use super::resync::{Later, Searched};
use super::survey::Survey;
use super::table::Verdict;
use super::walk::{self, Above, Walked};
use super::{OpenReport, quarantine, rewrite};
use crate::config::{LogConfig, Place};
use crate::error::OpenError;
use crate::journal::backlog::Entry;
use crate::resources::{FileOf, Shared};

/// The first offsets from `next` on that bypassed the journal and are proven synced.
fn first_gap(journaled: &[Entry], mut next: u64) -> Option<Range<u64>> {
    for entry in journaled.iter().take_while(|entry| !entry.may_be_torn && !entry.may_follow_loss) {
        if entry.base_offset > next {
            return Some(next..entry.base_offset);
        }
        next = next.max(entry.end_offset());
    }
    None
}

/// The sound batches that end the log, if they begin in the same gap as the damage at `stop`. Leaving the
/// damage in place then neither hides a journaled batch nor keeps a torn write.
pub(super) fn sound_tail(
    journaled: &[Entry],
    stop: Mark,
    rest: Searched,
    behind: &[Later],
) -> Option<Vec<Above>> {
    let gap = first_gap(journaled, stop.next_offset).filter(|gap| gap.start == stop.next_offset)?;
    let (mut tail, mut end) = (Vec::new(), None);
    for file in [Later { segment: stop.segment, searched: rest }].iter().chain(behind) {
        let Searched { last_run, sound_end, used, .. } = file.searched;
        let run = last_run.filter(|_| used <= sound_end);
        let continues =
            end == Some(file.segment) && (file.is_blank() || run == Some((0, file.segment)));
        if !continues {
            tail.clear();
        }
        if let Some((position, next_offset)) = run {
            let range = position..sound_end;
            tail.push(Above { segment: file.segment, next_offset, range, len: sound_end });
        }
        end = Some(file.reached().next_offset);
    }
    gap.contains(&tail.first()?.next_offset).then_some(tail)
}

/// Walks the log. Damaged batches before a gap are restored from the journal, because their truncation
/// would remove the gap's batches too. Each restored run costs another walk. Runs are a second apart, so few
/// are above the mark.
pub(super) async fn walk_and_restore<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    survey: &Survey,
    journaled: &[Entry],
    report: &mut OpenReport,
) -> Result<Walked<FileOf<P>>, OpenError> {
    let (disk, mut last_stop) = (shared.platform().disk(), None);
    loop {
        report.recovered_batches = 0;
        let walked = walk::walk(disk, place, config, survey, journaled, report).await?;
        let stop = Some(walked.end.next_offset);
        if walked.row.verdict != Verdict::Cut || std::mem::replace(&mut last_stop, stop) >= stop {
            return Ok(walked);
        }
        if !Box::pin(restore(shared, place, journaled, &walked, report)).await? {
            return Ok(walked);
        }
        // The next walk needs its lock.
        if let Some(file) = walked.file.and_then(Rc::into_inner) {
            file.close().await?;
        }
    }
}

/// True if it has written the journal's copies where the walk stopped. The old bytes go to quarantine.
async fn restore<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    journaled: &[Entry],
    walked: &Walked<FileOf<P>>,
    report: &mut OpenReport,
) -> Result<bool, OpenError> {
    let stop = walked.end;
    let gap =
        first_gap(journaled, stop.next_offset).filter(|it| it.start < walked.found.next_offset);
    let (Some(gap), Some(file)) = (gap, &walked.file) else { return Ok(false) };
    let limit = walked.behind.first().map_or(gap.start, |later| later.segment.min(gap.start));
    let (mut copies, mut next, mut end) = (Vec::new(), stop.next_offset, stop.position);
    for entry in journaled.iter().skip_while(|entry| entry.base_offset < stop.next_offset) {
        if entry.base_offset != next || entry.end_offset() > limit || entry.bytes.is_empty() {
            break;
        }
        copies.push(&entry.bytes[..]);
        (next, end) = (entry.end_offset(), end + entry.bytes.len() as u64);
    }
    if copies.is_empty() || end > walked.len || file.is_linked().await? {
        return Ok(false);
    }
    let old = Some((&**file, stop.position..end));
    report.altered = Some(quarantine::keep_altered(shared, place, stop.next_offset, old).await?);
    rewrite::at_stop(shared, place, walked, &copies).await?;
    Ok(true)
}
