//! The builder that configures and opens an engine.

mod journal;
mod sync_options;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_runtime::{
    DirectIo, Pinning, Polling, PoolPages, Runtime, RuntimeOptions, ShardThreads, StartError,
    SyncMethod,
};
use corelog_shard::{ControlError, PartitionId, ShardThread, Shards};
use corelog_storage::{OnGap, OpenReport};

use self::journal::JournalMode;
use crate::api::engine::Engine;
use crate::api::engine_control::EngineControl;
use crate::api::shard_context::ShardContext;
use crate::api::shard_main::{self, ShardSettings};
use crate::catalog::{CatalogHandle, fail_if_catalog_lost, now_us};
use crate::data_dir::DataDir;
use crate::data_dir::clock_record;
use crate::data_dir::lock::{DirAccess, DirLock};
use crate::jobs::run::{RunError, is_missing_glommio};
use crate::jobs::user_tasks::JobQueue;
use crate::lifecycle::backup::reject_incomplete_backup;
use crate::lifecycle::error::OpenError;
use crate::lifecycle::journals::Journals;
use crate::lifecycle::partition_opener::{PartitionOpenResult, PartitionOpenSettings};
use crate::lifecycle::progress::{OpenProgress, ProgressListener, StartupProgressTracker};
use crate::lifecycle::reconcile::{PartitionReconciler, StartupResult};
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::tier::worker::{TierWorker, catalog_conflict};
use crate::lifecycle::tier::{deletion_restrictions, restore};
use crate::limits::{FOREVER, InvalidLimit, Limits};
use crate::machine::Resources;
use crate::observe::{EventLogger, PanicStats, ScaledDefaultLimits, ticks, was_shut_down_cleanly};

/// The default threshold for logging a file operation as slow. A healthy device never takes this
/// long, even for a queued 16 MiB write.
const DEFAULT_SLOW_IO_THRESHOLD: Duration = Duration::from_millis(500);
/// The maximum shard count. A higher value is assumed to be a mistake.
const SHARDS_MAX: usize = 1024;

/// Configures and opens an engine. Create one with [`Engine::builder`].
#[derive(Debug, Clone)]
#[must_use = "`open` opens the engine"]
pub struct EngineBuilder {
    path: PathBuf,
    runtime: Option<Runtime>,
    shards: Option<usize>,
    cpus: Option<Vec<usize>>,
    pinning: Pinning,
    polling: Polling,
    sync_method: Option<SyncMethod>,
    sync_interval: Option<Duration>,
    huge_pages: bool,
    prefault: bool,
    direct_io: DirectIo,
    limits: Limits,
    slow_io_threshold: Duration,
    progress_listener: Option<ProgressListener>,
    resources: Option<Resources>,
    use_larger_cache: bool,
    is_replica: bool,
    journal_mode: JournalMode,
    journal_bytes: Option<usize>,
    unjournaled_partitions_max: Option<usize>,
    tier: Option<Tier>,
    is_tier_paused: bool,
    reopens_automatically: bool,
    runs_one_offline_command: bool,
    partition_open_settings: PartitionOpenSettings,
}

/// The recovery results and effective settings of an engine, from [`Engine::opened`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct OpenSummary {
    /// The number of partitions that are served.
    pub partitions: usize,
    /// The number of served partitions that are not opened yet: see [`EngineBuilder::open_lazily`]
    /// and [`EngineBuilder::journal`]. Their recovery results are logged as events.
    pub deferred: usize,
    /// The partitions that were not closed cleanly, were missing and had to be created, or failed
    /// to open, sorted by id. Damage in one partition does not affect the others.
    pub not_clean: Vec<(PartitionId, Result<OpenReport, ControlError>)>,
    /// Directories that hold data the catalog does not list. They are neither served nor deleted:
    /// see [`rebuild_catalog`](crate::internal::rebuild_catalog).
    pub unlisted: Vec<PathBuf>,
    /// The limits in force, after scaling to the machine.
    pub limits: Limits,
    /// True if I/O goes through the page cache: either the file system lacks O_DIRECT and
    /// [`DirectIo::Preferred`] allows that, or the file system buffers direct writes. Memory use
    /// and speed then depend on the kernel.
    pub without_direct_io: bool,
    /// The runtime of the shards.
    pub runtime: Runtime,
    /// For each shard, by index: its CPU (`None` if not pinned) and the page type of its buffer pool.
    pub shards: Vec<(Option<usize>, PoolPages)>,
}

