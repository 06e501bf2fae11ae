//! A test fixture: partitions that share a journal on the simulated disk, and their expected
//! contents.

use std::cell::RefCell;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use corelog_format::{JOURNAL_RING_AT, JournalHead, JournalRecord, SLOT_LEN, scan_journal};
use corelog_storage::{
    Journal, JournalConfig, JournalNotice, JournalStats, OpenError, OpenReport, Recovered,
};

use crate::common::*;

pub(super) const JOURNAL_FILE: &str = "/journal/0.journal";
/// The size of the journal's ring, in bytes.
pub(super) const RING_BYTES: u64 = 256 << 10;

#[derive(Clone)]
pub(super) struct ShardSetup {
    pub(super) partition_count: usize,
    pub(super) max_partitions_without_journal: usize,
    pub(super) config: LogConfig,
    pub(super) limits: SharedLimits,
    pub(super) accepts_journal_loss: bool,
    /// The size to which the ring grows.
    pub(super) grows_to: Option<u64>,
}

impl ShardSetup {
    /// Returns a setup in which every small batch is journaled.
    pub(super) fn new(partitions: usize) -> ShardSetup {
        ShardSetup {
            partition_count: partitions,
            max_partitions_without_journal: 0,
            config: small_segment_config(),
            limits: SharedLimits::default(),
            accepts_journal_loss: false,
            grows_to: None,
        }
    }

    pub(super) fn enforcing_fsync(mut self, enforce_fsync: bool) -> ShardSetup {
        self.config.enforce_fsync = enforce_fsync;
        self
    }

    pub(super) fn start(self, sim: &Sim) -> TestShard<'_> {
        sim.disk().put("/journal/other", b"").unwrap();
        let models = vec![LogModel::default(); self.partition_count];
        let shard = TestShard::open(sim, self, models);
        assert!(shard.recovered_journal.is_absent);
        shard.replace_journal();
        shard
    }
}

/// An append whose reply may still be pending.
pub(super) struct PendingAppend {
    partition: usize,
    bytes: Bytes,
    pub(super) reply: AppendReply,
}

pub(super) struct TestShard<'a> {
    sim: &'a Sim,
    pub(super) setup: ShardSetup,
    pub(super) shared: Shared<SimPlatform>,
    pub(super) journal: Journal<SimPlatform>,
    pub(super) logs: Vec<Log>,
    /// The acknowledged batches of each partition.
    pub(super) models: Vec<LogModel>,
    pub(super) open_reports: Vec<OpenReport>,
    /// The result of reading the previous run's journal. Its `replays` for these partitions have
    /// been removed and applied.
    pub(super) recovered_journal: Recovered,
    journal_notices: Rc<RefCell<Vec<&'static str>>>,
    rng: Rng,
}

pub(super) fn incarnation_of(partition: usize) -> u64 {
    10 + partition as u64
}

/// Returns the directory of a partition, for matching its files' paths.
pub(super) fn partition_dir(partition: usize) -> String {
    format!("/p{partition}/")
}

impl<'a> TestShard<'a> {
    fn open(sim: &'a Sim, setup: ShardSetup, models: Vec<LogModel>) -> Self {
        TestShard::try_open(sim, setup, models).unwrap()
    }

