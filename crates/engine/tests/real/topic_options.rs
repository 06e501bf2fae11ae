//! Checks the visible effect of every topic option, by comparing a topic that sets it with a topic
//! that does not. Also checks the disk space that a topic uses.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog::{Ack, Client, Engine, PartitionId, Poll, TopicConfig};
use corelog_format::{Compression, INDEX_ENTRY_LEN};
use corelog_testkit::sample_or_full_size;
use corelog_testkit::wait::until;

use crate::support::*;

/// A partition of the topic without the option under test. `PARTITION_WITH_TESTED_OPTION` belongs
/// to the topic that sets it.
const BASELINE_PARTITION: PartitionId = PARTITION;
const PARTITION_WITH_TESTED_OPTION: PartitionId = PartitionId::new(0, 1, 0);
const BOTH: [PartitionId; 2] = [BASELINE_PARTITION, PARTITION_WITH_TESTED_OPTION];

fn open_with_two_topics(
    name: &str,
    plain: TopicConfig,
    other: TopicConfig,
) -> (Engine, Client, PathBuf) {
    let dir = fresh_dir(&format!("option_{name}"));
    // Disable the periodic sync, because it would write out appends that the tests expect to stay
    // buffered.
    let (engine, client) = open_and_create_topic(builder(&dir, 1).sync_interval(None), plain);
    create_topic(&client, other);
    (engine, client, dir)
}

/// Appends `count` batches to each of the two partitions.
fn append_to_both(client: &Client, count: u64, len: usize, ack: Ack) {
    for tag in 0..count {
        for id in BOTH {
            append_one(client, id, tag, len, ack);
        }
    }
}

/// Returns a configuration with small segments and a long flush delay, so that only the tested
/// option has a visible effect.
fn base_config() -> TopicConfig {
    TopicConfig {
        segment_bytes: 1 << 20,
        flush_after: Duration::from_secs(60),
        ..TopicConfig::default()
    }
}

#[test]
fn every_topic_option_has_its_documented_effect() {
    // This pattern stops compiling when an option is added. Add a check for the new option below.
    let TopicConfig {
        partitions: _,
        compression_algorithm: _,
        message_expiry: _,
        max_topic_size: _,
        segment_bytes: _,
        enforce_fsync: _,
        messages_required_to_save: _,
        size_of_messages_required_to_save: _,
        preallocate_segments: _,
        flush_after: _,
        index_step: _,
        verify_reads: _,
    } = TopicConfig::default();
    check_partitions_and_compression();
    check_expiry_and_size_limit();
    check_segment_size_and_preallocation();
    check_flush_thresholds();
    check_enforce_fsync_option();
    check_index_step_option();
    check_verify_reads_option();
}

fn check_partitions_and_compression() {
    let other =
        TopicConfig { partitions: 3, compression_algorithm: Compression::Gzip, ..base_config() };
    let (engine, client, _) = open_with_two_topics("told", base_config(), other);
    let topic_info = |topic: u32| client.catalog().topic(0, topic).expect("it is there");
    let config = |topic| topic_info(topic).options.config().clone();
    assert_eq!((config(0).partitions, config(1).partitions), (1, 3));
    assert_eq!(config(0).compression_algorithm, Compression::None);
    assert_eq!(config(1).compression_algorithm, Compression::Gzip);
    let last = PartitionId { partition: 2, ..PARTITION_WITH_TESTED_OPTION };
    assert_eq!(append_one(&client, last, 1, 10, Ack::Written).base_offset, 0);
    let unknown = PartitionId { partition: 1, ..BASELINE_PARTITION };
    assert!(client.append(unknown, tagged_batch(1, 1, 10), Ack::Written).wait().is_err());
    engine.close_blocking().expect("nothing is wrong");
}

