//! The handle that owns an open engine: it creates clients, runs code on shards and closes the
//! engine.

use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use corelog_runtime::{ShardExit, ShardThreads};
use corelog_shard::{ClientLimits, CloseReport, ControlError, ShardThread, Shards, Unavailable};

use crate::api::builder::{EngineBuilder, OpenSummary};
use crate::api::client::Client;
use crate::api::dropped_failures::DroppedFailures;
use crate::api::engine_control::EngineControl;
use crate::api::error::CloseError;
use crate::api::overflow_queue::OverflowQueue;
use crate::api::shard_context::ShardContext;
use crate::api::tail::FetchBudget;
use crate::data_dir::lock::DirLock;
use crate::jobs::run::{self, ReplySlot, RunError};
use crate::jobs::user_tasks::{EnqueueError, JobQueue};
use crate::lifecycle::partition_opener::wait_retrying_while_busy;
use crate::lifecycle::reconcile::EnginePhase;
use crate::limits::BUSY_RETRY_DELAY;

/// An open storage engine. Its shard threads run until it is closed.
///
/// Open one with [`Engine::open`], and get a handle with [`Engine::topic`]. [`Engine::builder`] has
/// all options, and [`Engine::client`] gives the lower layer. A process may have several engines, each
/// with its own data directory.
///
/// # Closing
/// [`Engine::close`] and [`Engine::close_blocking`] flush and close every partition, and return any
/// errors. Dropping the engine does the same but discards the result. The drop blocks, except on a
/// shard's thread, where the engine closes in the background. Batches that were acknowledged as
/// written are kept in either case, and later requests fail with `Closed`, including those of
/// handles, which do not keep the engine open.
#[must_use = "dropping the engine closes it"]
pub struct Engine {
    /// `None` once closing has begun.
    running: Option<RunningEngine>,
    client_limits: ClientLimits,
    open_summary: OpenSummary,
    pub(crate) handle_clients: HandleClients,
}

/// The clients through which all handles of an engine reach its shards.
#[derive(Clone)]
pub(crate) struct HandleClients {
    /// Appends have limits of their own, so that a fast producer cannot starve the other requests.
    pub(crate) for_appends: corelog_shard::Client,
    pub(crate) client: Client,
    pub(crate) overflow_queue_by_shard: Arc<[Arc<OverflowQueue>]>,
    pub(crate) catalog_overflow_queue: Arc<OverflowQueue>,
    pub(crate) dropped_failures: Arc<DroppedFailures>,
    pub(crate) fetch_budget: Arc<FetchBudget>,
}

/// The resources that an engine holds until it closes.
struct RunningEngine {
    control: Arc<EngineControl>,
    shard_threads: ShardThreads,
    handles: HandleClients,
    reopener: Option<thread::JoinHandle<()>>,
    lock: DirLock,
}

impl Engine {
    /// Returns a builder for an engine with the data directory `path`.
    pub fn builder(path: impl AsRef<Path>) -> EngineBuilder {
        EngineBuilder::new(path.as_ref())
    }

    pub(crate) fn new(
        control: Arc<EngineControl>,
        runtime: ShardThreads,
        lock: DirLock,
        client_limits: ClientLimits,
        opened: OpenSummary,
    ) -> Engine {
        let handle_clients = HandleClients {
            for_appends: control.shards.client(&client_limits),
            client: Client::new(control.shards.client(&client_limits), Arc::clone(&control)),
            overflow_queue_by_shard: (0..control.shards.count()).map(|_| Arc::default()).collect(),
            catalog_overflow_queue: Arc::default(),
            dropped_failures: Arc::default(),
            fetch_budget: Arc::default(),
        };
        let handles = handle_clients.clone();
        Engine {
            handle_clients,
            running: Some(RunningEngine {
                control,
                shard_threads: runtime,
                handles,
                reopener: None,
                lock,
            }),
            client_limits,
            open_summary: opened,
        }
    }

    pub(crate) fn start_reopener(&mut self) -> io::Result<()> {
        let reopener = Some(super::reopener::start(
            self.client(),
            Arc::clone(&self.handle_clients.dropped_failures),
        )?);
        self.running.as_mut().expect("the engine has just been opened").reopener = reopener;
        Ok(())
    }

