//! Checks that the stream model rejects snapshots that violate a guarantee, and accepts the valid
//! ones.

use super::*;

const PARTITION: PartitionId = PartitionId::new(ADMIN_WORKLOAD_STREAM_ID, 0, 0);

fn create(topic: u32, name: u64, partitions: u32, enforce_fsync: bool) -> AdminChange {
    AdminChange::CreateTopic { topic, name, partitions, enforce_fsync }
}

fn key(nth: u32) -> BatchKey {
    BatchKey::new(7, 0, nth)
}

/// A stream model that is fed the events of a correct engine.
#[derive(Clone, Default)]
struct Fixture {
    model: StreamModel,
    next_batch_number: u32,
}

impl Fixture {
    /// Creates a model with one topic of one partition.
    fn new() -> Fixture {
        let mut fixture = Fixture::default();
        fixture.request_and_acknowledge(create(0, 1, 1, false));
        fixture
    }

    fn request(&mut self, change: AdminChange) {
        self.model
            .record_event(&Event::AdminChangeRequested(change))
            .expect("the request is valid");
    }

    fn acknowledge_change(
        &mut self,
        change: AdminChange,
        start: u64,
    ) -> Result<(), StreamViolation> {
        self.model.record_event(&Event::AdminChangeAcked { change, start_offset_after_trim: start })
    }

    fn request_and_acknowledge(&mut self, change: AdminChange) {
        self.request(change.clone());
        self.acknowledge_change(change, 0).expect("the change is valid");
    }

    fn submit(&mut self, level: Ack) -> BatchKey {
        let key = key(self.next_batch_number);
        self.next_batch_number += 1;
        self.model
            .record_event(&Event::AppendSubmitted { partition: PARTITION, key, level })
            .expect("it is new");
        key
    }

    fn acknowledge(&mut self, key: BatchKey, level: Ack, base: u64) -> Result<(), StreamViolation> {
        let appended = Appended { base_offset: base, base_timestamp: 100 + base, message_count: 2 };
        self.model.record_event(&Event::AppendAcked { partition: PARTITION, key, level, appended })
    }

    /// Submits and acknowledges `count` batches of two messages each.
    fn append(&mut self, count: u32, level: Ack) {
        for _ in 0..count {
            let key = self.submit(level);
            let base = self.first_partition().end_offset;
            self.acknowledge(key, level, base).expect("the acknowledgement is valid");
        }
    }

    fn store_offset(&mut self, offset: Option<u64>, level: Ack) {
        self.request_and_acknowledge(AdminChange::StoreOffset {
            partition: PARTITION,
            consumer_id: 0,
            offset,
            level,
        });
    }

    /// Returns the snapshot of the first partition.
    fn first_partition(&self) -> PartitionSnapshot {
        self.model.snapshot().topics[&0].partitions[0].clone()
    }

    /// Whether the model accepts this snapshot after `crash`.
    fn accepts(&self, crash: Crash, snapshot: &StreamSnapshot) -> bool {
        let mut after = self.model.clone();
        after.record_crash(crash);
        after.check_snapshot(snapshot).is_ok()
    }

    /// Whether the model accepts its own snapshot after `crash`, with `change` applied to it.
    fn accepts_changed(&self, crash: Crash, change: impl FnOnce(&mut PartitionSnapshot)) -> bool {
        self.accepts(crash, &self.snapshot_with(change))
    }

    /// Returns the model's snapshot with `change` applied to its first partition.
    fn snapshot_with(&self, change: impl FnOnce(&mut PartitionSnapshot)) -> StreamSnapshot {
        let mut snapshot = self.model.snapshot();
        change(&mut snapshot.topics.get_mut(&0).expect("it is there").partitions[0]);
        snapshot
    }
}

/// Returns a function that removes the last `count` batches from a partition's snapshot.
fn drop_last_batches(count: usize) -> impl FnOnce(&mut PartitionSnapshot) {
    move |part| {
        part.batches.truncate(part.batches.len() - count);
        part.end_offset = part.batches.last().map_or(part.start_offset, |last| last.end);
    }
}

#[test]
fn acknowledged_changes_must_survive_and_unacknowledged_ones_must_be_atomic() {
    let mut fixture = Fixture::new();
    fixture.request_and_acknowledge(create(1, 2, 2, true));
    fixture.append(2, Ack::Durable);
    let changes = [
        create(2, 3, 3, false),
        AdminChange::RenameTopic { topic: 0, name: 4 },
        AdminChange::PurgeTopic { topic: 0 },
        AdminChange::DeleteTopic { topic: 1 },
        AdminChange::AddPartitions { topic: 1, count: 1 },
        AdminChange::RemovePartitions { topic: 1, count: 2 },
    ];
    for change in changes {
        let before = fixture.model.snapshot();
        let mut requested = fixture.clone();
        let mut done = fixture.clone();
        requested.request(change.clone());
        done.request_and_acknowledge(change.clone());
        let after = done.model.snapshot();
        for crash in [Crash::Kill, Crash::PowerCut] {
            assert!(
                requested.accepts(crash, &before) && requested.accepts(crash, &after),
                "{change:?}"
            );
            assert!(
                done.accepts(crash, &after) && !done.accepts(crash, &before),
                "{change:?} undone"
            );
            assert!(!fixture.accepts(crash, &after), "{change:?} was never requested");
        }
    }
    // A partly applied change is rejected.
    fixture.request(create(2, 3, 3, false));
    let mut half = fixture.clone();
    half.model.unacknowledged.clear();
    half.request_and_acknowledge(create(2, 3, 2, false));
    assert!(!fixture.accepts(Crash::Kill, &half.model.snapshot()));
}