impl OpenSummary {
    fn log_engine_opened(&self, events: &EventLogger, shards: usize, took: Duration) {
        let not_clean = self.not_clean.len();
        let direct_io = !self.without_direct_io;
        events.log_engine_opened(shards, self.partitions, not_clean, self.runtime, direct_io, took);
        if let Some(notice) = self.runtime.fallback_notice() {
            events.log_fallback_from_io_uring(notice);
        }
    }
}

impl EngineBuilder {
    pub(crate) fn new(path: &Path) -> EngineBuilder {
        EngineBuilder {
            path: path.to_owned(),
            runtime: None,
            shards: None,
            cpus: None,
            pinning: Pinning::default(),
            polling: Polling { spin: Duration::ZERO, hybrid: true },
            sync_method: None,
            sync_interval: Some(Self::DEFAULT_SYNC_INTERVAL),
            huge_pages: true,
            prefault: false,
            direct_io: DirectIo::default(),
            limits: Limits::default(),
            slow_io_threshold: DEFAULT_SLOW_IO_THRESHOLD,
            progress_listener: None,
            resources: None,
            use_larger_cache: false,
            is_replica: false,
            journal_mode: JournalMode::OnDemand,
            journal_bytes: None,
            unjournaled_partitions_max: None,
            tier: None,
            is_tier_paused: false,
            reopens_automatically: true,
            runs_one_offline_command: false,
            partition_open_settings: PartitionOpenSettings::default(),
        }
    }

    /// Selects the runtime of the shards. It may change between runs. Default:
    /// [`Runtime::best_available`]. Shard code that uses glommio needs [`Runtime::Glommio`].
    pub fn runtime(mut self, runtime: Runtime) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// Sets the number of shards (threads). It may change between runs. Shards that outnumber the
    /// CPUs share them. Default: one per usable CPU, limited by [`Resources::shards`].
    pub fn shards(mut self, shards: usize) -> Self {
        self.shards = Some(shards);
        self
    }

    /// Runs the shards on these CPUs, even outside the calling thread's affinity. CPUs that are offline
    /// or outside the process's cpuset are left out with the warning `cpus_unavailable`, and opening
    /// fails if none is left. Default: the calling thread's affinity.
    pub fn cpus(mut self, cpus: impl IntoIterator<Item = usize>) -> Self {
        self.cpus = Some(cpus.into_iter().collect());
        self
    }

    /// Whether each shard is pinned to a CPU of its own. Default: [`Pinning::Auto`].
    pub fn pinning(mut self, pinning: Pinning) -> Self {
        self.pinning = pinning;
        self
    }

    /// Sets [`pinning`](Self::pinning) to [`Pinning::Always`] or [`Pinning::Never`].
    pub fn pin(self, pin: bool) -> Self {
        self.pinning(if pin { Pinning::Always } else { Pinning::Never })
    }

    /// How long an idle shard always polls for work before it sleeps. Default zero.
    ///
    /// Use it with pinned shards on dedicated cores, where it saves the 20 to 50 us of a wake-up. With 100
    /// to 200 us, a shard that waits for small synced writes uses its whole core. Leave one CPU for the
    /// kernel to complete I/O on. It has no effect with [`Pinning::Never`], on a single CPU, with more
    /// shards than CPUs, or if a cgroup's quota leaves less than two CPUs per shard and less than all CPUs.
    pub fn spin(mut self, spin: Duration) -> Self {
        self.polling.spin = spin.min(FOREVER);
        self
    }