    /// Reads the old journal and opens the partitions, as the engine does. `Err(None)` means that
    /// the simulation halted.
    pub(super) fn try_open(
        sim: &'a Sim,
        setup: ShardSetup,
        models: Vec<LogModel>,
    ) -> Result<Self, Option<OpenError>> {
        let shared = Shared::new(sim.platform().clone(), setup.limits.clone());
        let notices = Rc::new(RefCell::new(Vec::new()));
        let seen = Rc::clone(&notices);
        let journal = Journal::new(shared.clone(), move |notice| {
            seen.borrow_mut().push(match notice {
                JournalNotice::Failed(_) => "failed",
                JournalNotice::Stalled => "stalled",
                JournalNotice::Resumed => "resumed",
                other => panic!("{other:?}"),
            });
        });
        let mut recovered = sim.run(journal.read(Path::new(JOURNAL_FILE))).unwrap();
        let mut logs = Vec::new();
        let mut reports = Vec::new();
        for number in 0..setup.partition_count {
            let incarnation = incarnation_of(number);
            let may_have_lost = recovered.may_have_lost(incarnation) && !setup.accepts_journal_loss;
            let mut replay = recovered.replays.remove(&incarnation).unwrap_or_default();
            if may_have_lost {
                replay = replay.in_doubt(recovered.loss.clone().unwrap());
            }
            journal.restore(incarnation, replay);
            let place =
                Location { dir: format!("/p{number}").into(), incarnation, ..default_location() };
            let config = setup.config.clone();
            let opening = Log::open_journaled(shared.clone(), journal.clone(), place, config);
            let (log, report) = sim.run_until_halt(1 << 24, opening).ok_or(None)??;
            logs.push(log);
            reports.push(report);
        }
        let rng = Rng::new(sim.steps());
        Ok(TestShard {
            sim,
            setup,
            shared,
            journal,
            logs,
            models,
            open_reports: reports,
            recovered_journal: recovered,
            journal_notices: notices,
            rng,
        })
    }

    /// Replaces the old journal, which must have been replayed already, and starts the new one.
    pub(super) fn replace_journal(&self) {
        assert_eq!(self.stats().replays, 0);
        if self.sim.disk().exists(JOURNAL_FILE) {
            self.sim.disk().delete(JOURNAL_FILE).unwrap();
        }
        let bytes = self.setup.grows_to.unwrap_or(RING_BYTES);
        let mut config = JournalConfig::new(JOURNAL_FILE.into(), bytes, self.sim.steps());
        config.grows = self.setup.grows_to.is_some();
        config.direct_partitions = self.setup.max_partitions_without_journal;
        self.sim.run(self.journal.create(&config)).unwrap();
        self.journal.start();
    }

    /// Calls `crash` to end the current run, then reopens everything and keeps the old journal.
    pub(super) fn restart(self, crash: impl FnOnce()) -> Self {
        crash();
        let TestShard { sim, setup, models, shared, journal, logs, .. } = self;
        drop((shared, journal, logs));
        TestShard::open(sim, setup, models)
    }

    pub(super) fn restart_after_power_cut(self) -> Self {
        let sim = self.sim;
        self.restart(|| sim.disk().power_cut(sim.steps()))
    }

    /// Asserts that every acknowledged batch is served, both now and after a power cut.
    pub(super) fn assert_survives_power_cut(self) -> Self {
        self.assert_all_partitions_match_models();
        let shard = self.restart_after_power_cut();
        assert!(shard.recovered_journal.loss.is_none(), "{:?}", shard.recovered_journal.loss);
        assert_eq!(shard.recovered_journal.damaged_batches, 0);
        for report in &shard.open_reports {
            assert!(report.damage.is_empty() && !report.read_only, "{report:?}");
            assert_eq!(report.altered, None);
        }
        shard.assert_all_partitions_match_models();
        shard
    }

    /// Closes the partitions and the journal. Returns whether every partition closed cleanly.
    pub(super) fn try_close(&self) -> bool {
        let failed = self.logs.iter().filter(|log| self.sim.run(log.close()).is_err()).count();
        self.sim.run(self.journal.close()).unwrap();
        failed == 0
    }

    pub(super) fn reopen(&mut self, partition: usize) {
        let (log, report) = self.sim.run(self.logs[partition].reopen()).unwrap();
        assert_eq!(report.damage, []);
        self.logs[partition] = log;
    }

