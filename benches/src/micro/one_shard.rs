//! The engine under measurement: one shard, its client, and work that runs on the shard itself.

use std::future::Future;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use corelog::machine::Runtime;
use corelog::stats::PartitionStats;
use corelog::{Client, Engine, EngineBuilder, Limits, PartitionId, ShardContext, TopicConfig};

use super::Failed;
use super::cpu::{self, ClockSnapshot, Cpu};
use crate::interrupt::Interrupt;
use crate::outstanding::{Outstanding, block_on};

/// The id of the stream that contains all topics.
const STREAM_ID: u32 = 0;

/// Returns the id of partition `partition` of topic `topic` in the benchmark's stream.
pub fn partition(topic: u32, partition: u32) -> PartitionId {
    PartitionId::new(STREAM_ID, topic, partition)
}

/// The runtime of all engines in this process. Glommio is used while this is unset.
static RUNTIME: OnceLock<Runtime> = OnceLock::new();

/// Selects the runtime for all engines opened from now on.
pub(super) fn set_runtime(runtime: Runtime) {
    // The runtime is set once per process. If a test measures twice, the first choice remains.
    let _ = RUNTIME.set(runtime);
}

/// Returns an engine builder that uses the runtime selected by `--runtime`.
pub fn engine(dir: &Path) -> EngineBuilder {
    Engine::builder(dir).pin(true).runtime(RUNTIME.get().copied().unwrap_or(Runtime::Glommio))
}

/// An open engine with a single shard.
pub struct OneShard {
    engine: Engine,
    client: Client,
    interrupt: Interrupt,
}

impl OneShard {
    /// Opens the data directory `dir`.
    pub fn open(dir: &Path, limits: Limits, interrupt: &Interrupt) -> Result<OneShard, Failed> {
        Self::open_spinning(dir, limits, Duration::ZERO, interrupt)
    }

    /// Like [`OneShard::open`], but the shard busy-polls for `spin` before it sleeps.
    pub fn open_spinning(
        dir: &Path,
        limits: Limits,
        spin: Duration,
        interrupt: &Interrupt,
    ) -> Result<OneShard, Failed> {
        Self::open_with(engine(dir).limits(limits).spin(spin), interrupt)
    }

    /// Opens the engine that `builder` describes, with one shard.
    pub fn open_with(builder: EngineBuilder, interrupt: &Interrupt) -> Result<OneShard, Failed> {
        let engine = builder.shards(1).open()?;
        let client = engine.client();
        Ok(OneShard { engine, client, interrupt: interrupt.clone() })
    }

    /// Returns the client for calls from outside the shard's thread.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Creates topic `topic`; topics are created in the order of their numbers.
    pub fn topic(&self, topic: u32, config: TopicConfig) -> Result<(), Failed> {
        let catalog = self.client.catalog();
        if topic == 0 {
            catalog.create_stream("bench").wait()?;
        }
        let (_, id) = catalog.create_topic(STREAM_ID, &topic.to_string(), config).wait()?;
        assert_eq!(id, topic, "topics are created in the order of their numbers");
        Ok(())
    }

    /// Runs `code` on the shard and waits for its result.
    pub fn on_shard<T, F>(
        &self,
        code: impl FnOnce(ShardContext) -> F + Send + 'static,
    ) -> Result<T, Failed>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failed>> + 'static,
    {
        self.interrupt.awaited(self.engine.run_on_shard(0, code))??
    }

    /// Runs `count` jobs concurrently on the shard. `code` creates each job from its number.
    /// Returns the results in order of completion.
    pub fn on_shard_each<T, F>(
        &self,
        count: u32,
        code: impl Fn(ShardContext, u32) -> F + Clone + Send + 'static,
    ) -> Result<Vec<T>, Failed>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failed>> + 'static,
    {
        let mut jobs = Outstanding::on_this_thread();
        for number in 0..count {
            let code = code.clone();
            let job = self.engine.run_on_shard(0, move |shard| code(shard, number));
            assert!(jobs.push(job).is_none_or(|ended| ended.is_err()));
        }
        let mut results = Vec::new();
        while let Some(ended) = jobs.wait_any(&self.interrupt)? {
            results.push(ended??);
        }
        // A job that was rejected immediately has no entry in `results`.
        if results.len() != count as usize {
            return Err(format!("{} of {count} jobs ran on the shard", results.len()).into());
        }
        Ok(results)
    }

    /// Runs `phase` and returns its result and its CPU usage.
    pub fn metered<T>(
        &self,
        phase: impl FnOnce() -> Result<T, Failed>,
    ) -> Result<(T, Cpu), Failed> {
        let begin = self.read_clocks()?;
        let result = phase()?;
        let end = self.read_clocks()?;
        Ok((result, begin.cpu_usage_until(&end)))
    }

    fn read_clocks(&self) -> Result<ClockSnapshot, Failed> {
        let shard = self.on_shard(|_| async { Ok(cpu::thread_cpu_time()) })?;
        Ok(ClockSnapshot::now(shard))
    }

    /// Returns the counters of one partition, which must be open.
    pub fn stats(&self, partition: PartitionId) -> Result<PartitionStats, Failed> {
        let stats = self.client.stats().wait()?;
        let mut all = stats.shards.iter().flat_map(|shard| &shard.partitions);
        let found = all.find(|(id, _)| *id == partition).map(|(_, stats)| *stats);
        found.ok_or_else(|| format!("{partition} is not open").into())
    }

    /// Returns how often data was copied because the limits on buffer leases were reached.
    pub fn copied(&self) -> Result<u64, Failed> {
        let stats = self.client.stats().wait()?;
        Ok(stats.memory.iter().map(|memory| memory.copied).sum())
    }

    /// Shuts the engine down cleanly.
    pub fn close(self) -> Result<(), Failed> {
        Ok(self.engine.close_blocking()?)
    }
}

impl Interrupt {
    /// Blocks until `future` completes. Fails if the user interrupts the wait.
    pub fn awaited<F: Future>(&self, future: F) -> Result<F::Output, Failed> {
        Ok(block_on(self, future)?)
    }
}
