//! Shards on a simulated disk with limited IOPS and bandwidth. All times are virtual.

mod flushes;
mod journal;
mod scheduler;
mod segment_rolls;
mod shards;
mod shared_locks;
mod timers;

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use corelog_storage::{Devices, IoClass, IoQueueStats, Journal, JournalConfig};

use crate::common::*;

/// Half the IOPS of a default cloud volume: what each shard gets if two shards share the volume.
const DISK_IOPS_PER_SHARD: u64 = 1_500;
const BANDWIDTH_BYTES_PER_SEC: u64 = 64_000_000;

struct TestShard {
    sim: Rc<Sim>,
    shared: Shared<SimPlatform>,
    journal: Journal<SimPlatform>,
    logs: Vec<Log>,
    is_stopped: Rc<Cell<bool>>,
}

/// The latencies of a client's requests, in milliseconds.
type LatenciesMs = Rc<RefCell<Vec<u128>>>;

impl TestShard {
    fn new(partitions: u64, iops: u64) -> TestShard {
        let shard = TestShard::with_devices(
            Rc::new(Sim::new(partitions)),
            &Devices::default(),
            0..partitions,
        );
        shard.sim.disk().set_throughput(iops, BANDWIDTH_BYTES_PER_SEC);
        shard
    }

    /// Creates a shard whose partitions are in `/p<number>`.
    fn with_devices(sim: Rc<Sim>, devices: &Devices, partitions: Range<u64>) -> TestShard {
        let shared = Shared::with_devices(
            sim.platform().clone(),
            SharedLimits { cache_bytes: 8 << 20, ..SharedLimits::default() },
            devices.clone(),
        );
        let journal = Journal::new(shared.clone(), |notice| panic!("{notice:?}"));
        let open = |incarnation| {
            let place = Location {
                dir: format!("/p{incarnation}").into(),
                incarnation,
                ..default_location()
            };
            let opening =
                Log::open_journaled(shared.clone(), journal.clone(), place, LogConfig::default());
            sim.run(opening).unwrap().0
        };
        let logs = partitions.map(open).collect();
        TestShard { sim, shared, journal, logs, is_stopped: Rc::default() }
    }

    /// Makes the shard create its journal when it is first needed, as the engine does.
    fn with_automatic_journal(self) -> TestShard {
        let journal = self.journal.clone();
        let spawn = self.sim.platform().spawn().clone();
        self.journal.automate(move || {
            spawn.spawn(async move {
                let mut config = JournalConfig::new("/0.journal".into(), 64 << 20, 1);
                config.direct_partitions = usize::MAX;
                journal.create(&config).await.unwrap();
                journal.start();
            });
        });
        self
    }

    /// Repeats `request` until the shard is stopped.
    fn spawn_request_loop(&self, mut request: impl AsyncFnMut() + 'static) -> LatenciesMs {
        let latencies = LatenciesMs::default();
        let clock = self.sim.clock().clone();
        let seen = Rc::clone(&latencies);
        let is_stopped = Rc::clone(&self.is_stopped);
        self.sim.platform().spawn().spawn(async move {
            while !is_stopped.get() {
                let began = clock.elapsed();
                request().await;
                seen.borrow_mut().push((clock.elapsed() - began).as_millis());
            }
        });
        latencies
    }

    /// Starts a producer that sends to `partitions` in turn, at most once per `pause_us`.
    fn spawn_producer(
        &self,
        partitions: Range<usize>,
        bytes: usize,
        ack: Ack,
        pause_us: u64,
    ) -> LatenciesMs {
        let clock = self.sim.clock().clone();
        let bytes = batch(1, &[bytes]);
        let logs = self.logs[partitions].to_vec();
        let mut sent = 0;
        self.spawn_request_loop(async move || {
            let reply = append(&logs[sent % logs.len()], &bytes, ack);
            sent += 1;
            clock.sleep(Duration::from_micros(pause_us)).await;
            while reply.get().transpose().unwrap().is_none() {
                clock.sleep(Duration::from_micros(200)).await;
            }
        })
    }

    /// Runs the simulation for `millis`. Returns the device writes per second and the bytes
    /// appended per second.
    fn run_ms_and_measure_rates(&self, millis: u64) -> (u64, u64) {
        let counts = || (self.sim.disk().count(IoOp::Write), self.shared.counts().bytes);
        let before = counts();
        self.sim.run(async { self.sim.clock().sleep(Duration::from_millis(millis)).await });
        assert!(self.sim.take_panics().is_empty());
        ((counts().0 - before.0) * 1000 / millis, (counts().1 - before.1) * 1000 / millis)
    }

    fn queue_stats(&self, class: IoClass) -> IoQueueStats {
        self.shared.io_queues().into_iter().find(|queue| queue.0 == class).unwrap().1
    }
}
