//! Opening a partition: what is there, how far it can be trusted, and what is done about it.
//!
//! | step | file |
//! | --- | --- |
//! | the directory is listed, the manifest read | `survey` |
//! | the log's end is walked, what stands behind damage is searched | `walk`, `resync` |
//! | the facts have one row in a table, which says what to do | `table` |
//! | a tail that no crash explains is recorded | `altered`, `torn` |
//! | it is done, and made durable | `act`, `rewrite`, `quarantine`, `create` |
//! | journaled batches are matched with the log's end | `replay`, `bypassed` |
//! | what was found and done is told | `report` |
//!
//! `shorten` truncates or resets a closed log, `unlink` copies a segment that a backup shares, and
//! `intent` records that either was interrupted. `swap` installs a repaired segment, and `rejoin` continues
//! a log after what it has published.
//!
//! Every step is idempotent and leaves a state that the next attempt reads the same way: cuts are
//! synced before the mark moves, and the mark is the last thing that changes. A partition that was
//! closed is opened without a write, except of a manifest that may not be durable.

mod act;
mod altered;
mod bypassed;
mod create;
mod intent;
pub(crate) mod manifest;
pub(crate) mod quarantine;
pub(crate) mod rejoin;
pub(crate) mod replay;
mod report;
mod resync;
mod rewrite;
pub(crate) mod shorten;
mod survey;
pub(crate) mod swap;
mod table;
mod torn;
mod unlink;
mod walk;

pub use report::{OpenDamage, OpenReport};

use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use corelog_format::Mark;
use corelog_format::tier::{Fork, MANIFEST_COPY_FILE, RemoteManifest};
use corelog_io::{Disk, File, IoError, Platform};

use crate::config::{LogConfig, Place};
use crate::consumers::Listed;
use crate::error::OpenError;
use crate::journal::backlog::Entry;
use crate::resources::{FileOf, Shared};
use crate::segment::index::SparseIndex;
use crate::segment::set::Segments;
use manifest::Marker;
use survey::Survey;
use table::{Behind, Facts, Stop};

/// What recovery or creation hands over to a running partition.
pub(crate) struct Opened<P: Platform> {
    pub(crate) segments: Segments,
    pub(crate) index: SparseIndex,
    /// The active segment's file; `None` only with a fault.
    pub(crate) file: Option<Rc<FileOf<P>>>,
    pub(crate) start: u64,
    pub(crate) end: Mark,
    /// Bytes of the active file from the block boundary up to its end.
    pub(crate) last_block: Vec<u8>,
    pub(crate) marker: Marker,
    /// What there is of consumers' offsets.
    pub(crate) listed: Listed,
    /// Offsets that a repair has recorded as lost.
    pub(crate) gaps: Vec<Range<u64>>,
    pub(crate) forks: Vec<Fork>,
    /// Batches below this offset may be another server's, and their times may go back.
    pub(crate) adopted_end: u64,
    /// The local copy of the remote manifest.
    pub(crate) remote: Option<Box<RemoteManifest>>,
    /// Why the partition takes no appends.
    pub(crate) fault: Option<IoError>,
    /// Where the durable part ends if that is before `end`. Only with a fault.
    pub(crate) unsynced_from: Option<Mark>,
}

impl<P: Platform> Opened<P> {
    /// Closes the active segment's file, before the log is changed or recovered again.
    pub(crate) async fn close_file(&mut self) -> Result<(), IoError> {
        match self.file.take().and_then(Rc::into_inner) {
            Some(file) => file.close().await,
            None => Ok(()),
        }
    }
}

/// `journaled` is what the journal holds of this partition.
pub(crate) async fn open<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    journaled: &[Entry],
) -> Result<(Opened<P>, OpenReport), OpenError> {
    let disk = shared.platform().disk();
    let mut survey = Survey::take(disk, place).await?;
    if shared.has_replicas() {
        return settle(shared, place, config, survey, journaled).await;
    }
    Box::pin(rejoin::before_walk(shared, place, &mut survey)).await?;
    let (mut opened, mut report) = settle(shared, place, config, survey, journaled).await?;
    if !Box::pin(rejoin::after_walk(shared, place, config, &mut opened)).await? {
        return Ok((opened, report));
    }
    opened.close_file().await?;
    let offset = opened.end.next_offset;
    let (opened, again) =
        settle(shared, place, config, Survey::take(disk, place).await?, journaled).await?;
    report
        .damage
        .extend((opened.end.next_offset > offset).then_some(OpenDamage::MissingSegment { offset }));
    Ok((opened, OpenReport { read_only: again.read_only, ..report }))
}