    /// Returns the results of startup, including the partitions that were damaged or failed to open.
    pub fn opened(&self) -> &OpenSummary {
        &self.open_summary
    }

    /// Returns the number of shards.
    pub fn shards(&self) -> usize {
        self.running().control.job_queues.len()
    }

    /// Creates a client with its own in-flight limits, which its clones share.
    pub fn client(&self) -> Client {
        let control = &self.running().control;
        Client::new(control.shards.client(&self.client_limits), Arc::clone(control))
    }

    /// Calls `code` on shard `index`, runs the resulting future there, and returns its output.
    /// Dropping the returned future discards the output but does not stop the task. Closing the
    /// engine drops an unfinished task.
    ///
    /// ```
    /// # use corelog::{Ack, BatchBuilder, Engine, Message, PartitionId, TopicConfig};
    /// # async fn example(engine: &Engine) -> Result<(), Box<dyn std::error::Error>> {
    /// let partition = PartitionId::new(0, 0, 0);
    /// let mut batch = BatchBuilder::new();
    /// batch.push(Message::new(b"from the shard itself"))?;
    /// let batch = batch.finish()?;
    /// let appended = engine
    ///     .run_on_shard(0, move |shard| async move {
    ///         shard.append(partition, batch, Ack::Written).await
    ///     })
    ///     .await??;
    /// println!("offset {}", appended.base_offset);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// A [`RunError`]: `NoSuchShard`, `Busy` if the shard's task queue is full, `Closed`, or
    /// `Panicked`. A panic ends only this task.
    pub fn run_on_shard<T, C, F>(
        &self,
        index: usize,
        code: C,
    ) -> impl Future<Output = Result<T, RunError>> + Send + use<T, C, F>
    where
        T: Send + 'static,
        C: FnOnce(ShardContext) -> F + Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let (done, response) = oneshot::channel();
        let job_queues = &self.running().control.job_queues;
        let enqueued = match job_queues.get(index) {
            None => Err(RunError::NoSuchShard { index, shards: job_queues.len() }),
            Some(job_queue) => {
                let response = ReplySlot::new(done);
                let enqueued =
                    job_queue.push_with_reply(run::job_with_reply(code, &response), &response);
                enqueued.map_err(|refused| match refused {
                    EnqueueError::Full => RunError::Busy,
                    EnqueueError::Closed => RunError::Closed,
                })
            }
        };
        async move {
            enqueued?;
            response.await.unwrap_or(Err(RunError::Closed))
        }
    }

    /// Stops accepting requests, completes those in flight, makes all data durable, closes every
    /// partition and stops the shards. Closing starts at the call and continues if the future is
    /// dropped.
    ///
    /// # Errors
    /// [`CloseError::Incomplete`] if a partition or shard did not close cleanly, and
    /// [`CloseError::AppendsFailed`] for failed appends that nothing has reported; the engine is closed
    /// anyway. After [`CloseError::Thread`] it may still be open.
    pub fn close(mut self) -> impl Future<Output = Result<(), CloseError>> + Send + use<> {
        let begun = self.close_in_background();
        async move { begun?.await.unwrap_or_else(|_| Err(shutdown_thread_panic_error())) }
    }

    /// The blocking form of [`Engine::close`].
    ///
    /// # Errors
    /// The errors of `close`. On a shard's thread it returns `OnShard` immediately, and the engine
    /// closes in the background.
    pub fn close_blocking(mut self) -> Result<(), CloseError> {
        if ShardThread::is_current() {
            self.close_in_background()?;
            return Err(CloseError::OnShard);
        }
        self.running.take().map_or(Ok(()), close)
    }

    fn running(&self) -> &RunningEngine {
        self.running.as_ref().expect("only closing takes it, and closing consumes the engine")
    }

    /// Closes the engine on a new thread. On a shard's thread this returns `OnShard` instead of a
    /// receiver, because closing waits for that shard to exit.
    fn close_in_background(
        &mut self,
    ) -> Result<oneshot::Receiver<Result<(), CloseError>>, CloseError> {
        let (done, response) = oneshot::channel();
        let Some(running) = self.running.take() else { return Ok(response) };
        let spawned = thread::Builder::new()
            .name("corelog-close".to_owned())
            .spawn(move || drop(done.send(close(running))));
        spawned.map_err(corelog_io::explain_spawn_error).map_err(CloseError::Thread)?;
        if ShardThread::is_current() { Err(CloseError::OnShard) } else { Ok(response) }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if ShardThread::is_current() {
            let _ = self.close_in_background();
        } else if let Some(running) = self.running.take() {
            let _ = close(running);
        }
    }
}

