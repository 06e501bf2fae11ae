//! What follows a change of the catalog: partitions are closed, opened, and what is left of them
//! goes. For threads that may block. Which steps there are is `catalog/protocol.rs`'s.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use corelog_io::{IoError, IoOp};
use corelog_shard::{Call, ControlError, PartitionId, Shards, Unavailable};
use corelog_storage::OpenReport;

use crate::catalog::{ChangeError, Desk, Ended, Entry, Jobs, Model, Plan, Step, after, opening};
use crate::data_dir::{Contents, DataDir, list};
use crate::lifecycle::deferred::{Deferrals, Sweep};
use crate::lifecycle::journals::Journals;
use crate::lifecycle::opening::{
    Opened, Opener, Rules, is_io_error, lacks_space, other_incarnation, unopened, until_accepted,
};
use crate::lifecycle::progress::Meter;
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::trash::Trash;
use crate::limits::BUSY_WAIT;
use crate::observe::Events;

/// Closings on their way at a time.
const IN_FLIGHT_MAX: usize = 512;
/// A partition that is being opened or reopened is closed behind that; so long it is waited for.
const CLOSE_PATIENCE: Duration = Duration::from_secs(60);

/// What becomes of a directory whose manifest says nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unreadable {
    /// It was this partition's until now. Left there it would be taken for the log of the next life.
    Goes,
    /// It may be anybody's.
    Stays,
}

/// What startup found.
pub(crate) struct Startup {
    pub(crate) opened: Vec<Opened>,
    /// Partitions that are opened later.
    pub(crate) deferred: usize,
    /// Directories that the catalog does not list: they stay as they are, and their ids are reserved.
    pub(crate) unlisted: Vec<PathBuf>,
}

/// Makes partitions follow the catalog.
pub(crate) struct Works {
    dir: DataDir,
    shards: Shards,
    opener: Opener,
    trash: Trash,
    journals: Journals,
    deferrals: Deferrals,
    rules: Rules,
    events: Events,
    /// See [`Catalog::progress`](crate::streams::Catalog::progress).
    progress: AtomicU64,
}

impl Works {
    pub(crate) fn new(
        dir: DataDir,
        shards: Shards,
        rules: Rules,
        tier: Option<&Tier>,
        jobs: Jobs,
        journals: Journals,
        events: Events,
    ) -> Works {
        let opener = Opener::new(dir.clone(), shards.clone(), rules, tier, events.clone());
        Works {
            trash: Trash::new(dir.clone(), jobs, events.clone()),
            deferrals: Deferrals::new(shards.clone()),
            journals,
            dir,
            shards,
            opener,
            rules,
            events,
            progress: AtomicU64::new(0),
        }
    }

    pub(crate) fn progress(&self) -> u64 {
        self.progress.load(Ordering::Relaxed)
    }

    fn advance(&self) {
        self.progress.fetch_add(1, Ordering::Relaxed);
    }

    /// Completes recorded deletions, and opens or defers every partition of the catalog.
    pub(crate) fn open_catalog(&self, desk: &Desk, meter: &Meter) -> Startup {
        let model = desk.model();
        let (mut entries, mut discarded) = (Vec::new(), Vec::new());
        for step in opening(&model) {
            match step {
                // Already moved: what is in its place now was put there afterwards.
                Step::MoveAway(ended) if self.trash.path(ended).exists() => {
                    self.events.deletion_resumed(&self.trash.path(ended));
                    discarded.push(ended);
                }
                Step::MoveAway(ended) => {
                    // The next startup retries a failure.
                    let Ok(moved) = self.move_away(&model, ended, Unreadable::Stays) else {
                        continue;
                    };
                    if moved {
                        self.events.deletion_resumed(&self.dir.partition(ended.id));
                    }
                    discarded.push(ended);
                }
                Step::Open(entry) => entries.push(entry),
                Step::Close(_) => {}
            }
        }
        let mut strangers = self.unlisted(&model);
        let mut paths: Vec<_> = strangers.iter().map(|(id, _)| self.dir.partition(*id)).collect();
        let deferred = self.defer(&model, &mut entries, self.rules.lazy);
        let opened = self.opener.open_all(&model, &self.trash, entries, meter, |_| {});
        let deleted: BTreeSet<_> = model.deleted().map(|ended| self.trash.path(ended)).collect();
        let in_trash = list(&self.dir.trash()).unwrap_or_default().into_iter();
        paths.extend(in_trash.map(|entry| entry.path()).filter(|path| !deleted.contains(path)));
        paths.iter().for_each(|path| self.events.directory_unlisted(path, model.applied.is_some()));
        drop(model);
        self.trash.remove(discarded);
        strangers.retain(|(_, contents)| self.rules.strict || *contents != Contents::Foreign);
        strangers.extend(other_incarnations(&opened));
        desk.reserve(&strangers);
        self.record_openings(desk);
        if !meter.is_stopped() && !self.deferrals.has_replays() {
            self.journals.tend(desk, false);
        }
        Startup { opened, deferred, unlisted: paths }
    }