    /// Enables hybrid polling: threads poll briefly for an event that they expect, instead of
    /// sleeping. Default true.
    ///
    /// While a thread blocks on a shard's only append, flush, poll or offset store, the shard polls
    /// for up to 400 us. The thread polls too if responses take less than 30 us on average, as
    /// those from memory do. Both stop when responses are slower or other threads need the CPUs,
    /// and an idle engine never polls. On the ring runtime, a shard also polls for a lone I/O
    /// operation, by the same rules.
    ///
    /// It is disabled in the same cases as [`spin`](Self::spin), such as with [`Pinning::Never`] or
    /// on a single CPU.
    pub fn anticipate(mut self, anticipate: bool) -> Self {
        self.polling.hybrid = anticipate;
        self
    }

    /// Makes the buffer pools resident at startup, as they always are on glommio. Otherwise the first heavy load
    /// waits for the page faults, which can take 100 ms in a virtual machine.
    pub fn prefault(mut self, prefault: bool) -> Self {
        self.prefault = prefault;
        self
    }

    /// Allocates buffers on 2 MiB pages if the kernel allows it. This speeds up large reads and
    /// writes, and slows startup slightly. Default true.
    pub fn huge_pages(mut self, huge_pages: bool) -> Self {
        self.huge_pages = huge_pages;
        self
    }

    /// Sets the behaviour on a file system without O_DIRECT. By default, the engine uses the
    /// page cache there.
    pub fn direct_io(mut self, direct_io: DirectIo) -> Self {
        self.direct_io = direct_io;
        self
    }

    /// Sets the limits on memory, open files and requests in flight.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// The engine's share of the machine, to which the default shard count and limits are scaled.
    /// Default: [`Resources::detect`].
    pub fn resources(mut self, resources: Resources) -> Self {
        self.resources = Some(resources);
        self
    }

    /// Grows each shard's cache to 96 MiB and its buffer pool to 128 MiB, if the pools then take at
    /// most a sixteenth of the memory and the buffer limits are at their defaults. For a process that
    /// has the machine to itself. Default false.
    pub fn grow_cache(mut self, grow: bool) -> Self {
        self.use_larger_cache = grow;
        self
    }

    /// Whether the engine [reopens](crate::Client::reopen_partition) a partition after an I/O error or a
    /// panic, with pauses of 1 to 16 seconds until that succeeds. Default true.
    pub fn reopen_automatically(mut self, reopen: bool) -> Self {
        self.reopens_automatically = reopen;
        self
    }

    /// Opens every partition as a [replica](crate::replication): it accepts only stamped batches, and
    /// hides messages until they are made visible. The files do not record this. Default false.
    pub fn replica(mut self, replica: bool) -> Self {
        self.is_replica = replica;
        self
    }

    /// Opens every partition as a [replica](Self::replica) for an embedder that keeps a durable log of its
    /// own, such as Raft's. Default false.
    ///
    /// The embedder never truncates a batch that it has ever made visible, in any run. Such batches may
    /// then use the [journal](Self::journal) and [tiering](Self::tier). A topic's durability options are
    /// left to the embedder: only the `Ack` of a call counts.
    pub fn state_machine(mut self, state_machine: bool) -> Self {
        self.partition_open_settings.is_replicated_state_machine = state_machine;
        self
    }

    /// Makes [`EngineBuilder::open`] return before the partitions are opened. Each is opened, and
    /// recovered if necessary, on first use or by a background sweep; its requests wait for that.
    /// [`Engine::opened`] then lists no recovery results; they are logged as events instead.
    /// Default false.
    pub fn open_lazily(mut self, lazily: bool) -> Self {
        self.partition_open_settings.open_lazily = lazily;
        self
    }

