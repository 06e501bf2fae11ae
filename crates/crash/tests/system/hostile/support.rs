//! An engine with running traffic, and checks of the data that it kept.

use corelog::{Client, Engine, PartitionId};
use corelog_crash::checker::check_partition;
use corelog_crash::history::{Crash, History};
use corelog_crash::hostile::{FuseDisk, Rule, Traffic, TrafficCounts, empty_histories};
use corelog_testkit::wait::WAIT_TIMEOUT;

pub(crate) use corelog_crash::hostile::{NO_FSYNC_TOPIC, builder};

/// Creates both topics with the smallest segment size.
pub(crate) fn create_topics(client: &Client) {
    corelog_crash::hostile::create_topics(client).expect("the topics are new");
}

/// An engine on a healthy disk, and its traffic.
pub(crate) struct RunningEngine {
    pub(crate) engine: Engine,
    pub(crate) traffic: Traffic,
}

impl RunningEngine {
    pub(crate) fn start(dir: &std::path::Path, seed: u64) -> RunningEngine {
        RunningEngine::start_with(builder(dir), seed)
    }

    pub(crate) fn start_with(builder: corelog::EngineBuilder, seed: u64) -> RunningEngine {
        let engine = builder.open().expect("a healthy disk");
        let client = engine.client();
        create_topics(&client);
        let replay = "cargo test -p corelog-crash --test system hostile::";
        let traffic = Traffic::start(&client, 0, empty_histories(seed, false, replay));
        RunningEngine { engine, traffic }
    }

    /// Waits until `reached` is true for every partition, given its id and the increase of its counts
    /// from now on. On a timeout, the error lists the partitions for which it is not.
    pub(crate) fn wait_for_counts(
        &self,
        reached: impl Fn(PartitionId, &TrafficCounts) -> bool,
    ) -> Result<(), String> {
        self.traffic.wait_for_counts(&self.traffic.counts(), WAIT_TIMEOUT, reached)
    }

    /// Waits until polls, and appends of each acknowledgement level, have succeeded `times` more times.
    pub(crate) fn wait_for_progress(&self, times: u64) -> Result<(), String> {
        self.wait_for_counts(|_, new| new.shows_progress(times))
    }

    /// Stops the traffic, closes the engine, reopens it and verifies all data. The shutdown
    /// must succeed, and the startup must need no recovery.
    pub(crate) fn stop_and_verify(self, dir: &std::path::Path) {
        let RunningEngine { engine, traffic } = self;
        let histories = traffic.stop().unwrap_or_else(|violation| panic!("{violation}"));
        let stats = engine.client().stats().wait().expect("shards answer");
        assert_eq!((stats.panics, stats.panic), (0, None));
        engine.close_blocking().expect("nothing is wrong");
        let engine = builder(dir).open().expect("a healthy disk");
        assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
        assert_serves_all(&engine, histories, Crash::Kill);
        engine.close_blocking().expect("nothing is wrong");
    }
}

/// Reads everything after `crash`, and checks it against `histories`.
pub(crate) fn assert_serves_all(
    engine: &Engine,
    histories: Vec<(PartitionId, History)>,
    crash: Crash,
) {
    for (id, mut history) in histories {
        history.record_crash(crash);
        let read = check_partition(&mut history, &engine.client(), id);
        read.unwrap_or_else(|violation| panic!("{violation}"));
    }
}

/// Returns the fault rules that never matched an operation.
pub(crate) fn untriggered_fault_rules(disk: &FuseDisk) -> Vec<Rule> {
    disk.hits_per_rule().into_iter().filter(|(_, hits)| *hits == 0).map(|(rule, _)| rule).collect()
}
