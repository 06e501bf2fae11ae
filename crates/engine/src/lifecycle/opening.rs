//! Opening partitions: the owner shard makes or recovers the directory; one that belongs to another
//! incarnation is moved out of the way first.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fs;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use corelog_io::IoError;
use corelog_shard::{
    Call, ControlError, FailureReason, Follow, PartitionFailure, PartitionId, Shards, Unavailable,
};
use corelog_storage::{ACCEPT_LOSS, MANIFEST_FILE, OpenError, OpenReport, Place, Policy};

use crate::catalog::{Ended, Entry, Model, now_us};
use crate::data_dir::{Contents, DataDir, create_dirs};
use crate::groups::GroupId;
use crate::lifecycle::decision::Marker;
use crate::lifecycle::progress::Meter;
use crate::lifecycle::tier::bucket_check::{BucketCheck, STORE_TIMEOUT, Unread};
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::trash::Trash;
use crate::limits::BUSY_WAIT;
use crate::observe::Events;

/// Openings on their way at a time, all shards together; each shard limits its own further.
const IN_FLIGHT_MAX: usize = 512;
/// A process that was killed holds its segments' locks until the kernel has ended its last writes,
/// which may be after its death. So long that is waited for, and so often looked.
pub(super) const LOCKED_PATIENCE: Duration = Duration::from_secs(10);
pub(super) const LOCKED_WAIT: Duration = Duration::from_millis(5);

/// Opens partitions and sees to what an opening needs from outside of its shard. For threads that
/// may block.
pub(crate) struct Opener {
    dir: DataDir,
    shards: Shards,
    pub(crate) rules: Rules,
    pub(crate) bucket: BucketCheck,
    /// No partition was opened before this time.
    pub(crate) started_us: u64,
    events: Events,
    known: Mutex<Known>,
}

/// Engine-wide settings that apply to every partition.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rules {
    /// See [`EngineBuilder::strict_directories`](crate::EngineBuilder::strict_directories).
    pub(crate) strict: bool,
    /// See [`EngineBuilder::open_lazily`](crate::EngineBuilder::open_lazily).
    pub(crate) lazy: bool,
    /// See [`EngineBuilder::state_machine`](crate::EngineBuilder::state_machine).
    pub(crate) state_machine: bool,
    /// See [`EngineBuilder::accept_journal_loss`](crate::EngineBuilder::accept_journal_loss).
    pub(crate) accept_journal_loss: bool,
    /// The engine has an object store.
    pub(crate) tiered: bool,
    /// The part of each partition's policy that does not depend on its topic.
    pub(crate) policy: Policy,
}

#[derive(Default)]
struct Known {
    /// Incarnations of all partitions that there are.
    live: HashSet<u64>,
    /// Those whose directory may not have been created yet.
    uncreated: BTreeSet<u64>,
    /// Those that were created on first use since the catalog last recorded it.
    made: Vec<u64>,
    /// Groups that have stored offsets and are newer than the catalog.
    groups: BTreeSet<GroupId>,
    /// When the store last failed to respond. The next partitions do not wait for it again.
    store_timed_out: Option<Instant>,
}

/// How the opening of one partition went.
pub(crate) type Opened = (PartitionId, Result<OpenReport, ControlError>);

impl Opener {
    pub(crate) fn new(
        dir: DataDir,
        shards: Shards,
        rules: Rules,
        tier: Option<&Tier>,
        events: Events,
    ) -> Opener {
        let (bucket, started_us) = (BucketCheck::new(dir.clone(), tier), now_us());
        Opener { dir, shards, rules, bucket, started_us, events, known: Mutex::default() }
    }

    /// Opens `entries` side by side, and tells how each went, in the order given. A partition that
    /// cannot be opened never stops the others. Where `meter` is stopped the rest is left out. `landed`
    /// hears of each as soon as it is known.
    pub(crate) fn open_all(
        &self,
        model: &Model,
        trash: &Trash,
        entries: Vec<Entry>,
        meter: &Meter,
        landed: impl Fn(&Opened),
    ) -> Vec<Opened> {
        meter.expect(entries.len());
        let mut results = Vec::with_capacity(entries.len());
        self.expect(model, &entries);
        let mut land = |entry: &Entry, call| {
            let opened = self.land(model, trash, entry, call, meter);
            landed(&opened);
            results.push(opened);
        };
        let mut flying: VecDeque<(Entry, Call<OpenReport, ControlError>)> = VecDeque::new();
        for entry in entries {
            if flying.len() == IN_FLIGHT_MAX
                && let Some((entry, call)) = flying.pop_front()
            {
                land(&entry, call);
            }
            if meter.is_stopped() {
                break;
            }
            let call = self.begin(model, &entry);
            flying.push_back((entry, call));
        }
        for (entry, call) in flying {
            land(&entry, call);
        }
        results
    }