    /// Uploads sealed segments to an object store, evicts them from the disk and reads them back:
    /// see [`tier`](crate::tier). Opening does not wait for the store. A replica can use it only as
    /// a [state machine](Self::state_machine). Without a tier, polls of messages that were evicted
    /// earlier fail.
    pub fn tier(mut self, tier: Tier) -> Self {
        self.tier = Some(tier);
        self
    }

    /// Declares that the catalog will not be changed, as for an offline backup. A tiered directory
    /// can then be opened without an object store. If a store is given, it is only read.
    #[doc(hidden)]
    pub fn pause_tier(mut self) -> Self {
        self.is_tier_paused = true;
        self.one_off()
    }

    /// Declares that the engine is opened only to run one maintenance command, such as a backup. It
    /// then applies no retention and deletes nothing from the object store.
    #[doc(hidden)]
    pub fn one_off(mut self) -> Self {
        self.runs_one_offline_command = true;
        self
    }

    /// Sets how polls behave at offsets that cannot be served. Default: [`OnGap::SkipRepaired`].
    pub fn on_gap(mut self, on_gap: OnGap) -> Self {
        self.partition_open_settings.base_partition_policy.on_gap = on_gap;
        self
    }

    /// Lets retention delete messages that consumers have not read. Default false: retention stops
    /// at the lowest stored consumer offset.
    pub fn retention_ignores_consumers(mut self, ignore: bool) -> Self {
        self.partition_open_settings.base_partition_policy.ignore_consumers = ignore;
        self
    }

    /// Sets the duration at which a file operation is logged as slow (`io_slow`). At ten times that, it
    /// is logged as hung (`io_hangs`): see `docs/operations.md`. At least 1 ms. Default 500 ms.
    pub fn slow_io(mut self, slow_io: Duration) -> Self {
        self.slow_io_threshold = slow_io.clamp(Duration::from_millis(1), FOREVER);
        self
    }

    /// Calls `listener` about twice a second while partitions are opened. This can take a while
    /// after a crash, because each partition is read from its durable mark on, up to 64 MiB.
    ///
    /// If the listener returns `Break` or panics, [`EngineBuilder::open`] opens no more partitions,
    /// closes the open ones and fails with `Cancelled`. Completed recoveries are kept. The listener
    /// runs on its own thread, which `open` joins before it returns.
    pub fn on_progress(
        mut self,
        listener: impl Fn(OpenProgress) -> ControlFlow<()> + Send + Sync + 'static,
    ) -> Self {
        self.progress_listener = Some(ProgressListener::new(listener));
        self
    }

