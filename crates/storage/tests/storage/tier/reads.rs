//! Polls of evicted segments, and what they fetch.

use corelog_format::FileKind;
use corelog_io::task::join_all;

use super::TestWorld;
use crate::common::*;

#[test]
fn segment_and_index_are_uploaded_verbatim() {
    let mut world = TestWorld::new();
    (world.config.local_bytes, world.config.part_bytes) = (u64::MAX, 256 << 10);
    world.sim.run(async {
        // The bucket's index has an entry per 64 KiB, so with larger batches it equals the local one.
        world.append_segment(&world.start_node().await, &mut LogModel::default(), 6, 70_000).await;
        for (kind, path) in [(FileKind::Log, log_file(0)), (FileKind::Index, index_file(0))] {
            let key = world.object_key(0, kind);
            let object = world.store.with(|objects| objects[&key].clone());
            assert!(object == world.sim.disk().contents(path).unwrap(), "{kind:?}");
        }
    });
}

#[test]
fn polls_return_the_same_results_before_and_after_eviction() {
    TestWorld::new().run(async |world| {
        let node = world.open_node_without_claiming_bucket().await;
        let mut model = LogModel::default();
        for (batches, len) in [(3, 10), (25, 100_000), (1, 3_000_000), (4, 500)] {
            world.append_segment(&node, &mut model, batches, len).await;
        }
        let times = model.batches.iter().map(|(_, appended)| appended.base_timestamp);
        let starts = times.flat_map(|time| [time, time + 1].map(From::Timestamp));
        let starts: Vec<From> = starts
            .chain((0..=model.end_offset()).map(From::Offset))
            .chain([From::Last(9)])
            .collect();
        let mut before = Vec::new();
        for from in &starts {
            before.push(poll(&node.log, *from, 1, 1 << 20).await.unwrap());
        }
        world.claim_bucket(&node).await.unwrap();
        world.sleep_secs(2).await;
        assert_eq!(node.tier_stats().evicted_segments, 4);
        for (from, before) in starts.iter().zip(before) {
            assert!(poll(&node.log, *from, 1, 1 << 20).await.unwrap() == before, "{from:?}");
        }
        let sliced = poll(&node.log, From::Offset(1), 4, 1 << 20).await.unwrap();
        let counts = Vec::from_iter(sliced.batches().iter().map(|it| it.header().message_count));
        assert_eq!(counts, [1, 2, 1]);
        node.assert_serves(&model).await;
    });
}

#[test]
fn concurrent_readers_fetch_little_extra_data_and_respect_the_cache_limit() {
    // Each case has the number of readers, the distance between their starts in batches, the
    // batches that each reads, and the cache size in MiB.
    for (readers, apart, batches_per_reader, cache_mib) in
        [(16, 0, 1_600, 128), (16, 100, 100, 128), (160, 10, 10, 32), (16, 100, 100, 4)]
    {
        let mut world = TestWorld::new();
        world.config.cache_bytes = cache_mib << 20;
        world.sim.run(async {
            let (node, _) = world.start_with_segments(1, 1_600, 32_700).await;
            world.sleep_secs(5).await;
            let node = &node;
            let read = async |reader: u64| {
                for batch in reader * apart..reader * apart + batches_per_reader {
                    let got = poll(&node.log, From::Offset(2 * batch), 2, 1).await.unwrap();
                    assert_eq!(got.message_count, 2);
                    assert!(node.tier_stats().cache_bytes <= (cache_mib as u64 + 1) << 20);
                }
            };
            join_all((0..readers).map(read)).await;
            let stats = node.tier_stats();
            let distinct = 1_600 * 65_752;
            assert_eq!(stats.served_bytes, readers * batches_per_reader * 65_752);
            assert!(stats.fetched_bytes <= distinct * 5 / 4, "{readers} readers: {stats:?}");
        });
    }
}

#[test]
fn without_a_store_evicted_messages_are_counted_but_cannot_be_polled() {
    TestWorld::new().run(async |world| {
        let (node, _) = world.start_with_evicted_segments(2).await;
        let figures = node.log.figures().await;
        assert_eq!((figures.segments, figures.messages, figures.bytes), (3, 20, 23_520));
        node.log.close().await.unwrap();
        let log = open(world.sim.platform(), LogConfig::default()).await;
        assert_eq!(log.figures().await, figures);
        let Err(PollError::Io(error)) = poll(&log, From::First, 1, 1).await else { panic!() };
        assert!(error.to_string().contains("none is configured"), "{error}");
    });
}

#[test]
fn a_partly_cached_short_segment_can_be_read_to_its_end() {
    let mut world = TestWorld::new();
    world.config.cache_bytes = 2 << 20;
    world.sim.run(async {
        let (node, _) = world.start_with_segments(6, 10, 40_000).await;
        join_all((0..6).map(|segment| poll(&node.log, From::Offset(20 * segment + 4), 1, 1))).await;
        world.sleep_secs(10).await;
        let before = node.tier_stats().fetches;
        assert_eq!(poll_one(&node.log, From::Offset(119)).await.next_offset, 120);
        assert_eq!(node.tier_stats().fetches, before + 1);
    });
}
