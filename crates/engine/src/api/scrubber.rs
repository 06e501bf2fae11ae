//! A thread that requests the verification of every partition, one segment at a time.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_io::sort;
use corelog_shard::{ClientLimits, ControlError, PartitionId, ShardThread, Unavailable};
use corelog_storage::{ScrubMeter, Scrubbed};
use futures_lite::future::{block_on, or};
use futures_timer::Delay;

use crate::api::client::Client;
use crate::api::engine_control::EngineControl;
use crate::catalog::{PartitionIncarnation, now_us};
use crate::lifecycle::scrub_record::{ScrubPosition, ScrubProgress, ScrubReport, ScrubStatus};

const IDLE_AND_RETRY_DELAY: Duration = Duration::from_millis(250);
const SAVE_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of attempts to scrub a partition that is busy or being reopened.
const SCRUB_ATTEMPTS_MAX: usize = 8;

/// When and how fast a [`Scrubber`] reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubOptions {
    /// The time from the start of one pass to the next, and before the first; `None` to scrub only on
    /// request. Default one week.
    pub every: Option<Duration>,
    /// The read rate limit of a scheduled or resumed pass, for the whole engine. Default 16 MiB, which
    /// covers about 9 TiB in a week.
    pub bytes_per_second: u64,
    /// Whether that limit also applies to [`Scrubber::scrub_now`]. By default, such a pass reads as fast
    /// as the disk and the bucket allow, but has the lowest priority when the disk is busy.
    pub limits_requested_passes: bool,
}

impl Default for ScrubOptions {
    fn default() -> Self {
        ScrubOptions {
            every: Some(Duration::from_secs(7 * 24 * 3600)),
            bytes_per_second: 16 << 20,
            limits_requested_passes: false,
        }
    }
}

impl ScrubOptions {
    /// Call this with the requests locked, so that a new request's limit is not overwritten.
    fn apply_limit(self, meter: &ScrubMeter, is_requested: bool) {
        let is_limited = !is_requested || self.limits_requested_passes;
        let limit = if is_limited { self.bytes_per_second } else { u64::MAX };
        meter.bytes_per_second.store(limit, Ordering::Relaxed);
    }
}

type ScrubNowRequests = Mutex<Vec<oneshot::Sender<ScrubReport>>>;

/// Verifies all local segments, checks the bucket's objects, and triggers the repair of any damage.
/// An interrupted pass resumes when the next scrubber starts. Stop or drop the scrubber before
/// closing the engine.
#[must_use = "dropping the scrubber stops it"]
pub struct Scrubber {
    /// The worker owns the list, so that its end wakes the callers who wait.
    scrub_now_requests: Weak<ScrubNowRequests>,
    options: ScrubOptions,
    meter: Arc<ScrubMeter>,
    stop_sender_and_thread: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

impl Scrubber {
    /// Starts the scrubber of `client`'s engine.
    ///
    /// # Errors
    /// `AlreadyExists` if the engine has one, or the thread cannot be started.
    pub fn start(client: &Client, options: ScrubOptions) -> io::Result<Scrubber> {
        let control = Arc::clone(&client.control);
        match &mut *control.scrub_status() {
            Some(_) => {
                return Err(io::Error::new(
                    io::ErrorKind::AlreadyExists,
                    "the engine has a scrubber",
                ));
            }
            status => *status = Some(ScrubStatus::default()),
        }
        let (stop, stopped) = oneshot::channel::<()>();
        let stored = ScrubProgress::load(control.reconciler.dir());
        let meter = Arc::new(ScrubMeter::new(options.bytes_per_second));
        meter.bytes_read.store(stored.map_or(0, |it| it.report.bytes), Ordering::Relaxed);
        let mut worker = ScrubWorker {
            client: control.shards.client(&ClientLimits::default()),
            progress: stored.unwrap_or(ScrubProgress {
                last_pass_began_us: now_us(),
                ..ScrubProgress::default()
            }),
            report_waiters: Vec::new(),
            control,
            options,
            meter: Arc::clone(&meter),
            scrub_now_requests: Arc::default(),
        };
        let requests = Arc::downgrade(&worker.scrub_now_requests);
        if stored.is_none() && options.every.is_some() {
            worker.save_progress();
        }
        worker.publish_status(&Scrubbed::default());
        let thread = thread::Builder::new().name("corelog-scrub".to_owned()).spawn(move || {
            let is_stopped = block_on(or(async { stopped.await.is_err() }, async {
                worker.run_until_engine_closes().await.is_some()
            }));
            if is_stopped && worker.progress.resume_at.is_some() {
                worker.save_progress();
            }
        })?;
        Ok(Scrubber {
            scrub_now_requests: requests,
            options,
            meter,
            stop_sender_and_thread: Mutex::new(Some((stop, thread))),
        })
    }

