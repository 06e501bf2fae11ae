//! The disk space that topics take with the default settings.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corelog::error::ChangeError;
use corelog::internal::OptionError;
use corelog::{Ack, Engine, Topic, TopicConfig};
use corelog_format::{INDEX_ENTRY_LEN, index_file_name};
use corelog_testkit::wait::until;

use crate::support::*;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The space of `path` and everything below it, as `du` counts it.
fn used_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let own = fs::metadata(path).map_or(0, |it| it.blocks() * 512);
    own + entries.map(|entry| used_bytes(&entry.path())).sum::<u64>()
}

fn segment_lens(dir: &Path, topic: &Topic) -> Vec<u64> {
    let entries = fs::read_dir(partition_dir(dir, topic.id().unwrap())).unwrap().flatten();
    let segments = entries.filter(|it| it.path().extension().is_some_and(|it| it == "log"));
    segments.filter_map(|it| Some(it.metadata().ok()?.len())).collect()
}

fn append_kib(topic: &Topic, batches: u64, kib: u64) {
    let topic = topic.with_ack(Ack::Written);
    let payload = vec![7; (kib * KIB) as usize];
    (0..batches).for_each(|_| _ = topic.append(&payload[..]).wait().unwrap());
}

#[test]
fn a_trim_frees_most_of_a_small_log_unless_its_segment_size_is_set() {
    let dir = fresh_dir("footprint_trimmed_log");
    let engine = builder(&dir, 1).open().unwrap();
    let fixed = TopicConfig { segment_bytes: 64 * MIB, ..TopicConfig::default() };
    for (name, config, mib) in
        [("default", TopicConfig::default(), 2..=4), ("fixed", fixed, 34..=64)]
    {
        let log = engine.topic_with("wal", name, config).wait().unwrap();
        append_kib(&log, 33, 1024);
        log.trim(32).wait().unwrap();
        let lens = segment_lens(&dir, &log);
        assert!(matches!(lens[..], [len] if mib.contains(&len.div_ceil(MIB))), "{name}: {lens:?}");
    }
}

#[test]
fn a_size_limit_is_refused_with_the_least_one_that_the_topic_stays_near() {
    let dir = fresh_dir("footprint_size_limit");
    let engine = builder(&dir, 1).open().unwrap();
    let config = default_partitions(4);
    let topic = engine.topic_with("shop", "carts", config.clone()).wait().unwrap();
    let limited = TopicConfig { max_topic_size: Some(MIB), ..config };
    for error in [
        topic.set_max_bytes(MIB).wait().unwrap_err(),
        engine.topic_with("shop", "limited", limited).wait().unwrap_err(),
    ] {
        let Some(ChangeError::Option(OptionError::LimitTooLow { least, .. })) =
            error.downcast_ref()
        else {
            panic!("{error}");
        };
        assert_eq!(*least, 4 * MIB);
    }
    topic.set_max_bytes(4 * MIB).wait().unwrap();
    for number in 0..4 {
        let partition = topic.partition(number).unwrap();
        append_kib(&partition, 60, 31);
        let bytes = || segment_lens(&dir, &partition).iter().sum::<u64>();
        until("it is near its share", bytes, |bytes| (MIB * 3 / 4..=MIB * 5 / 4).contains(bytes));
    }
}

#[test]
fn a_topic_with_one_small_message_has_one_block_of_data() {
    let dir = fresh_dir("footprint_small_topic");
    let engine = Engine::open(&dir).unwrap();
    let topic = engine.topic("shop", "orders").unwrap();
    topic.append("one").wait().unwrap();
    assert_eq!(segment_lens(&dir, &topic), [4 * KIB]);
    let index = partition_dir(&dir, topic.id().unwrap()).join(index_file_name(0));
    engine.close_blocking().unwrap();
    assert_eq!(fs::read(&index).unwrap(), []);
    // Three directories, the manifest's two slots, and the segment.
    let used = used_bytes(&dir.join("streams/0/topics/0"));
    assert!(used <= 24 * KIB, "{used}");

    // A damaged index is emptied, and gets its entry once the segment has outgrown a block.
    for (kib, len) in [(0, 0), (4, INDEX_ENTRY_LEN)] {
        fs::write(&index, [0xEE; 7]).unwrap();
        let engine = Engine::open(&dir).unwrap();
        append_kib(&engine.topic("shop", "orders").unwrap(), kib.min(1), kib);
        engine.close_blocking().unwrap();
        assert_eq!(fs::read(&index).unwrap().len(), len, "{kib}");
    }
}