    /// Opens the engine and recovers its partitions. The data directory is created if it is
    /// missing. This blocks for a time that grows with the number of segments, not with their size.
    ///
    /// # Errors
    /// `Lock` if another engine has the directory open, `Start` if io_uring or O_DIRECT is required
    /// but unavailable, and `Limit` for an invalid limit. [`OpenError`] lists the others. A damaged
    /// partition does not fail this call, so check [`Engine::opened`].
    pub fn open(mut self) -> Result<Engine, OpenError> {
        if ShardThread::is_current() {
            return Err(OpenError::OnShard);
        }
        let began = Instant::now();
        // `state_machine` overrides `is_replica`. From here on, `is_replica` is true only for a
        // plain replica, which may truncate any batch. A state machine never truncates a batch that
        // it has made visible.
        self.is_replica &= !self.partition_open_settings.is_replicated_state_machine;
        self.limits.validate()?;
        let resources = self.resources.unwrap_or_else(Resources::detect);
        let usable_cpus = self.usable_cpus()?;
        let cpus = usable_cpus.len();
        let count = self.shard_count(&resources, cpus)?;
        let is_reduced = self.shards.is_none() && count < cpus;
        if self.pinning == Pinning::Never || !resources.allows_busy_polling(count, cpus) {
            self.polling = Polling::default();
        }
        let journal = self.journal_settings(&resources, count)?;
        let settings = self.shard_settings(&resources, count)?;
        let dir = DataDir::create(&self.path).map_err(OpenError::Directory)?;
        reject_incomplete_backup(&dir)?;
        restore::reject_incomplete_restore_or_take_over(&dir)?;
        let access =
            if settings.is_replica { DirAccess::Write } else { DirAccess::WriteIfPossible };
        let lock = DirLock::acquire_with_access(&dir, access)?;

        let events = EventLogger::new(dir.root(), self.slow_io_threshold);
        events.log_if_cpus_are_unavailable(self.cpus.as_deref().unwrap_or_default(), &usable_cpus);
        let scaled_limits = resources.fit(self.limits.clone(), count);
        if is_reduced || scaled_limits != self.limits {
            events.log_defaults_scaled_down(&ScaledDefaultLimits {
                memory_bytes: resources.memory_bytes,
                descriptors: resources.open_files,
                shards: count,
                active_files: scaled_limits.active_files,
                open_files: scaled_limits.open_files,
                write_bytes: scaled_limits.write_bytes,
                cache_bytes: scaled_limits.cache_bytes,
            });
        }
        self.limits = if self.use_larger_cache {
            resources.limits_with_enlarged_cache(scaled_limits, count)
        } else {
            scaled_limits
        };
        let floor_us = clock_record::reserve_timestamp_floor_us(&dir.clock_path(), now_us())?;
        events.log_if_stored_clock_is_ahead(&dir.clock_path(), floor_us.saturating_sub(now_us()));
        let (shards, endpoints) = Shards::timed(count, &self.limits.shard_limits(), ticks);
        let job_queues: Arc<[JobQueue<ShardContext>]> =
            (0..count).map(|_| JobQueue::default()).collect();
        let panics = Arc::new(PanicStats::default());
        let coordinator = settings.retention_coordinator.clone();
        let ownership = Arc::clone(&settings.bucket_ownership);
        let faults = Arc::clone(&settings.faults);
        let main =
            shard_main::main(endpoints, Arc::clone(&job_queues), &self.limits, settings, &panics);
        let options = self.runtime_options(&dir, floor_us, &shards, &job_queues, &panics, &events);
        let chosen_runtime = options.runtime;
        let threads_max = resources.threads_for_shards();
        if let Some(io_threads) = options.reduced_io_threads_per_shard(threads_max) {
            events.log_threads_limited(resources.threads, io_threads);
        }
        let runtime = ShardThreads::start_within(options, threads_max, main)?;
        let facts = runtime.facts().clone();
        // From here on, an early return drops this guard, which shuts the shards down.
        let guard = StopShardsOnDrop { shards: &shards, shard_threads: Some(runtime) };
        fail_if_catalog_lost(&dir)?;
        catalog_conflict::remove_stale_discard_approval(&dir).map_err(OpenError::Directory)?;
        let catalog =
            CatalogHandle::open(&dir.catalog_path(), self.limits.group_limits(), &events)?;
        catalog_conflict::remove_discard_approval_if_catalog_changed(
            &dir,
            catalog.model().bucket_owner_claim(),
        )
        .map_err(OpenError::Directory)?;
        let is_tier_configured = self.tier.is_some() || self.is_tier_paused;
        deletion_restrictions::set_from_local_records(
            &dir,
            &catalog,
            is_tier_configured,
            &ownership.restrictions,
        );
        let journals = Journals::recover(
            dir.clone(),
            shards.clone(),
            events.clone(),
            journal,
            self.partition_open_settings.accept_journal_loss,
            &catalog.model(),
        )?;
        // A replica cannot truncate its logs until the journals of the previous run are replayed.
        // Replaying requires open partitions, so disable lazy opening while a replay is
        // outstanding.
        self.partition_open_settings.open_lazily &=
            !self.is_replica || journals.is_setup_complete();
        let runtime = guard.disarm();

        let progress_tracker = Arc::new(StartupProgressTracker::default());
        let jobs = catalog.jobs();
        let journal_dir = dir.journal_dir();
        let reconciler = PartitionReconciler::new(
            dir,
            shards.clone(),
            self.partition_open_settings,
            self.tier.as_ref(),
            jobs.clone(),
            journals,
            events.clone(),
        );
        let reconciler = Arc::new(reconciler);
        let StartupResult {
            open_results: opened,
            deferred_partition_count: deferred,
            dirs_missing_from_catalog: unlisted,
        } = progress_tracker.run_with_reports(self.progress_listener.as_ref(), || {
            let reconciler = Arc::clone(&reconciler);
            let progress_tracker = Arc::clone(&progress_tracker);
            catalog.run_startup_job_and_wait(move |writer| {
                reconciler.open_at_startup(writer, &progress_tracker)
            })
        });
        let opened = OpenSummary {
            unlisted,
            limits: self.limits.clone(),
            without_direct_io: !facts.direct,
            runtime: chosen_runtime,
            shards: facts.shards.iter().map(|shard| (shard.placement.cpu(), shard.pages)).collect(),
            ..summarize_partition_opens(opened, deferred)
        };
        let tier = self.tier.take();
        let dir = reconciler.dir().clone();
        let (tiering, tiering_error) = match TierWorker::start(
            tier.clone(),
            self.is_tier_paused,
            dir,
            ownership,
            &catalog,
            events.clone(),
        ) {
            Ok(tiering) => (tiering, None),
            Err(error) => (None, Some(error)),
        };
        let control = EngineControl {
            tiering,
            tier,
            shards,
            job_queues: Arc::clone(&job_queues),
            catalog,
            reconciler: Arc::clone(&reconciler),
            panics,
            faults,
            retention_coordinator: coordinator,
            backup_lock: Arc::default(),
            changes_in_flight: Arc::default(),
            joinable_creations: Default::default(),
            is_state_machine: self.partition_open_settings.is_replicated_state_machine,
            scrub_status: None.into(),
            direct_io: facts.direct,
            runtime: chosen_runtime,
            events,
        };
        opened.log_engine_opened(&control.events, count, began.elapsed());
        let client_limits = self.limits.client_limits().scaled(count);
        let mut engine = Engine::new(Arc::new(control), runtime, lock, client_limits, opened);
        // An error below drops `engine`, which closes everything that was opened.
        if progress_tracker.is_cancelled() {
            return Err(OpenError::Cancelled);
        }
        if self.is_replica && !reconciler.journals().is_setup_complete() {
            return Err(OpenError::JournalNotReplayed { path: journal_dir });
        }
        tiering_error
            .map_or_else(|| reconciler.start_background_work(jobs), Err)
            .map_err(StartError::Thread)?;
        if self.reopens_automatically && !self.runs_one_offline_command {
            engine.start_reopener().map_err(StartError::Thread)?;
        }
        Ok(engine)
    }

