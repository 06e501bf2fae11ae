//! Tests of the plan for each kind of change, and of the changes that are rejected.

use corelog_format::{HeaderValue, MessagesKey, OptionsBuilder, Partitioning};
use corelog_storage::InitialHold;

use super::*;
use crate::topic::TopicConfig;

fn id(number: u32) -> Identifier<'static> {
    Identifier::Numeric(number)
}

fn name(name: &str) -> Identifier<'_> {
    Identifier::String(Name::new(name).unwrap())
}

fn topic_options(partitions: u32) -> TopicOptions {
    TopicConfig { partitions, ..TopicConfig::default() }.into()
}

/// Plans a topic in stream 0.
fn plan_topic(model: &CatalogModel, name: &str, partitions: u32) -> PlanResult<(u32, u32)> {
    model.plan_create_topic(id(0), name, &topic_options(partitions), 1)
}

/// Plans a consumer group in topic 0 of stream 0.
fn plan_group(model: &CatalogModel, name: &str) -> PlanResult<(u32, u32, u32)> {
    model.plan_create_group(id(0), id(0), name, InitialHold::Everywhere, 1)
}

/// Plans a change and applies its rows to `model`.
fn apply_change<T>(
    model: &mut CatalogModel,
    plan: impl FnOnce(&CatalogModel) -> PlanResult<T>,
) -> (T, ChangePlan) {
    let (value, plan) = plan(model).unwrap();
    for row in &plan.rows {
        model.apply(row.clone()).unwrap();
    }
    (value, plan)
}

/// Returns a model with the stream "s" and its topic "t", which has three partitions.
fn model_with_a_topic() -> CatalogModel {
    let mut model = CatalogModel::default();
    apply_change(&mut model, |m| m.plan_create_stream("s", 5));
    apply_change(&mut model, |m| m.plan_create_topic(name("s"), "t", &topic_options(3), 6));
    model
}

fn assert_rejected<T: std::fmt::Debug>(planned: PlanResult<T>, expected_error_words: &[&str]) {
    let text = planned.unwrap_err().to_string();
    assert!(
        expected_error_words.iter().all(|word| text.contains(word)),
        "{text} should have {expected_error_words:?}"
    );
}

#[test]
fn lookups_by_id_and_by_name_find_the_same_item() {
    let mut model = model_with_a_topic();
    apply_change(&mut model, |m| m.plan_create_stream("0", 7));
    for stream in [id(0), name("s")] {
        for topic in [id(0), name("t")] {
            assert_eq!(model.find_partition_id(stream, topic, 2), Some(PartitionId::new(0, 0, 2)));
            assert_eq!(model.find_partition_id(stream, topic, 3), None);
        }
    }
    assert_eq!(model.stream_info(name("0")).unwrap().id, 1, "a name of digits is a name");
    assert_eq!(model.stream_infos().len(), 2);
    let info = model.topic_info(id(0), id(0)).unwrap();
    assert_eq!((&*info.name, info.created_us, info.partitions), ("t", 6, vec![6; 3]));
    assert_eq!(model.topic_info(id(1), id(0)), None);
    assert_eq!(model.topic_infos(id(2)), None);
}

#[test]
fn names_are_free_text_of_one_to_255_bytes_and_unique() {
    let mut model = model_with_a_topic();
    for good in ["../x", ".", "..", "a/b", "/abs", "C:x", "new\nline", "nul\0", "-rf", "LOCK", "S"]
    {
        apply_change(&mut model, |m| m.plan_create_stream(good, 1));
    }
    let long = "x".repeat(255);
    let longer = "x".repeat(256);
    apply_change(&mut model, |m| m.plan_create_stream(&long, 1));
    assert_rejected(model.plan_create_stream(&longer, 1), &["256", "255"]);
    assert_rejected(model.plan_create_stream("", 1), &["name"]);
    assert_rejected(model.plan_create_stream("s", 1), &["stream 0", "\"s\"", "choose another"]);
    assert_rejected(model.plan_rename_stream(id(1), "s"), &["stream 0"]);
    assert_rejected(plan_topic(&model, "t", 1), &["topic 0", "\"t\""]);
    assert_rejected(plan_group(&model, &longer), &["256"]);
    // A topic in another stream may have the same name.
    apply_change(&mut model, |m| m.plan_create_topic(id(1), "t", &topic_options(1), 1));
    apply_change(&mut model, |m| m.plan_rename_stream(id(0), "s"));
    apply_change(&mut model, |m| m.plan_rename_stream(id(0), "free"));
    assert_eq!(model.find_stream(name("free")).unwrap().0, 0);
    assert!(model.find_stream(name("s")).is_none());
}