    /// Takes out of `entries` the partitions that are opened later, which is all of them if `is_lazy`.
    /// Returns their number.
    fn defer(&self, model: &Model, entries: &mut Vec<Entry>, is_lazy: bool) -> usize {
        self.opener.expect(model, entries);
        let mut deferred = Vec::new();
        entries.retain(|&Entry { id, incarnation, .. }| {
            let has_replay = self.journals.replaying.contains(&id);
            let is_unused = self.journals.defers_directories()
                && model.is_unmade(incarnation)
                && !has_replay
                && matches!(self.dir.partition(id).try_exists(), Ok(false));
            let sweep = match (is_unused, is_lazy) {
                (true, _) => Sweep::Never,
                (false, true) if has_replay => Sweep::First,
                (false, true) => Sweep::Later,
                (false, false) => return true,
            };
            deferred.push((id, sweep));
            false
        });
        self.deferrals.defer(&deferred);
        deferred.len()
    }

    /// Starts the thread that opens deferred partitions and replaces the journals, if there is such work.
    pub(crate) fn tend_in_background(self: &Arc<Self>, jobs: Jobs) -> std::io::Result<()> {
        if !self.rules.lazy && !self.journals.is_enabled() && self.journals.is_done() {
            return Ok(());
        }
        self.journals.ring_on_need(self.deferrals.bell());
        let works = Arc::clone(self);
        self.deferrals.start(jobs, move |desk| works.tend(desk, false))
    }

    /// Opens the deferred partitions that are due. Returns when to call again, if nothing rings before.
    pub(crate) fn tend(&self, desk: &Desk, is_closing: bool) -> Option<Duration> {
        let (due, model) = (self.deferrals.due(is_closing), desk.model());
        let entries = due.iter().filter_map(|(id, _)| model.entry(*id)).collect();
        let admit = |(id, _): &Opened| self.deferrals.admit(*id);
        let opened = self.opener.open_all(&model, &self.trash, entries, &Meter::default(), admit);
        drop(model);
        // Without space or descriptors for its directory, the next request tries again.
        let unmade: BTreeSet<_> =
            opened.iter().filter(|o| is_io_error(&o.1)).map(|o| o.0).collect();
        let again = due.into_iter().filter(|(id, at)| *at == Sweep::Never && unmade.contains(id));
        self.deferrals.defer(&again.collect::<Vec<_>>());
        desk.reserve(&other_incarnations(&opened).collect::<Vec<_>>());
        let record_after = self.deferrals.record_after(!opened.is_empty());
        if is_closing || record_after == Some(Duration::ZERO) {
            self.record_openings(desk);
        }
        let can_replace = !self.deferrals.has_replays();
        let pause = can_replace.then(|| self.journals.tend(desk, is_closing)).flatten();
        let sweep = self.deferrals.is_sweeping().then_some(Duration::ZERO);
        [sweep, pause, record_after].into_iter().flatten().min()
    }

    /// Ends that thread, after the catalog was closed.
    pub(crate) fn stop_tending(&self) {
        self.deferrals.stop();
    }

    pub(crate) fn opener(&self) -> &Opener {
        &self.opener
    }

    pub(crate) fn journals(&self) -> &Journals {
        &self.journals
    }

    /// Directories that hold data and have no row. One that cannot be read counts as damaged.
    fn unlisted(&self, model: &Model) -> Vec<(PartitionId, Contents)> {
        let (found, errors) = self.dir.partitions();
        errors.iter().for_each(|error| self.events.directory_unreadable(error));
        let orphans = found.into_iter().filter(|id| !model.has(*id));
        let orphans = orphans.map(|id| (id, self.dir.contents(id).unwrap_or(Contents::Damaged)));
        orphans.filter(|(id, contents)| model.is_data(*id, *contents)).collect()
    }

    /// Stores in the catalog what opening partitions has shown. A failure is logged by the catalog,
    /// and the next startup finds the same again.
    pub(crate) fn record_openings(&self, desk: &Desk) {
        let (uncreated, groups) = self.opener.findings();
        let plan = desk.model().after_openings(uncreated, &groups).with_made(self.opener.made());
        if !plan.is_empty() && desk.change(|_| Ok(((), plan))).is_ok() {
            groups.iter().for_each(|group| self.events.group_recovered(*group));
        }
    }

    pub(crate) fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// The deletions that were completed since the last call.
    pub(crate) fn removed(&self) -> Vec<Ended> {
        self.trash.removed()
    }