    fn shard_settings(
        &self,
        resources: &Resources,
        shards: usize,
    ) -> Result<ShardSettings, InvalidLimit> {
        if self.tier.is_some() && self.is_replica {
            let allowed = "either `tier` or `replica`".to_owned();
            return Err(InvalidLimit { option: "replica", value: 1, allowed });
        }
        let is_replica =
            self.is_replica || self.partition_open_settings.is_replicated_state_machine;
        let mut settings = ShardSettings {
            is_replica,
            sync_interval: self.sync_interval,
            ..ShardSettings::default()
        };
        if let Some(tier) = &self.tier {
            let config = tier.validated_shard_config(resources.memory_bytes, shards)?;
            settings.tier = Some((Arc::clone(&tier.store), config));
        }
        if self.runs_one_offline_command {
            settings.bucket_ownership.restrictions.set_one_off();
        }
        Ok(settings)
    }

    fn usable_cpus(&self) -> Result<Vec<usize>, OpenError> {
        let usable =
            corelog_runtime::usable_cpus(self.cpus.as_deref()).map_err(StartError::Cpus)?;
        if usable.is_empty() {
            let allowed = "CPUs that are online and in the process's cpuset".to_owned();
            let value = self.cpus.iter().flatten().next().copied().unwrap_or(0);
            return Err(InvalidLimit { option: "cpus", value, allowed }.into());
        }
        Ok(usable)
    }