    pub(super) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.sim.run(future)
    }

    pub(super) fn sleep_ms(&self, millis: u64) {
        self.sim.run(async { self.sim.clock().sleep(Duration::from_millis(millis)).await });
    }

    /// Appends one batch to each of `partitions`, all in one event-loop iteration.
    pub(super) fn start_appends(
        &mut self,
        partitions: Range<usize>,
        sizes: &[usize],
        ack: Ack,
    ) -> Vec<PendingAppend> {
        let send = |partition: usize| {
            let bytes = batch(self.rng.next_u64(), sizes);
            PendingAppend { partition, reply: append(&self.logs[partition], &bytes, ack), bytes }
        };
        self.sim.run(async { partitions.map(send).collect() })
    }

    /// Waits for the replies, adds the acknowledged batches to the models, and returns the errors.
    /// It always sleeps at least once, so that consecutive appends do not look like a burst, which
    /// would bypass the journal.
    pub(super) fn await_replies(&mut self, sent: Vec<PendingAppend>) -> Vec<AppendError> {
        let all_replied = |_| {
            self.sleep_ms(5);
            sent.iter().all(|sent| sent.reply.get().is_some())
        };
        assert!((0..4_000).any(all_replied), "no response: {:?}", self.stats());
        let mut errors = Vec::new();
        for PendingAppend { partition, bytes, reply } in sent {
            match reply.get().unwrap() {
                Ok(appended) => {
                    assert_eq!(appended.base_offset, self.models[partition].end_offset());
                    self.models[partition].push(bytes, appended);
                }
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    /// Appends a durable message of `len` bytes to each of `partitions`, and returns the errors.
    pub(super) fn try_append_to_each(
        &mut self,
        partitions: Range<usize>,
        len: usize,
    ) -> Vec<AppendError> {
        let sent = self.start_appends(partitions, &[len], Ack::Durable);
        self.await_replies(sent)
    }

    pub(super) fn append_to_each(&mut self, partitions: Range<usize>, sizes: &[usize], ack: Ack) {
        let sent = self.start_appends(partitions, sizes, ack);
        let errors = self.await_replies(sent);
        assert!(errors.is_empty(), "{errors:?}");
    }

    /// Appends `count` rounds of one durable message of `len` bytes per partition. Each round forms
    /// its own journal group.
    pub(super) fn append_rounds(&mut self, count: usize, partitions: Range<usize>, len: usize) {
        (0..count).for_each(|_| self.append_to_each(partitions.clone(), &[len], Ack::Durable));
    }

    /// Checks that the partition holds exactly the acknowledged batches.
    pub(super) fn assert_partition_matches_model(&self, partition: usize) {
        let log = &self.logs[partition];
        let model = &self.models[partition];
        assert_eq!(log.watermarks().appended(), model.end_offset(), "partition {partition}");
        self.sim.run(model.assert_matches(log, &mut Rng::new(partition as u64)));
    }

    pub(super) fn assert_all_partitions_match_models(&self) {
        (0..self.logs.len()).for_each(|partition| self.assert_partition_matches_model(partition));
    }

    pub(super) fn stats(&self) -> JournalStats {
        self.journal.stats()
    }

    pub(super) fn journal_notices(&self) -> Vec<&'static str> {
        self.journal_notices.borrow().clone()
    }

    pub(super) fn replayed_batch_counts(&self) -> Vec<u64> {
        self.open_reports.iter().map(|report| report.replayed_batches).collect()
    }

    fn find_record(&self, partition: usize, offset: u64) -> JournalRecord {
        let bytes = self.sim.disk().contents(JOURNAL_FILE).unwrap();
        let (slots, ring) = bytes.split_at(JOURNAL_RING_AT as usize);
        let (head, _) = JournalHead::pick(&slots[..SLOT_LEN], &slots[SLOT_LEN..]).unwrap().unwrap();
        let mut records = scan_journal(&head, ring, &[]).records.into_iter();
        let key = (incarnation_of(partition), offset);
        records.find(|record| (record.incarnation, record.base_offset) == key).expect("journaled")
    }

    /// Returns the position of a batch's record header in the journal file.
    pub(super) fn record_header_position(&self, partition: usize, offset: u64) -> u64 {
        JOURNAL_RING_AT + self.find_record(partition, offset).position % RING_BYTES
    }

    /// Returns the position of a batch's last payload byte in the journal file.
    pub(super) fn last_payload_byte_position(&self, partition: usize, offset: u64) -> u64 {
        JOURNAL_RING_AT + self.find_record(partition, offset).batch.end as u64 - 1
    }
}