fn check_expiry_and_size_limit() {
    let old = TopicConfig { message_expiry: Some(Duration::from_micros(1)), ..base_config() };
    let (engine, client, dir) = open_with_two_topics("expiry", base_config(), old);
    append_to_both(&client, 60, 60_000, Ack::Appended);
    wait_for_segment_count(&dir, PARTITION_WITH_TESTED_OPTION, |count| count == 1);
    assert_eq!(segment_count(&dir, BASELINE_PARTITION), 4);
    engine.close_blocking().expect("nothing is wrong");

    // The newest sealed segment stays even if it exceeds the limit.
    let large = TopicConfig { max_topic_size: Some(1 << 20), ..base_config() };
    let (engine, client, dir) = open_with_two_topics("max_size", base_config(), large);
    append_to_both(&client, 20, 1 << 20, Ack::Appended);
    wait_for_segment_count(&dir, PARTITION_WITH_TESTED_OPTION, |count| count <= 2);
    assert_eq!(segment_count(&dir, PARTITION_WITH_TESTED_OPTION), 2, "and no others");
    assert_eq!(segment_count(&dir, BASELINE_PARTITION), 20);
    engine.close_blocking().expect("nothing is wrong");
    let _ = fs::remove_dir_all(dir);
}

fn check_segment_size_and_preallocation() {
    let larger = TopicConfig { segment_bytes: 2 << 20, ..base_config() };
    let (engine, client, dir) = open_with_two_topics("segment_size", base_config(), larger);
    append_to_both(&client, 60, 60_000, Ack::Written);
    assert_eq!(BOTH.map(|id| segment_count(&dir, id)), [4, 2]);
    engine.close_blocking().expect("nothing is wrong");

    let whole = TopicConfig { preallocate_segments: true, ..base_config() };
    let (engine, client, dir) = open_with_two_topics("preallocate", base_config(), whole);
    let len = |id| {
        append_one(&client, id, 1, 100, Ack::Written);
        let log = segment_path(&dir, id, 0);
        fs::metadata(log).expect("it is there").len()
    };
    let [plain, whole] = BOTH.map(len);
    assert!(plain < 1 << 20, "{plain} bytes");
    assert_eq!(whole, 1 << 20);
    engine.close_blocking().expect("nothing is wrong");
}

fn written_offset(client: &Client, id: PartitionId) -> u64 {
    client.watermarks(id).wait().expect("it is open").written()
}

/// An append with `Ack::Appended` stays buffered until the threshold for the message count, the
/// bytes or the delay is reached.
fn check_flush_thresholds() {
    for (name, other) in [
        ("messages", TopicConfig { messages_required_to_save: 10, ..base_config() }),
        ("size", TopicConfig { size_of_messages_required_to_save: 1_000, ..base_config() }),
        ("flush_after", TopicConfig { flush_after: Duration::from_millis(1), ..base_config() }),
    ] {
        let (engine, client, _) = open_with_two_topics(name, base_config(), other);
        append_to_both(&client, 10, 100, Ack::Appended);
        until(
            name,
            || written_offset(&client, PARTITION_WITH_TESTED_OPTION),
            |written| *written > 0,
        );
        assert_eq!(written_offset(&client, BASELINE_PARTITION), 0, "{name}");
        engine.close_blocking().expect("nothing is wrong");
    }
}

fn check_enforce_fsync_option() {
    let synced = TopicConfig { enforce_fsync: true, ..base_config() };
    let (engine, client, _) = open_with_two_topics("enforce_fsync", base_config(), synced);
    let durable = |id| {
        append_one(&client, id, 1, 100, Ack::Appended);
        client.watermarks(id).wait().expect("it is open").durable()
    };
    assert_eq!(BOTH.map(durable), [0, 1]);
    engine.close_blocking().expect("nothing is wrong");
}