    /// Carries out every step of the committed `plan`, even if some fail. Returns the first failure.
    pub(crate) fn carry_out(&self, model: &Model, plan: &Plan) -> Result<(), ChangeError> {
        let (mut closes, mut begun, mut discarded) = (Vec::new(), Vec::new(), Vec::new());
        let mut failed = None;
        self.opener.forget(plan.ended.iter().map(|ended| ended.incarnation));
        for step in after(plan) {
            match step {
                Step::Close(id) => closes.push(id),
                Step::MoveAway(ended) => {
                    self.close_all(std::mem::take(&mut closes));
                    self.advance();
                    self.deferrals.forget(ended.id);
                    self.journals.forget(ended);
                    if !model.has(ended.id) {
                        until_accepted(|| self.shards.retire(ended.id));
                    }
                    match self.move_away(model, ended, Unreadable::Goes) {
                        Ok(_) if model.has(ended.id) => discarded.push(ended),
                        Ok(_) => {
                            self.trash.unlink_emptied(ended.id);
                            discarded.push(ended);
                        }
                        Err(error) => {
                            let (partition, why) = (ended.id, unopened(ended.id, error));
                            failed.get_or_insert(ChangeError::Partition { partition, why });
                        }
                    }
                }
                Step::Open(entry) => begun.push(entry),
            }
        }
        self.defer(model, &mut begun, false);
        let mut results = self.open_all(model, begun);
        if !discarded.is_empty() && results.iter().any(|(_, opened)| lacks_space(opened)) {
            // A purge on a full disk needs the space of the old logs for the new ones.
            self.trash.free_now(&discarded);
            let refused = results.extract_if(.., |(_, opened)| lacks_space(opened));
            let again = refused.filter_map(|(id, _)| model.entry(id)).collect();
            results.extend(self.open_all(model, again));
        }
        self.trash.remove(discarded);
        for (partition, opened) in results {
            if let Err(why) = opened {
                failed.get_or_insert(ChangeError::Partition { partition, why });
            }
        }
        for (partition, follow) in &plan.follows {
            self.opener.tell(model, *partition, follow);
        }
        failed.map_or(Ok(()), Err)
    }

    /// Opens `entries`, and returns the result of each.
    pub(crate) fn open_all(&self, model: &Model, entries: Vec<Entry>) -> Vec<Opened> {
        self.opener.open_all(model, &self.trash, entries, &Meter::default(), |(_, result)| {
            // A failed partition is retried without end, which is no progress.
            if result.is_ok() {
                self.advance();
            }
        })
    }

    /// The error for an `unsynced` report. Without an error code, the cause is a full disk.
    pub(crate) fn not_durable(&self, id: PartitionId, report: &OpenReport) -> ControlError {
        let source = std::io::Error::from_raw_os_error(report.replay_errno.unwrap_or(libc::ENOSPC));
        unopened(id, IoError::new(IoOp::Write, self.dir.partition(id), source))
    }

    /// Ends the emptying of the trash.
    pub(crate) fn close(&self) {
        self.trash.close();
    }

    /// Takes partitions out of service. How a closing went does not matter: their data goes.
    fn close_all(&self, ids: Vec<PartitionId>) {
        for run in ids.chunks(IN_FLIGHT_MAX) {
            let calls: Vec<_> = run.iter().map(|id| (*id, self.shards.close(*id))).collect();
            for (id, call) in calls {
                self.close_one(id, call);
                self.advance();
            }
        }
    }

    fn close_one(&self, id: PartitionId, mut call: Call<(), ControlError>) {
        let patience = Instant::now() + CLOSE_PATIENCE;
        while let Err(error) = call.wait() {
            let again = match error {
                ControlError::Unavailable(Unavailable::Busy) => true,
                ControlError::InUse(_) => Instant::now() < patience,
                _ => false,
            };
            if !again {
                break;
            }
            thread::sleep(BUSY_WAIT);
            call = self.shards.close(id);
        }
    }

    /// False if the directory is not that of `ended`, and stays.
    fn move_away(
        &self,
        model: &Model,
        ended: Ended,
        unreadable: Unreadable,
    ) -> Result<bool, IoError> {
        // The id may have a younger life already, or files that somebody else put there.
        let goes = match self.dir.contents(ended.id) {
            Ok(Contents::Incarnation(found)) => found == ended.incarnation,
            Err(error) if unreadable == Unreadable::Stays => return Err(error),
            _ => unreadable == Unreadable::Goes,
        };
        if goes { self.trash.discard(model, ended).map(|()| true) } else { Ok(false) }
    }
}

/// The directories that did not open because they belong to another incarnation.
fn other_incarnations(opened: &[Opened]) -> impl Iterator<Item = (PartitionId, Contents)> {
    let found =
        |(id, result): &Opened| Some((*id, Contents::Incarnation(other_incarnation(result)?)));
    opened.iter().filter_map(found)
}