#[test]
fn the_error_for_a_missing_item_names_the_item() {
    let model = model_with_a_topic();
    assert_rejected(model.plan_delete_stream(name("x")), &["no stream \"x\""]);
    assert_rejected(model.plan_delete_topic(id(0), id(7)), &["no topic 7"]);
    assert_rejected(model.plan_purge_topic(id(9), id(0)), &["no stream 9"]);
    assert_rejected(model.plan_delete_group(id(0), id(0), name("g")), &["no consumer group \"g\""]);
}

#[test]
fn partitions_are_added_and_removed_at_the_highest_partition_numbers() {
    let mut model = model_with_a_topic();
    let (_, added) = apply_change(&mut model, |m| m.plan_add_partitions(id(0), id(0), 2, 9));
    let numbers: Vec<_> = added.created_partitions.iter().map(|entry| entry.id.partition).collect();
    assert_eq!((numbers, added.ended_incarnations), (vec![3, 4], vec![]));
    let (_, removed) = apply_change(&mut model, |m| m.plan_remove_partitions(id(0), id(0), 4));
    let numbers: Vec<_> =
        removed.ended_incarnations.iter().map(|ended| ended.id.partition).collect();
    assert_eq!((numbers, removed.created_partitions), (vec![1, 2, 3, 4], vec![]));
    assert_eq!(model.partition_entries().len(), 1);
    assert_rejected(
        model.plan_remove_partitions(id(0), id(0), 2),
        &["cannot delete 2 partitions", "the topic has 1"],
    );
    for count in [0, 1_001] {
        assert_rejected(model.plan_add_partitions(id(0), id(0), count, 1), &["1 to 1000"]);
        assert_rejected(model.plan_remove_partitions(id(0), id(0), count), &["1 to 1000"]);
    }
    assert_rejected(plan_topic(&model, "u", 1_001), &["1001", "0 to 1000"]);
    let (_, empty) = apply_change(&mut model, |m| plan_topic(m, "none", 0));
    assert!(empty.created_partitions.is_empty());
}

/// A topic's size limit is divided among its partitions, but each keeps at least one segment and
/// one batch.
#[test]
fn a_topic_size_limit_is_divided_among_its_partitions() {
    let mut model = CatalogModel::default();
    apply_change(&mut model, |m| m.plan_create_stream("s", 5));
    let config =
        TopicConfig { partitions: 2, max_topic_size: Some(8 << 30), ..TopicConfig::default() };
    apply_change(&mut model, |m| m.plan_create_topic(id(0), "t", &config.clone().into(), 6));
    let size_shares = |plan: &ChangePlan| -> Vec<_> {
        plan.retention_and_group_updates
            .iter()
            .map(|(_, topic_state)| topic_state.retention.sealed_bytes.unwrap())
            .collect()
    };
    let entries = model.partition_entries();
    assert!(
        entries
            .iter()
            .all(|entry| entry.retention_and_groups.retention.sealed_bytes == Some(4 << 30))
    );
    let (_, more) = apply_change(&mut model, |m| m.plan_add_partitions(id(0), id(0), 2, 1));
    assert_eq!(size_shares(&more), [2 << 30; 4]);
    let (_, many) = apply_change(&mut model, |m| m.plan_add_partitions(id(0), id(0), 996, 1));
    assert!(size_shares(&many).iter().all(|part| *part > 1 << 30), "at least a segment");
    let (_, fewer) = apply_change(&mut model, |m| m.plan_remove_partitions(id(0), id(0), 999));
    assert_eq!(size_shares(&fewer), [8 << 30]);
}