    /// Scrubs everything now and blocks until that is done. A pass in progress starts again, so that every
    /// byte is read after this call. `None` if the scrubber or the engine stops first, or on a shard's thread.
    pub fn scrub_now(&self) -> Option<ScrubReport> {
        let (done, report) = oneshot::channel();
        {
            let requests = self.scrub_now_requests.upgrade()?;
            let mut requests = requests.lock().unwrap_or_else(PoisonError::into_inner);
            requests.push(done);
            // A pass in progress must first finish its segment.
            self.options.apply_limit(&self.meter, true);
        }
        if ShardThread::is_current() { None } else { report.recv().ok() }
    }

    /// The options with which the scrubber was started.
    pub fn options(&self) -> ScrubOptions {
        self.options
    }

    /// The bytes that the current or last pass has read, on the disk and in the bucket. Unlike
    /// [`ScrubStatus::total`], it also advances within a segment. It is 0 while a call of
    /// [`Scrubber::scrub_now`] waits for its pass to begin.
    pub fn bytes_read_in_pass(&self) -> u64 {
        let is_restart_pending = self.scrub_now_requests.upgrade().is_some_and(|requests| {
            !requests.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
        });
        if is_restart_pending { 0 } else { self.meter.bytes_read.load(Ordering::Relaxed) }
    }

    /// Stores the progress and ends the thread.
    pub fn stop(&self) {
        let thread =
            self.stop_sender_and_thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some((stop, thread)) = thread {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        self.stop();
    }
}

impl EngineControl {
    /// Returns the partitions and their incarnations, sorted by id. Partitions that were never used
    /// are left out, because a request would create their directories.
    pub(crate) fn incarnations_of_ever_used_partitions(&self) -> Vec<PartitionIncarnation> {
        let model = self.catalog.model();
        let all = model.partitions_by_incarnation().into_iter();
        let mut all: Vec<_> = all
            .map(|(incarnation, id)| {
                (id, incarnation, model.is_directory_creation_pending(incarnation))
            })
            .collect();
        drop(model);
        all.retain(|(id, _, is_directory_pending)| {
            !is_directory_pending || self.reconciler.dir().partition_dir(*id).exists()
        });
        sort::ascending(&mut all);
        all.into_iter()
            .map(|(id, incarnation, _)| PartitionIncarnation { id, incarnation })
            .collect()
    }

    /// Whether the partition was deleted or purged. The catalog records a deletion before the
    /// partition closes. So if a read failed because of a deletion, this returns true afterwards,
    /// and the caller can ignore that error.
    pub(crate) fn is_incarnation_deleted(&self, id: PartitionId, incarnation: u64) -> bool {
        self.catalog.model().incarnation(id) != Some(incarnation)
    }

    pub(crate) fn scrub_status(&self) -> MutexGuard<'_, Option<ScrubStatus>> {
        self.scrub_status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct ScrubWorker {
    control: Arc<EngineControl>,
    client: corelog_shard::Client,
    options: ScrubOptions,
    progress: ScrubProgress,
    meter: Arc<ScrubMeter>,
    scrub_now_requests: Arc<ScrubNowRequests>,
    report_waiters: Vec<oneshot::Sender<ScrubReport>>,
}

impl Drop for ScrubWorker {
    fn drop(&mut self) {
        *self.control.scrub_status() = None;
    }
}

impl ScrubWorker {
    /// Runs a pass whenever one is due or requested. Returns `None` once the engine is closed.
    async fn run_until_engine_closes(&mut self) -> Option<()> {
        loop {
            let age = Duration::from_micros(now_us().abs_diff(self.progress.last_pass_began_us));
            let is_due = self.progress.resume_at.is_none()
                && self.options.every.is_some_and(|every| age >= every);
            if self.try_receive_scrub_requests() || is_due {
                self.restart_pass();
            }
            if let Some(from) = self.progress.resume_at {
                self.run_pass(from).await?;
            }
            Delay::new(IDLE_AND_RETRY_DELAY).await;
        }
    }