#[test]
fn only_a_prefix_of_the_unacknowledged_changes_may_take_effect() {
    let mut fixture = Fixture::new();
    let mut states = vec![fixture.model.snapshot()];
    let changes = [
        AdminChange::RenameTopic { topic: 0, name: 4 },
        AdminChange::AddPartitions { topic: 0, count: 1 },
    ];
    let mut all = fixture.clone();
    for change in &changes {
        fixture.request(change.clone());
        all.request_and_acknowledge(change.clone());
        states.push(all.model.snapshot());
    }
    assert!(states.iter().all(|state| fixture.accepts(Crash::PowerCut, state)));
    let mut only_second = Fixture::new();
    only_second.request_and_acknowledge(changes[1].clone());
    assert!(!fixture.accepts(Crash::PowerCut, &only_second.model.snapshot()));
}

#[test]
fn a_log_must_keep_guaranteed_batches_and_contain_no_unexpected_ones() {
    let mut fixture = Fixture::new();
    fixture.append(2, Ack::Durable);
    fixture.append(1, Ack::Written);
    fixture.append(2, Ack::Appended);
    let unacked_key = fixture.submit(Ack::Durable);
    let allowed = |crash, found: &StreamSnapshot| fixture.accepts(crash, found);
    for lost in 0..=5 {
        let found = fixture.snapshot_with(drop_last_batches(lost));
        assert_eq!(allowed(Crash::Kill, &found), lost <= 2, "{lost} were lost");
        assert_eq!(allowed(Crash::PowerCut, &found), lost <= 3, "{lost} were lost");
    }
    let add = |key, base, time| {
        fixture.snapshot_with(|part| {
            part.batches.push(BatchLocation { key, base, end: base + 1, time });
            part.end_offset = base + 1;
        })
    };
    assert!(allowed(Crash::Kill, &add(unacked_key, 10, 200)));
    let invalid_snapshots = [
        ("of no offer", add(key(99), 10, 200)),
        ("a time that went back", add(unacked_key, 10, 100)),
        ("a gap", add(unacked_key, 11, 200)),
        ("one from the middle", fixture.snapshot_with(|part| _ = part.batches.remove(1))),
        ("another in its place", fixture.snapshot_with(|part| part.batches[1].key = unacked_key)),
        ("another time", fixture.snapshot_with(|part| part.batches[4].time += 1)),
        ("less than it says", fixture.snapshot_with(|part| part.end_offset += 1)),
        ("a start that moved", fixture.snapshot_with(|part| part.start_offset = 2)),
    ];
    for (what, found) in invalid_snapshots {
        assert!(!allowed(Crash::Kill, &found), "{what}");
    }
}

#[test]
fn an_enforce_fsync_topic_must_keep_every_acknowledged_batch_and_offset() {
    let mut fixture = Fixture::default();
    fixture.request_and_acknowledge(create(0, 1, 1, true));
    fixture.append(2, Ack::Appended);
    fixture.store_offset(Some(1), Ack::Appended);
    assert!(fixture.accepts(Crash::PowerCut, &fixture.model.snapshot()));
    assert!(!fixture.accepts_changed(Crash::PowerCut, drop_last_batches(1)));
    assert!(!fixture.accepts_changed(Crash::PowerCut, |part| part.offsets_by_consumer.clear()));
}

#[test]
fn purged_or_deleted_batches_must_not_reappear() {
    let mut fixture = Fixture::new();
    fixture.append(3, Ack::Durable);
    let before = fixture.first_partition();
    fixture.request_and_acknowledge(AdminChange::PurgeTopic { topic: 0 });
    assert!(fixture.accepts(Crash::Kill, &fixture.model.snapshot()));
    assert!(!fixture.accepts_changed(Crash::Kill, |part| *part = before.clone()));
    fixture.request_and_acknowledge(AdminChange::DeleteTopic { topic: 0 });
    fixture.request_and_acknowledge(create(0, 1, 1, false));
    assert!(!fixture.accepts_changed(Crash::Kill, |part| *part = before));
}