/// Notifying every partition would make it take quadratic time to add a topic's partitions in
/// steps.
#[test]
fn adding_partitions_to_a_topic_without_a_size_limit_notifies_only_the_new_ones() {
    let mut model = model_with_a_topic();
    apply_change(&mut model, |m| plan_group(m, "g"));
    let (_, more) = apply_change(&mut model, |m| m.plan_add_partitions(id(0), id(0), 2, 1));
    let notified: Vec<_> =
        more.retention_and_group_updates.iter().map(|(id, _)| id.partition).collect();
    assert_eq!(notified, [3, 4]);
    assert!(
        more.retention_and_group_updates.iter().all(|(_, topic_state)| *topic_state.groups == [0])
    );
    let (_, fewer) = apply_change(&mut model, |m| m.plan_remove_partitions(id(0), id(0), 1));
    assert!(fewer.retention_and_group_updates.is_empty());
}

/// The keys and their hashes are test vectors for Iggy's partitioning.
#[test]
fn batches_are_routed_by_partition_id_by_key_hash_or_round_robin() {
    let model = model_with_a_topic();
    let route = |partitioning: &Partitioning<'_>| {
        model.choose_partition(id(0), name("t"), partitioning).map(|found| found.partition)
    };
    let key = |key: &'static [u8]| Partitioning::MessagesKey(MessagesKey::new(key).unwrap());
    assert_eq!(route(&key(b"key1")), Some(133_378_825 % 3));
    assert_eq!(route(&key(b"a")), Some(1_426_945_110 % 3));
    assert_eq!([0, 2, 3].map(|id| route(&Partitioning::PartitionId(id))), [Some(0), Some(2), None]);
    let round: Vec<_> = (0..7).map(|_| route(&Partitioning::Balanced).unwrap()).collect();
    assert_eq!(round, [0, 1, 2, 0, 1, 2, 0]);
    assert_eq!(model.choose_partition(id(0), id(5), &Partitioning::Balanced), None);
    let mut model = model_with_a_topic();
    apply_change(&mut model, |m| plan_topic(m, "none", 0));
    for partitioning in [Partitioning::Balanced, key(b"a"), Partitioning::PartitionId(0)] {
        assert_eq!(model.choose_partition(id(0), name("none"), &partitioning), None);
    }
}

#[test]
fn a_topic_has_at_most_a_million_partitions() {
    let mut model = model_with_a_topic();
    let record =
        model.streams.get(0).unwrap().topics.get(0).unwrap().record.with_partition_count(999_999);
    model.apply(Row::Topic { stream: 0, id: 0, record: Some(record) }).unwrap();
    assert_rejected(
        model.plan_add_partitions(id(0), id(0), 2, 1),
        &["1000000 partitions per topic"],
    );
}

#[test]
fn the_numbers_of_topics_and_streams_are_limited() {
    let mut model = model_with_a_topic();
    for number in 1..TOPICS_PER_STREAM_MAX {
        apply_change(&mut model, |m| plan_topic(m, &number.to_string(), 0));
    }
    assert_rejected(plan_topic(&model, "more", 0), &["4096 topics per stream"]);
    apply_change(&mut model, |m| m.plan_delete_topic(id(0), id(17)));
    let ((_, topic), _) = apply_change(&mut model, |m| plan_topic(m, "more", 0));
    assert_eq!(topic, 17);
    for number in 1..STREAMS_MAX {
        let record = Some(StreamRecord { created_us: 1, name: number.to_string().into() });
        model.apply(Row::Stream { id: number, record }).unwrap();
    }
    assert_rejected(model.plan_create_stream("more", 1), &["1048576 streams"]);
}

#[test]
fn a_purge_creates_new_incarnations_and_keeps_groups_and_creation_times() {
    let mut model = model_with_a_topic();
    apply_change(&mut model, |m| plan_group(m, "g"));
    let before = model.partition_entries();
    let (_, purge) = apply_change(&mut model, |m| m.plan_purge_stream(id(0)));
    assert_eq!(purge.ended_incarnations.len(), 3);
    for (old, new) in before.iter().zip(&purge.created_partitions) {
        assert!(new.incarnation > before[2].incarnation && new.id == old.id);
    }
    assert_eq!(model.partition_entries(), purge.created_partitions);
    assert_eq!(model.group_infos(id(0), id(0)).unwrap().len(), 1);
    let created = model.topic_info(id(0), id(0)).unwrap().partitions;
    assert_eq!(created, [6; 3]);
}