    fn try_receive_scrub_requests(&mut self) -> bool {
        let before = self.report_waiters.len();
        let mut requests = self.scrub_now_requests.lock().unwrap_or_else(PoisonError::into_inner);
        self.report_waiters.append(&mut requests);
        self.options.apply_limit(&self.meter, !self.report_waiters.is_empty());
        self.report_waiters.len() > before
    }

    fn restart_pass(&mut self) {
        self.meter.bytes_read.store(0, Ordering::Relaxed);
        let resume_at = Some(ScrubPosition { id: PartitionId::new(0, 0, 0), offset: 0 });
        let report = ScrubReport::default();
        self.progress =
            ScrubProgress { last_pass_began_us: now_us(), resume_at, report, ..self.progress };
    }

    async fn run_pass(&mut self, from: ScrubPosition) -> Option<()> {
        self.control.events.log_scrub_started(self.progress.report != ScrubReport::default());
        self.publish_status(&Scrubbed::default());
        let mut last_saved: Option<Instant> = None;
        for PartitionIncarnation { id, incarnation } in self
            .control
            .incarnations_of_ever_used_partitions()
            .into_iter()
            .filter(|it| it.id >= from.id)
        {
            let mut next = Some(if id == from.id { from.offset } else { 0 });
            while let Some(offset) = next {
                self.progress.resume_at = Some(ScrubPosition { id, offset });
                let step = self.scrub_segment(id, incarnation, offset).await?;
                if last_saved.is_none_or(|at| at.elapsed() >= SAVE_PROGRESS_INTERVAL) {
                    self.save_progress();
                    last_saved = Some(Instant::now());
                }
                self.progress.report.add(&step);
                self.publish_status(&step);
                if self.try_receive_scrub_requests() {
                    self.restart_pass();
                    return Some(());
                }
                next = step.next;
            }
        }
        (self.progress.resume_at, self.progress.last_pass_completed_us) = (None, now_us());
        self.save_progress();
        self.publish_status(&Scrubbed::default());
        let report @ ScrubReport { bytes, damaged, repaired, unchecked } = self.progress.report;
        self.control.events.log_scrub_completed(bytes, damaged, repaired, unchecked);
        self.report_waiters.drain(..).for_each(|done| drop(done.send(report)));
        Some(())
    }

    async fn scrub_segment(
        &self,
        id: PartitionId,
        incarnation: u64,
        offset: u64,
    ) -> Option<Scrubbed> {
        let mut skipped = Scrubbed::default();
        let mut attempts = 0;
        let error = loop {
            attempts += 1;
            match self.client.scrub_metered(id, offset, Arc::clone(&self.meter)).await {
                Err(ControlError::Unavailable(Unavailable::Closed)) => return None,
                _ if self.control.is_incarnation_deleted(id, incarnation) => return Some(skipped),
                Ok(step) => return Some(step),
                // The partition is still being created.
                Err(ControlError::Unavailable(Unavailable::UnknownPartition(_))) => {
                    return Some(skipped);
                }
                Err(error @ ControlError::Unavailable(Unavailable::PartitionFailed(_))) => {
                    break error;
                }
                Err(error) if attempts == SCRUB_ATTEMPTS_MAX => break error,
                Err(_) => Delay::new(IDLE_AND_RETRY_DELAY).await,
            }
        };
        self.control.events.log_scrub_failed(self.control.shards.owner(id), id, &error);
        skipped.unchecked = 1;
        Some(skipped)
    }

    fn publish_status(&self, step: &Scrubbed) {
        if let Some(status) = &mut *self.control.scrub_status() {
            (status.is_running, status.completed_us) =
                (self.progress.resume_at.is_some(), self.progress.last_pass_completed_us);
            status.total.add(step);
        }
    }

    /// Persists the progress. If that fails, as on a full disk, the pass continues, and is repeated
    /// after a restart.
    fn save_progress(&self) {
        let _ = self.progress.store(self.control.reconciler.dir());
    }
}