/// Recovers the log, and completes a change that was interrupted.
async fn settle<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    mut survey: Survey,
    journaled: &[Entry],
) -> Result<(Opened<P>, OpenReport), OpenError> {
    let disk = shared.platform().disk();
    let recover = |survey| recover(shared, place, config, survey, journaled);
    let Some(intent) = survey.intent else { return recover(survey).await };
    // What was read may not be durable, and files are about to be removed because of it.
    if let Some(marker) = &mut survey.marker {
        disk.sync_dir(&place.dir).await?;
        marker.store(shared, marker.mark()).await?;
    }
    let (mut opened, report) = recover(survey).await?;
    if opened.fault.is_some() {
        return Ok((opened, report));
    }
    opened.close_file().await?;
    shorten::recall_removal(disk, place, opened.end.next_offset).await?;
    shorten::settle(shared, place, config, opened.end, intent).await?;
    let (opened, again) = recover(Survey::take(disk, place).await?).await?;
    let damage = [report.damage, again.damage].concat();
    Ok((opened, OpenReport { damage, read_only: again.read_only, ..report }))
}

async fn recover<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    mut survey: Survey,
    journaled: &[Entry],
) -> Result<(Opened<P>, OpenReport), OpenError> {
    let disk = shared.platform().disk();
    let mut report = OpenReport { ignored: survey.ignored.clone(), ..OpenReport::default() };
    if survey.is_new {
        let place_of_stop = survey.against(false);
        let nothing = Facts { stop: Stop::Missing, place: place_of_stop, behind: Behind::Nothing };
        let row = table::decide(nothing);
        (report.row, report.why, report.created) = (row.name, row.why, true);
        if survey.remote.take_if(|copy| copy.is_none() || shared.has_replicas()).is_some() {
            quarantine::remove_if_there(disk, &place.dir.join(MANIFEST_COPY_FILE)).await?;
        }
        let created = create::create(shared, place, config, survey.listed).await?;
        let (remote, forks) = (survey.remote.flatten().map(Box::new), survey.forks);
        return Ok((Opened { remote, forks, ..created }, report));
    }
    let mut unstored = None;
    if let Some(marker) = survey.marker.as_mut().filter(|marker| marker.is_first()) {
        // Whoever stored it may have been killed before it was durable, and without it a power cut
        // would make the log look like another server's. A mark that lags is always allowed: where
        // this fails, the next one makes up for it.
        let mark = marker.mark();
        if marker.adopted_end() > 0 {
            // Nor was its name, perhaps. (Of a partition that is created it is, before its content is.)
            disk.sync_dir(&place.dir).await?;
        }
        unstored = marker.store(shared, mark).await.err().filter(|error| !error.is_full());
    }
    // Only the reference server's directories have segments and no manifest.
    let is_tiered =
        survey.remote.is_some() || (shared.tier().is_some() && !survey.listed.reference);
    if survey.manifest_damaged || (survey.marker.is_none() && is_tiered) {
        report.damage.push(OpenDamage::Manifest);
    }
    if survey.remote == Some(None) {
        report.damage.push(OpenDamage::RemoteManifestCopy);
    }
    if survey.quarantine {
        quarantine::settle(disk, place).await?;
    }
    report.adopted = survey.marker.is_none();
    report.left = remove_leftovers(shared, place, &mut survey).await?;
    let walked =
        bypassed::walk_and_restore(shared, place, config, &survey, journaled, &mut report).await?;
    // Only batches prove that the creation was completed. Without them it fails again.
    if let Some(error) = unstored.filter(|_| walked.end.next_offset == 0 && journaled.is_empty()) {
        return Err(error.into());
    }
    // Before the mark moves: the next opening will not know of the damage.
    let passed = replay::passed_over(place, journaled, &walked, &report)?;
    quarantine::keep_batches(shared, place, &passed, &mut report).await?;
    act::act(shared, place, config, survey, walked, report).await
}

/// Finishes an interrupted trim or eviction, and returns the files that remain.
async fn remove_leftovers<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    survey: &mut Survey,
) -> Result<Vec<PathBuf>, OpenError> {
    // A failed or interrupted write can leave a start that is readable but not durable. A power cut
    // would then bring back the old start without its files. A trim of evicted segments leaves none.
    let copied_start = survey.remote.iter().flatten().next().map_or(0, |copy| copy.start);
    if let Some(marker) = &mut survey.marker
        && marker.first_offset() > 0
        && (!survey.leftovers.is_empty()
            || (shared.tier().is_some() && marker.log_start() > copied_start))
    {
        match marker.store(shared, marker.mark()).await {
            Err(error) if error.is_full() => return Ok(survey.leftovers.clone()),
            stored => stored?,
        }
    }
    quarantine::remove_leftovers(shared.platform().disk(), place, &survey.leftovers).await
}