    /// These partitions exist, whether or not they are opened now.
    pub(crate) fn expect(&self, model: &Model, entries: &[Entry]) {
        let incarnations = entries.iter().map(|entry| entry.incarnation);
        let is_uncreated = |life: &u64| !model.was_created(*life) && !model.is_unmade(*life);
        self.known().live.extend(incarnations.clone());
        self.known().uncreated.extend(incarnations.filter(is_uncreated));
    }

    fn begin(&self, model: &Model, entry: &Entry) -> Call<OpenReport, ControlError> {
        let dir = self.dir.partition(entry.id);
        // Storage creates only the directories below the root.
        let was_created = model.was_created(entry.incarnation);
        let mut must_exist = self.rules.strict && was_created;
        let is_lost = must_exist && self.is_lost(entry);
        if !self.rules.strict && self.rules.tiered && was_created && self.is_lost(entry) {
            // In an empty root, storage continues after what the bucket holds.
            must_exist = create_dirs(&dir).is_ok();
        } else if is_lost {
            self.events.partition_unavailable(&dir);
        }
        let place = Place {
            root: if must_exist { dir.clone() } else { self.dir.root().to_owned() },
            dir,
            partition_id: entry.id.partition,
            incarnation: entry.incarnation,
        };
        let mut config = entry.config.clone();
        config.enforce_fsync &= !self.rules.state_machine;
        loop {
            let call = self.shards.open_as(entry.id, place.clone(), config.clone(), is_lost);
            match call.refusal() {
                Some(ControlError::Unavailable(Unavailable::Busy)) => thread::sleep(BUSY_WAIT),
                _ => return call,
            }
        }
    }

    /// True if the partition's directory holds no log and the operator has not accepted that.
    fn is_lost(&self, entry: &Entry) -> bool {
        let dir = self.dir.partition(entry.id);
        // Checked first, so that a normal start reads no manifest twice.
        !fs::metadata(dir.join(MANIFEST_FILE)).is_ok_and(|manifest| manifest.len() > 0)
            && matches!(self.dir.contents(entry.id), Ok(Contents::Nothing))
            && !self.is_accepted(&Marker::of_loss(&dir), entry.incarnation)
    }

    /// True if `marker` names the loss as it is now. This run may have another store than the one that
    /// the operator checked, or none.
    fn is_accepted(&self, marker: &Marker, incarnation: u64) -> bool {
        let is_silent = self.known().store_timed_out.is_some_and(|at| at.elapsed() < STORE_TIMEOUT);
        if is_silent || marker.evidence().is_none() {
            return marker.is_unconditional();
        }
        let found = self.bucket.lost_directory(incarnation, Instant::now() + STORE_TIMEOUT);
        self.known().store_timed_out = (found == Err(Unread::Silent)).then(Instant::now);
        found.is_ok_and(|(_, evidence)| marker.covers(&evidence))
    }

    fn land(
        &self,
        model: &Model,
        trash: &Trash,
        entry: &Entry,
        call: Call<OpenReport, ControlError>,
        meter: &Meter,
    ) -> Opened {
        let (id, begin) = (entry.id, || self.begin(model, entry));
        let mut result = wait(call, begin);
        let patience = Instant::now() + LOCKED_PATIENCE;
        while matches!(open_error(&result), Some(OpenError::Locked { .. }))
            && Instant::now() < patience
            && !meter.is_stopped()
        {
            thread::sleep(LOCKED_WAIT);
            result = wait(begin(), begin);
        }
        if let Some(error @ OpenError::Locked { .. }) = open_error(&result) {
            self.events.partition_not_opened(self.shards.owner(id), id, error);
        }
        let was_created = model.was_created(entry.incarnation);
        if let Some(incarnation) = other_incarnation(&result)
            && self.is_over(entry, incarnation)
            && !(self.rules.strict && was_created)
        {
            let found = Ended { id, incarnation };
            let cleared = match model.is_deleted(found) {
                true => trash.discard(model, found).map(|()| {
                    self.events.deletion_resumed(&self.dir.partition(id));
                    trash.remove(vec![found]);
                }),
                false => trash.keep(found).map(|path| self.events.directory_set_aside(id, &path)),
            };
            result =
                cleared.map_err(|error| unopened(id, error)).and_then(|()| wait(begin(), begin));
        }
        if let Ok(report) = &mut result {
            let dir = self.dir.partition(id);
            let marker = Marker::of_loss(&dir);
            let is_unknown = model.creations_unknown() && !model.is_unmade(entry.incarnation);
            if report.created && (was_created || is_unknown) {
                // A replica that will refill a directory leaves a marker without evidence.
                match self.rules.state_machine && marker.is_unconditional() {
                    true => self.events.partition_refilling(&dir),
                    false => self.events.partition_lost(&dir),
                }
            }
            report.ignored.retain(|name| name != ACCEPT_LOSS || marker.remove().is_err());
            report.ignored.iter().for_each(|name| self.events.file_ignored(&dir.join(name)));
            // On a read-only file system, a new partition is served without a directory.
            if !report.created || report.replay_errno != Some(libc::EROFS) {
                self.known().uncreated.remove(&entry.incarnation);
                self.known()
                    .made
                    .extend(Some(entry.incarnation).filter(|life| model.is_unmade(*life)));
            }
            // A crash may have kept it from hearing of the last change.
            self.tell(model, id, &self.with_newer_groups(entry, report));
        }
        meter.count();
        (id, result)
    }

