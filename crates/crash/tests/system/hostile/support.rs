//! An engine with running traffic, and checks of the data that it kept.

use std::sync::Arc;

use corelog::{Client, Engine, Limits, PartitionId};
use corelog_crash::history::{Crash, History};
use corelog_crash::hostile::{
    FuseDisk, Rule, Traffic, TrafficCounters, TrafficCounts, verify_partition,
};
use corelog_testkit::wait::{WAIT_TIMEOUT, poll_with_timeout};

pub(crate) use corelog_crash::hostile::{FSYNC_TOPIC, NO_FSYNC_TOPIC, builder};

/// Returns limits small enough for many engines to run on one machine.
pub(crate) fn small_limits() -> Limits {
    corelog_crash::hostile::small_limits()
}

/// Returns an empty history for each partition.
pub(crate) fn empty_histories(seed: u64) -> Vec<(PartitionId, History)> {
    corelog_crash::hostile::empty_histories(
        seed,
        "cargo test -p corelog-crash --test system hostile::",
    )
}

/// Creates both topics with the smallest segment size.
pub(crate) fn create_topics(client: &Client) {
    corelog_crash::hostile::create_topics(client).expect("the topics are new");
}

/// An engine on a healthy disk, and its traffic.
pub(crate) struct RunningEngine {
    pub(crate) engine: Engine,
    pub(crate) traffic: Traffic,
    pub(crate) counters: Vec<(PartitionId, Arc<TrafficCounters>)>,
}

impl RunningEngine {
    pub(crate) fn start(dir: &std::path::Path, seed: u64) -> RunningEngine {
        RunningEngine::start_with(builder(dir), seed)
    }

    pub(crate) fn start_with(builder: corelog::EngineBuilder, seed: u64) -> RunningEngine {
        let engine = builder.open().expect("a healthy disk");
        let client = engine.client();
        create_topics(&client);
        let traffic = Traffic::start(&client, 0, empty_histories(seed));
        let counters = traffic.counters();
        RunningEngine { engine, traffic, counters }
    }

    pub(crate) fn counts(&self) -> Vec<TrafficCounts> {
        self.counters.iter().map(|(_, counters)| counters.counts()).collect()
    }

    /// Waits until `reached` is true for every partition, given its id and the increase of its
    /// counts since `since`. On a timeout, the error lists the partitions for which it is not.
    pub(crate) fn wait_for_counts(
        &self,
        since: &[TrafficCounts],
        reached: impl Fn(PartitionId, &TrafficCounts) -> bool,
    ) -> Result<(), String> {
        let stalled = || -> Vec<_> {
            let now = self.counts();
            let new = now.iter().zip(since).map(|(now, then)| now.since(then));
            self.counters
                .iter()
                .zip(new)
                .filter(|((id, _), new)| !reached(*id, new))
                .map(|((id, counters), new)| {
                    format!("{id}: {new:?} {:?}", counters.error_messages())
                })
                .collect()
        };
        let (Ok(stalled) | Err(stalled)) = poll_with_timeout(WAIT_TIMEOUT, stalled, |stalled| {
            stalled.is_empty() || !self.traffic.are_all_threads_running()
        });
        if stalled.is_empty() { Ok(()) } else { Err(stalled.join("\n")) }
    }

    /// Stops the traffic, closes the engine, reopens it and verifies all data. With
    /// `expect_clean_restart`, the shutdown must succeed and the startup must need no recovery.
    pub(crate) fn stop_and_verify(self, dir: &std::path::Path, expect_clean_restart: bool) {
        let RunningEngine { engine, traffic, .. } = self;
        let histories = traffic.stop().unwrap_or_else(|violation| panic!("{violation}"));
        let stats = engine.client().stats().wait().expect("shards answer");
        assert_eq!((stats.panics, stats.panic), (0, None));
        let closed = engine.close_blocking();
        assert!(closed.is_ok() || !expect_clean_restart, "{closed:?}");
        let engine = builder(dir).open().expect("a healthy disk");
        assert!(
            engine.opened().not_clean.is_empty() || !expect_clean_restart,
            "{:?}",
            engine.opened()
        );
        assert_serves_all(&engine, histories);
        engine.close_blocking().expect("nothing is wrong");
    }
}

/// Reads everything and checks it against `histories`.
pub(crate) fn assert_serves_all(engine: &Engine, histories: Vec<(PartitionId, History)>) {
    for (id, mut history) in histories {
        history.record_crash(Crash::Kill);
        let read = verify_partition(&mut history, &engine.client(), id);
        read.unwrap_or_else(|violation| panic!("{violation}"));
    }
}

/// Whether polls, and appends of each acknowledgement level, have each succeeded at least
/// `min_successes` times.
pub(crate) fn has_progressed(new: &TrafficCounts, min_successes: u64) -> bool {
    new.shows_progress(min_successes)
}

/// Returns the fault rules that never matched an operation.
pub(crate) fn untriggered_fault_rules(disk: &FuseDisk) -> Vec<Rule> {
    disk.hits_per_rule().into_iter().filter(|(_, hits)| *hits == 0).map(|(rule, _)| rule).collect()
}