#[test]
fn a_stored_offset_must_not_be_older_than_its_last_durable_value() {
    let mut fixture = Fixture::new();
    fixture.append(5, Ack::Durable);
    fixture.store_offset(Some(2), Ack::Durable);
    fixture.store_offset(Some(4), Ack::Written);
    fixture.store_offset(Some(6), Ack::Appended);
    fixture.request(AdminChange::StoreOffset {
        partition: PARTITION,
        consumer_id: 0,
        offset: Some(8),
        level: Ack::Durable,
    });
    let at = |fixture: &Fixture, offset: Option<u64>| {
        let found = fixture.snapshot_with(|part| {
            part.offsets_by_consumer = offset.map(|offset| (0, offset)).into_iter().collect();
        });
        fixture.accepts(Crash::PowerCut, &found)
    };
    let allowed: Vec<_> = (0..10).filter(|offset| at(&fixture, Some(*offset))).collect();
    assert_eq!((allowed, at(&fixture, None)), (vec![4, 6, 8], false));
    assert!(
        !fixture.accepts_changed(Crash::PowerCut, |part| _ = part.offsets_by_consumer.insert(1, 4))
    );
    // A deleted offset must not reappear.
    fixture.model.unacknowledged.clear();
    fixture.store_offset(None, Ack::Durable);
    assert!(at(&fixture, None) && !at(&fixture, Some(4)));
    // The offset is clamped to the last message that survived the crash.
    let mut fixture = Fixture::new();
    fixture.append(1, Ack::Durable);
    fixture.append(1, Ack::Appended);
    fixture.store_offset(Some(3), Ack::Durable);
    let clamped_to = |offset: u64| {
        fixture.snapshot_with(|part| {
            drop_last_batches(1)(part);
            part.offsets_by_consumer.insert(0, offset);
        })
    };
    assert!(fixture.accepts(Crash::Kill, &clamped_to(1)));
    assert!(
        !fixture.accepts(Crash::Kill, &clamped_to(3))
            && !fixture.accepts(Crash::Kill, &clamped_to(0))
    );
}

#[test]
fn a_trim_must_end_at_a_batch_boundary_and_keep_unconsumed_messages() {
    let mut fixture = Fixture::new();
    fixture.append(4, Ack::Durable);
    let trimmed_to = |fixture: &Fixture, start: u64| {
        fixture.snapshot_with(|part| {
            part.start_offset = start;
            part.batches.retain(|other| other.base >= start);
        })
    };
    let trim = AdminChange::Trim { partition: PARTITION, count: 1 };
    fixture.request(trim.clone());
    let allowed: Vec<_> =
        (0..9).filter(|at| fixture.accepts(Crash::Kill, &trimmed_to(&fixture, *at))).collect();
    assert_eq!(allowed, [0, 2, 4, 6, 8], "an unacknowledged trim may end at any batch boundary");
    fixture.acknowledge_change(trim.clone(), 4).expect("the trim is valid");
    assert!(fixture.accepts(Crash::Kill, &trimmed_to(&fixture, 4)));
    let mut before = trimmed_to(&fixture, 4);
    before.topics.get_mut(&0).expect("it is there").partitions[0].start_offset = 2;
    assert!(!fixture.accepts(Crash::Kill, &before));
    fixture.store_offset(Some(5), Ack::Durable);
    fixture.request(trim.clone());
    let mut other = fixture.clone();
    assert!(fixture.acknowledge_change(trim.clone(), 6).is_ok());
    assert!(other.acknowledge_change(trim, 8).is_err());
}

#[test]
fn acknowledgements_must_arrive_in_order_with_contiguous_offsets() {
    let mut fixture = Fixture::new();
    fixture.append(2, Ack::Written);
    let first = fixture.submit(Ack::Written);
    let second = fixture.submit(Ack::Written);
    assert!(fixture.clone().acknowledge(first, Ack::Written, 3).is_err(), "a gap");
    assert!(fixture.clone().acknowledge(first, Ack::Written, 2).is_err(), "a reused offset");
    assert!(fixture.clone().acknowledge(second, Ack::Written, 4).is_err(), "out of order");
    assert!(fixture.acknowledge(first, Ack::Written, 4).is_ok());
}

#[test]
fn an_accepted_snapshot_becomes_durable_and_can_be_imported_into_another_model() {
    let mut fixture = Fixture::new();
    fixture.append(3, Ack::Appended);
    fixture.store_offset(Some(1), Ack::Appended);
    let found = fixture.snapshot_with(drop_last_batches(1));
    fixture.model.record_crash(Crash::PowerCut);
    fixture.model.check_snapshot(&found).expect("the snapshot is valid");
    assert!(
        fixture.model.snapshot() == found && fixture.model.clone().check_snapshot(&found).is_ok()
    );
    assert!(!fixture.accepts_changed(Crash::PowerCut, drop_last_batches(1)));
    let mut other = Fixture::default();
    other.model.import_snapshot_unchecked(&found);
    assert!(other.accepts(Crash::PowerCut, &found));
    assert!(!other.accepts(Crash::PowerCut, &fixture.snapshot_with(drop_last_batches(1))));
}