    fn shard_count(&self, resources: &Resources, cpus: usize) -> Result<usize, OpenError> {
        let count = self.shards.unwrap_or_else(|| resources.shards(cpus));
        if !(1..=SHARDS_MAX).contains(&count) {
            let allowed = format!("a value from 1 to {SHARDS_MAX}");
            return Err(InvalidLimit { option: "shards", value: count, allowed }.into());
        }
        Ok(count)
    }

    fn runtime_options(
        &self,
        dir: &DataDir,
        clock_floor_us: u64,
        shards: &Shards,
        job_queues: &Arc<[JobQueue<ShardContext>]>,
        panics: &Arc<PanicStats>,
        events: &EventLogger,
    ) -> RuntimeOptions {
        let monitored_shards = shards.clone();
        let panics = Arc::clone(panics);
        let panic_events = events.clone();
        let job_queues = Arc::clone(job_queues);
        let io_events = events.clone();
        let clock_events = events.clone();
        RuntimeOptions {
            runtime: self.runtime.unwrap_or_else(Runtime::best_available),
            data_dir: dir.root().to_owned(),
            shards: shards.count(),
            cpus: self.cpus.clone(),
            pinning: self.pinning,
            polling: self.polling,
            sync_method: self.sync_method,
            direct_io: self.direct_io,
            probe_fallback: crate::data_dir::fallback_file_for_direct_io_probe,
            pool_bytes: self.limits.registered_bytes,
            huge_pages: self.huge_pages,
            prefault: self.prefault,
            memory: self.limits.memory_limits(),
            file_threads: self.limits.file_threads_for(shards.count()),
            clock_floor_us,
            previous_run_us: dir.catalog_modified_us(),
            before_poll: corelog_shard::poll_own_mailbox,
            on_panic: Arc::new(move |shard, message| {
                let advice = RunError::NeedsGlommio.to_string();
                let message = if is_missing_glommio(message) { &advice } else { message };
                panics.record(shard, message);
                panic_events.log_task_panicked(shard, message);
            }),
            io_observer: Arc::new(move |shard| {
                Rc::new(crate::observe::ShardLatencyMeter::new(shard, io_events.clone()))
            }),
            on_clock_jump: Arc::new(move |by_ms| clock_events.log_clock_jumped(by_ms)),
            // A dead executor cannot respond, so all its pending requests fail with `Closed`.
            on_shard_exit: Arc::new(move |shard| {
                monitored_shards.fail_all(shard);
                job_queues[shard].close_and_cancel();
            }),
        }
    }
}

/// Shuts the running shards down when dropped, in case a later step of startup fails.
struct StopShardsOnDrop<'a> {
    shards: &'a Shards,
    shard_threads: Option<ShardThreads>,
}

impl StopShardsOnDrop<'_> {
    fn disarm(mut self) -> ShardThreads {
        self.shard_threads.take().expect("taken once")
    }
}

impl Drop for StopShardsOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(runtime) = self.shard_threads.take() {
            let close_calls: Vec<_> =
                (0..self.shards.count()).map(|shard| self.shards.close_all(shard)).collect();
            drop(close_calls);
            runtime.join();
        }
    }
}

fn summarize_partition_opens(opened: Vec<PartitionOpenResult>, deferred: usize) -> OpenSummary {
    let partitions = deferred + opened.iter().filter(|(_, result)| result.is_ok()).count();
    let is_clean =
        |opened: &PartitionOpenResult| opened.1.as_ref().is_ok_and(was_shut_down_cleanly);
    let not_clean = opened.into_iter().filter(|opened| !is_clean(opened)).collect();
    OpenSummary { partitions, deferred, not_clean, ..OpenSummary::default() }
}