fn shutdown_thread_panic_error() -> CloseError {
    CloseError::Thread(io::Error::other("the shutdown thread panicked"))
}

/// Shuts the engine down in order: the waiting requests of handles are sent, the catalog stops accepting
/// changes, the shards finish their requests and close their partitions, their threads exit, drained
/// journals are removed, and finally the directory lock is released.
fn close(running: RunningEngine) -> Result<(), CloseError> {
    let RunningEngine { control, shard_threads: runtime, handles, reopener, lock } = running;
    let began = Instant::now();
    let events = control.events.clone();
    control.faults.stop();
    handles.overflow_queue_by_shard.iter().for_each(|queue| queue.wait_until_sent());
    handles.catalog_overflow_queue.wait_until_sent();
    if let Some(worker) = &control.tiering {
        worker.stop();
    }
    // Drop the tombstones of completed deletions. A leftover tombstone would delete a directory
    // that is later restored from a backup.
    let reconciler = Arc::clone(&control.reconciler);
    let _ = control.catalog.submit(move |writer| {
        reconciler.run_deferred_work(writer, EnginePhase::Closing);
        reconciler.stop_trash_thread();
        writer.drop_directory_tombstones(reconciler.take_completed_deletions());
    });
    let catalog = control.catalog.close();
    control.reconciler.stop_background_work();
    control.reconciler.stop_trash_thread();
    let reports = close_shards(&control.shards);
    // Each shard normally closes its own job queue, but not if its thread died.
    control.job_queues.iter().for_each(JobQueue::close);
    let exits = runtime.join();
    // It may have waited for the statistics of a shard.
    let _ = reopener.map(thread::JoinHandle::join);

    let mut partitions = Vec::new();
    let mut shards = Vec::new();
    let mut has_undrained_batches = false;
    for (shard, (report, exit)) in reports.into_iter().zip(exits).enumerate() {
        match report {
            Ok(report) => {
                has_undrained_batches |= report.has_undrained_batches;
                partitions.extend(report.failed);
                shards.extend(report.journal.map(|error| (shard, error.to_string())));
            }
            Err(error) => shards.push((shard, error.to_string())),
        }
        match exit {
            ShardExit::Clean | ShardExit::LeasesOut(_) => {}
            ShardExit::MainPanicked(why) | ShardExit::ExecutorLost(why) => {
                shards.push((shard, why))
            }
        }
    }
    let is_clean = partitions.is_empty() && shards.is_empty();
    if is_clean && !has_undrained_batches {
        catalog.run_last_job(|writer| control.reconciler.journals().remove_drained_files(writer));
    }
    let topics = handles.dropped_failures.unreported(&control.catalog.model());
    drop(catalog);
    drop(lock);
    let result = match is_clean {
        true if topics.is_empty() => Ok(()),
        true => Err(CloseError::AppendsFailed { topics }),
        false => Err(CloseError::Incomplete { partitions, shards }),
    };
    events.log_engine_closed(&result, began.elapsed());
    result
}

/// Sends a close request to every shard, then waits for all responses.
fn close_shards(shards: &Shards) -> Vec<Result<CloseReport, ControlError>> {
    let request_close = |shard| loop {
        let call = shards.close_all(shard);
        match call.refusal() {
            Some(ControlError::Unavailable(Unavailable::Busy)) => thread::sleep(BUSY_RETRY_DELAY),
            _ => return call,
        }
    };
    let calls: Vec<_> = (0..shards.count()).map(|shard| (shard, request_close(shard))).collect();
    let wait = |(shard, call)| wait_retrying_while_busy(call, || request_close(shard));
    calls.into_iter().map(wait).collect()
}