#[test]
fn a_group_id_is_never_reused() {
    let mut model = model_with_a_topic();
    for number in 0..3 {
        let (made, _) = apply_change(&mut model, |m| plan_group(m, "g"));
        assert_eq!(made, (0, 0, number));
        let (_, deletion) =
            apply_change(&mut model, |m| m.plan_delete_group(id(0), id(0), name("g")));
        assert_eq!(
            deletion.retention_and_group_updates.len(),
            3,
            "all partitions forget what was stored for it"
        );
        assert!(
            deletion
                .retention_and_group_updates
                .iter()
                .all(|(_, topic_state)| topic_state.groups.is_empty())
        );
    }
    apply_change(&mut model, |m| plan_group(m, "g"));
    assert_rejected(plan_group(&model, "g"), &["consumer group 3"]);
    let (_, deletion) = apply_change(&mut model, |m| m.plan_delete_topic(id(0), id(0)));
    assert!(deletion.rows.iter().any(|row| matches!(row, Row::Group { id: 3, record: None, .. })));
}

#[test]
fn a_topic_update_changes_only_the_options_in_the_patch() {
    let mut model = model_with_a_topic();
    apply_change(&mut model, |m| m.plan_create_topic(id(0), "other", &topic_options(1), 6));
    let mut patch = OptionsBuilder::new();
    patch.push("message_expiry", HeaderValue::Uint64(5)).unwrap();
    apply_change(&mut model, |m| m.plan_update_topic(id(0), id(0), "renamed", &patch.block()));
    let info = model.topic_info(id(0), name("renamed")).unwrap();
    let (_, again) = model.plan_update_topic(id(0), id(0), "renamed", &patch.block()).unwrap();
    assert_eq!(again.retention_and_group_updates.len(), 3);
    for (_, topic_state) in again.retention_and_group_updates {
        assert_eq!(topic_state.retention.expiry.unwrap().as_micros(), 5);
    }
    assert_eq!(info.options.config().message_expiry.unwrap().as_micros(), 5);
    let nothing = OptionsBuilder::new();
    apply_change(&mut model, |m| m.plan_update_topic(id(0), id(0), "renamed", &nothing.block()));
    assert_eq!(model.topic_info(id(0), id(0)).unwrap(), info);
    assert_rejected(model.plan_update_topic(id(0), id(0), "other", &nothing.block()), &["topic 1"]);
    let mut fixed = OptionsBuilder::new();
    fixed.push("enforce_fsync", HeaderValue::Bool(true)).unwrap();
    assert_rejected(
        model.plan_update_topic(id(0), id(0), "t", &fixed.block()),
        &["enforce_fsync", "fixed"],
    );
}

#[test]
fn the_catalog_model_rejects_rows_that_contradict_its_state() {
    let stream = |name: &str| StreamRecord { created_us: 1, name: name.into() };
    let partition = Some(PartitionRecord { incarnation: 1, created_us: 1 });
    let at = |stream, topic, partition| PartitionId::new(stream, topic, partition);
    for row in [
        Row::Stream { id: 1, record: Some(stream("s")) },
        Row::Stream { id: 1, record: None },
        Row::Topic { stream: 1, id: 0, record: None },
        Row::Topic { stream: 0, id: 1, record: None },
        Row::Partition { id: at(0, 1, 0), record: partition },
        Row::Partition { id: at(0, 0, 4), record: partition },
        Row::Partition { id: at(0, 0, 1), record: None },
        Row::Group { stream: 0, topic: 0, id: 0, record: None },
    ] {
        let error = model_with_a_topic().apply(row.clone()).unwrap_err();
        assert!(!error.is_empty(), "{row:?}");
    }
    // Loading fails if a topic has fewer partition rows than its record states.
    let topic = model_with_a_topic().streams.get(0).unwrap().topics.get(0).unwrap().record.clone();
    let rows = [
        Row::Stream { id: 0, record: Some(stream("s")) },
        Row::Topic { stream: 0, id: 0, record: Some(topic) },
    ];
    let error = CatalogModel::load(rows, Arc::default()).unwrap_err();
    assert!(error.contains("0 of 3 partitions"), "{error}");
}