    /// The entry's groups plus those that an older copy of the catalog cannot know. Their offsets
    /// would otherwise be deleted.
    fn with_newer_groups(&self, entry: &Entry, report: &OpenReport) -> Follow {
        let (mut follow, PartitionId { stream, topic, .. }) = (entry.follow.clone(), entry.id);
        let is_newer = |group: &u32| (entry.follow.next_group..u32::MAX).contains(group);
        let newer: Vec<u32> = report.stored_groups.iter().copied().filter(is_newer).collect();
        if self.rules.strict && !newer.is_empty() {
            self.known().groups.extend(newer.iter().map(|id| GroupId::new(stream, topic, *id)));
            follow.groups = follow.groups.iter().copied().chain(newer).collect();
        }
        follow
    }

    /// The lowest incarnation that may have no directory yet, and the groups found since the last call.
    pub(crate) fn findings(&self) -> (Option<u64>, BTreeSet<GroupId>) {
        let mut known = self.known();
        (known.uncreated.first().copied(), std::mem::take(&mut known.groups))
    }

    /// The incarnations that got their directories on first use since the last call.
    pub(crate) fn made(&self) -> Vec<u64> {
        std::mem::take(&mut self.known().made)
    }

    /// Tells a partition of its topic. One that is not served is told when it is opened.
    pub(crate) fn tell(&self, model: &Model, id: PartitionId, follow: &Follow) {
        if let Some(options) = model.options(id.stream, id.topic) {
            let mut policy = options.policy(self.rules.policy);
            policy.durable_offsets &= !self.rules.state_machine;
            until_accepted(|| self.shards.set_policy(id, policy));
        }
        until_accepted(|| self.shards.follow(id, follow.clone()));
    }

    /// True where nothing of incarnation `found` is wanted any more: it is an earlier one than that
    /// of `entry`, and no other partition's. A later one says that the catalog is an old copy, and
    /// another's that files changed places: then nobody but a person can tell what belongs where.
    fn is_over(&self, entry: &Entry, found: u64) -> bool {
        found < entry.incarnation && !self.known().live.contains(&found)
    }

    /// These lives are over.
    pub(crate) fn forget(&self, incarnations: impl IntoIterator<Item = u64>) {
        let mut known = self.known();
        for incarnation in incarnations {
            known.live.remove(&incarnation);
            known.uncreated.remove(&incarnation);
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repeats a notification while the shard's mailbox is full.
pub(crate) fn until_accepted(send: impl Fn() -> Result<(), Unavailable>) {
    while let Err(Unavailable::Busy) = send() {
        thread::sleep(BUSY_WAIT);
    }
}

/// The incarnation that was found in place of the expected one.
pub(crate) fn other_incarnation(result: &Result<OpenReport, ControlError>) -> Option<u64> {
    match open_error(result)? {
        OpenError::OtherIncarnation { found, .. } => Some(*found),
        _ => None,
    }
}

/// True if the disk refused the opening.
pub(super) fn is_io_error(result: &Result<OpenReport, ControlError>) -> bool {
    matches!(open_error(result), Some(OpenError::Io(_)))
}

/// True if the opening failed for lack of space.
pub(super) fn lacks_space(result: &Result<OpenReport, ControlError>) -> bool {
    matches!(open_error(result), Some(OpenError::Io(error)) if error.is_full())
}

/// Waits for `call`; one that a full mailbox refused on its way is made again.
pub(crate) fn wait<T>(
    mut call: Call<T, ControlError>,
    again: impl Fn() -> Call<T, ControlError>,
) -> Result<T, ControlError> {
    loop {
        match call.wait() {
            Err(ControlError::Unavailable(Unavailable::Busy)) => {
                thread::sleep(BUSY_WAIT);
                call = again();
            }
            other => return other,
        }
    }
}

/// Makes a call and waits for it, as often as it is answered `Busy`.
pub(crate) fn call<T>(make: impl Fn() -> Call<T, ControlError>) -> Result<T, ControlError> {
    wait(make(), make)
}

/// Why storage could not open the partition, where that is the reason.
fn open_error(result: &Result<OpenReport, ControlError>) -> Option<&OpenError> {
    match result {
        Err(ControlError::Unavailable(Unavailable::PartitionFailed(failure))) => {
            match &failure.reason {
                FailureReason::Open(error) => Some(error),
                _ => None,
            }
        }
        _ => None,
    }
}

pub(crate) fn unopened(partition: PartitionId, error: IoError) -> ControlError {
    let reason = FailureReason::Open(Arc::new(OpenError::Io(error)));
    Unavailable::PartitionFailed(PartitionFailure { partition, reason }).into()
}