fn check_index_step_option() {
    let dense = TopicConfig { index_step: 4096, ..base_config() };
    let (engine, client, dir) = open_with_two_topics("index_step", base_config(), dense);
    append_to_both(&client, 100, 5_000, Ack::Appended);
    engine.close_blocking().expect("nothing is wrong");
    let entries = |id| {
        let index = partition_dir(&dir, id).join("00000000000000000000.index");
        fs::read(index).expect("it is there").len() / INDEX_ENTRY_LEN
    };
    assert_eq!(BOTH.map(entries), [33, 100]);
}

/// A damaged payload on disk is detected, unless `verify_reads` is off. Then it is served
/// unchecked.
fn check_verify_reads_option() {
    let unverified = TopicConfig { verify_reads: false, ..base_config() };
    let (engine, client, dir) = open_with_two_topics("verify_reads", base_config(), unverified);
    // Append enough batches that recovery, which checks only the last ones, misses the damage.
    append_to_both(&client, 40, 5_000, Ack::Appended);
    engine.close_blocking().expect("nothing is wrong");
    for id in BOTH {
        overwrite(&segment_path(&dir, id, 0), 3_000, &[0xEE; 4]);
    }
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    let first = Poll::first().max_messages(2);
    assert!(client.poll(BASELINE_PARTITION, first).wait().is_err());
    assert_eq!(polled(&client, PARTITION_WITH_TESTED_OPTION, first).messages(), 2);
    engine.close_blocking().expect("nothing is wrong");
}

/// Returns the disk space allocated to the files in `dir`, in bytes.
fn allocated_bytes(dir: &Path) -> u64 {
    let files = file_names(dir, "").into_iter().map(|name| fs::metadata(dir.join(name)));
    files.map(|file| file.expect("it is there").blocks() * 512).sum()
}

/// Preallocation stays within the segment size, a sealed segment holds only its batches, and an
/// idle partition uses almost no space.
#[test]
fn disk_usage_is_bounded_per_segment_and_tiny_for_idle_partitions() {
    // Run in a child process: this test needs many descriptors, and the glommio shards of other
    // tests may have used up too many in this process.
    let Some(_) = rerun_in_child(&[]) else { return };
    for enforce_fsync in [false, true] {
        for preallocate_segments in [false, true] {
            let name = format!("space_{enforce_fsync}_{preallocate_segments}");
            let busy = TopicConfig { enforce_fsync, preallocate_segments, ..base_config() };
            let idle = TopicConfig { partitions: sample_or_full_size(100, 1_000), ..busy.clone() };
            let (engine, client, dir) = open_with_two_topics(&name, busy, idle);
            let log = partition_dir(&dir, BASELINE_PARTITION);
            for tag in 0..60 {
                append_one(&client, BASELINE_PARTITION, tag, 60_000, Ack::Written);
                let logs = file_names(&log, ".log");
                let (active, sealed) = logs.split_last().expect("there is always one");
                let blocks = |file: &String| {
                    let file = fs::metadata(log.join(file)).expect("it is there");
                    (file.blocks() * 512, file.len())
                };
                let (taken, len) = blocks(active);
                let most = (1 << 20) + (64 << 10);
                assert!(taken <= most && len <= most, "{name}: {taken} of {len} bytes");
                for (taken, len) in sealed.iter().map(blocks) {
                    // ext4 uses an extra block for the extent tree of a file that ever had more
                    // than four extents.
                    let most = len.next_multiple_of(4096) + 4096;
                    assert!(taken <= most, "{name}: {taken} of {len} bytes");
                    assert!(len >= 1 << 20, "{name}: {len} bytes");
                }
            }
            for partition in [0, 1, 50, 99] {
                let taken = allocated_bytes(&partition_dir(
                    &dir,
                    PartitionId { partition, ..PARTITION_WITH_TESTED_OPTION },
                ));
                // Only the manifest, which consists of two 4 KiB slots, uses space.
                assert!(taken <= 8_192, "{name}: {taken} bytes of an idle partition");
            }
            engine.close_blocking().expect("nothing is wrong");
        }
    }
}
