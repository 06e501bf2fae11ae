//! Eviction and its leftovers never cost a sound batch.

use corelog_format::BatchHeader;
use corelog_format::tier::Fork;
use corelog_io::sim::{Fault, errno};
use corelog_io::task::then;
use corelog_io::{IoOp, Platform, Spawn};
use corelog_storage::{From, OnGap, Policy, PollError};

use super::*;
use crate::common::{as_stored, index_file, log_file, logs, poll};

/// The offsets that a consumer gets if it skips damage.
async fn served(node: &Node) -> Vec<u64> {
    let (mut policy, mut offsets, mut next) = (Policy::default(), Vec::new(), 0);
    policy.on_gap = OnGap::Skip;
    node.log.set_policy(policy);
    while next < node.log.bounds().end {
        let got = poll(&node.log, From::Offset(next), u32::MAX, 1 << 20).await.unwrap();
        offsets.extend(
            got.batches()
                .iter()
                .flat_map(|it| it.first_offset()..it.header().end_offset().unwrap()),
        );
        next = got.next;
    }
    offsets
}

/// Evicts three segments and closes. Returns the key and the bytes of the second.
async fn evicted(world: &World) -> (String, Vec<u8>) {
    world.with_segments(3).await.0.log.close().await.unwrap();
    let key = world.key(1, FileKind::Log);
    (key.clone(), world.object(&key))
}

fn flip(world: &World, key: &str) {
    let mut bytes = world.object(key);
    bytes[3_000] ^= 1;
    world.store.with(|objects| objects.insert(key.to_owned(), bytes.into()));
}

#[test]
fn a_file_that_is_put_back_replaces_its_lost_object_before_any_poll_skips() {
    for damage in [World::remove, flip] {
        let world = World::new();
        world.sim.run(async {
            let (key, bytes) = evicted(&world).await;
            damage(&world, &key);
            world.sim.disk().put(log_file(10), &bytes).unwrap();
            let node = world.start().await;
            assert_eq!(served(&node).await, Vec::from_iter(0..30));
            world.sleep(10).await;
            assert_eq!(world.object(&world.key(1, FileKind::Log)), bytes);
            assert_eq!((logs(&world.sim), node.stats().damaged_objects), (vec![30], 0));
        });
    }
}

#[test]
fn a_leftover_of_eviction_stays_until_its_object_is_verified() {
    let world = World::new();
    world.sim.run(async {
        let (_, bytes) = evicted(&world).await;
        world.sim.disk().put(log_file(10), &bytes).unwrap();
        let node = world.start().await;
        world.take_down(Duration::ZERO);
        world.sleep(10).await;
        assert_eq!(logs(&world.sim), [10, 30]);
        world.bring_up();
        world.sleep(20).await;
        assert_eq!((logs(&world.sim), node.stats().uploaded_segments), (vec![30], 0));
    });
}

#[test]
fn a_file_of_another_history_is_kept_and_not_served() {
    let world = World::new();
    world.sim.run(async {
        world.remove(&evicted(&world).await.0);
        world
            .sim
            .disk()
            .put(log_file(10), &as_stored(&batch(1, &[5; 10]), PARTITION, 10, 77))
            .unwrap();
        let node = world.start().await;
        assert_eq!(served(&node).await, Vec::from_iter((0..10).chain(20..30)));
        world.sleep(10).await;
        assert_eq!((logs(&world.sim), node.stats().damaged_objects), (vec![10, 30], 1));
    });
}

#[test]
fn a_damaged_object_is_remembered_across_a_restart() {
    let world = World::new();
    world.sim.run(async {
        flip(&world, &evicted(&world).await.0);
        for is_polled in [true, false, false] {
            let node = world.start().await;
            assert!(!is_polled || served(&node).await.len() == 28);
            world.sleep(5).await;
            assert_eq!(node.stats().damaged_objects, 1);
            node.log.close().await.unwrap();
        }
    });
}

#[test]
fn without_an_index_the_bucket_serves_what_the_disk_served_after_a_damaged_header() {
    // One byte of the header, or the header and the frames after it.
    for len in [1, 1_000] {
        let mut world = World::keeping();
        let expected = Vec::from_iter((0..2).chain(4..80));
        world.sim.run(async {
            let node = world.open().await;
            world.segment(&node, &mut Model::default(), 40, 20_000).await;
            node.log.close().await.unwrap();
            world.sim.disk().overwrite(log_file(0), 40_352 + 100, &vec![1; len]).unwrap();
            world.sim.disk().delete(index_file(0)).unwrap();
            let node = world.open().await;
            assert_eq!(served(&node).await, expected);
            node.log.close().await.unwrap();
        });
        world.config.local_bytes = 0;
        world.sim.run(async {
            let node = world.start().await;
            world.sleep(10).await;
            assert_eq!((logs(&world.sim), served(&node).await), (vec![80], expected));
            assert_eq!(node.stats().damaged_objects, 1, "eviction does not forget the damage");
        });
    }
}

#[test]
fn a_disk_that_delays_the_comparison_with_the_bucket_makes_no_poll_report_a_loss() {
    for fault in [Fault::delay(Duration::from_secs(15)), Fault::fail(errno::EMFILE)] {
        let world = World::keeping();
        world.sim.run(async {
            world.published().await;
            world.sim.disk().put(log_file(0), &[]).unwrap();
            world.sim.disk().delete(place().dir.join("tier-manifest")).unwrap();
            let fault = world.sim.disk().inject(fault.of(IoOp::Open).on("10.log").for_ever());
            let node = world.start().await;
            let early = poll(&node.log, From::Offset(0), 1, 1).await;
            assert!(matches!(early, Ok(_) | Err(PollError::Fetching)), "{:?}", early.err());
            world.sim.disk().lift(fault);
            world.sleep(60).await;
            assert_eq!(served(&node).await, Vec::from_iter(0..30));
        });
    }
}

#[test]
fn a_file_that_was_empty_at_its_upload_can_be_put_back() {
    for stamped_us in [None, Some(77), Some(u64::MAX / 4)] {
        let world = World::new();
        world.sim.run(async {
            let (node, mut model, disk) = (world.open().await, Model::default(), world.sim.disk());
            for _ in 0..3 {
                world.segment(&node, &mut model, 5, 1_000).await;
            }
            node.log.close().await.unwrap();
            let other = stamped_us.map(|us| as_stored(&batch(1, &[5; 10]), PARTITION, 10, us));
            let returned = other.unwrap_or(disk.contents(log_file(10)).unwrap().into());
            disk.put(log_file(10), &[]).unwrap();
            let node = world.start().await;
            world.sleep(10).await;
            assert_eq!((logs(&world.sim), served(&node).await.len()), (vec![30], 20));
            node.log.close().await.unwrap();
            disk.put(log_file(10), &returned).unwrap();
            let node = world.start().await;
            world.sleep(10).await;
            let expected = if stamped_us.is_none() { (vec![30], 30) } else { (vec![10, 30], 20) };
            assert_eq!((logs(&world.sim), served(&node).await.len()), expected);
        });
    }
}

#[test]
fn damage_is_recorded_before_a_poll_reports_it() {
    for (world, is_local) in [(World::new(), false), (World::keeping(), true)] {
        world.sim.run(async {
            world.published().await;
            let (node, disk) = (world.start().await, world.sim.disk());
            world.sleep(2).await;
            flip(&world, &world.key(1, FileKind::Log));
            is_local.then(|| disk.overwrite(log_file(10), 3_000, b"damage").unwrap());
            disk.inject(Fault::delay(Duration::from_millis(500)).of(IoOp::Open).on(".damaged"));
            let polled = poll(&node.log, From::Offset(12), 1, 1).await;
            assert!(matches!(polled, Err(PollError::Corrupt { .. })));
            assert!(disk.exists(log_file(10).with_extension("damaged")), "local: {is_local}");
        });
    }
}

/// Reduced from a seed of the simulator. The object after the damaged file fails with a conflict,
/// because it is missing while the bucket's manifest is damaged.
#[test]
fn a_lookup_by_time_after_a_damaged_file_needs_no_later_object() {
    let world = World::keeping();
    world.sim.run(async {
        let model = world.published().await;
        let (node, disk) = (world.start().await, world.sim.disk());
        world.sleep(2).await;
        disk.put(log_file(10), &[]).unwrap();
        // No repair hides the fault.
        disk.inject(Fault::fail(errno::ENOSPC).on("repair.tmp").for_ever());
        world.remove(&world.key(2, FileKind::Log));
        world.store.with(|objects| objects.insert(manifest_key(3), "damaged".into()));
        let time = From::Timestamp(model.batches[10].1.base_timestamp);
        assert_eq!(poll(&node.log, time, 1, 1).await.unwrap().next, 21);
    });
}

#[test]
fn a_scrub_does_not_take_a_postponed_repair_for_a_failed_one() {
    let world = World::keeping();
    world.sim.run(async {
        let log = world.with_published().await.0.log;
        world.sim.disk().put(log_file(10), &[]).unwrap();
        let backup = log.snapshot().await.unwrap();
        let running = world.sim.clock().sleep(Duration::from_secs(2));
        world.sim.platform().spawn().spawn(then(running, |()| drop(backup)));
        assert_eq!(crate::common::scrub(&log, u64::MAX).await, (1, 1));
    });
}

/// Writes four segments, and deletes the `missing` ones before the first upload. Returns the bytes of all.
async fn uploaded_without(world: &World, missing: &[u64]) -> [Vec<u8>; 4] {
    let (node, mut model, disk) = (world.open().await, Model::default(), world.sim.disk());
    for _ in 0..4 {
        world.segment(&node, &mut model, 5, 1_000).await;
    }
    node.log.close().await.unwrap();
    let files = [0, 10, 20, 30].map(|base| disk.contents(log_file(base)).unwrap());
    missing.iter().for_each(|base| disk.delete(log_file(*base)).unwrap());
    assert_eq!(run_once(world).await.0.len(), 40 - 10 * missing.len());
    files
}

/// Starts and stops a node. Returns what it serves at once, and its number of damaged objects at the end.
async fn run_once(world: &World) -> (Vec<u64>, u64) {
    let node = world.start().await;
    let offsets = served(&node).await;
    world.sleep(30).await;
    assert_eq!(served(&node).await, offsets);
    let damaged = node.stats().damaged_objects;
    node.log.close().await.unwrap();
    (offsets, damaged)
}

#[test]
fn files_that_were_deleted_before_their_upload_can_be_put_back_in_any_order() {
    let cases: [&[u64]; 8] =
        [&[0], &[10], &[30], &[0, 10], &[10, 0], &[10, 20], &[20, 10, 30], &[10, 30, 0, 20]];
    for (missing, at_once) in cases.into_iter().flat_map(|it| [(it, 1), (it, 4)]) {
        let world = World::new();
        world.sim.run(async {
            let (files, mut left) = (uploaded_without(&world, missing).await, missing);
            for returned in missing.chunks(at_once) {
                for base in returned {
                    world.sim.disk().put(log_file(*base), &files[*base as usize / 10]).unwrap();
                }
                left = &left[returned.len()..];
                let expected = Vec::from_iter((0..40).filter(|it| !left.contains(&(it / 10 * 10))));
                assert_eq!(run_once(&world).await.0, expected, "{returned:?} of {missing:?}");
                assert_eq!(logs(&world.sim), [40], "{returned:?} of {missing:?}");
            }
            assert_eq!(run_once(&world).await, (Vec::from_iter(0..40), 0), "{missing:?}");
        });
    }
}

#[test]
fn a_file_that_is_put_back_between_upload_and_eviction_is_uploaded() {
    for base in [0, 10, 30] {
        let mut world = World::keeping();
        let files = world.sim.run(uploaded_without(&world, &[base]));
        world.sim.disk().put(log_file(base), &files[base as usize / 10]).unwrap();
        world.config.local_bytes = 0;
        assert_eq!(world.sim.run(run_once(&world)), (Vec::from_iter(0..40), 0), "{base}");
        assert_eq!(logs(&world.sim), [40], "{base}");
    }
}

#[test]
fn a_file_that_does_not_fit_between_its_neighbours_is_kept_and_not_served() {
    let world = World::new();
    world.sim.run(async {
        let (files, disk) = (uploaded_without(&world, &[10]).await, world.sim.disk());
        let [before, own, after, _] =
            files.each_ref().map(|it| BatchHeader::parse(it).unwrap().base_timestamp);
        let file = |us, messages| as_stored(&batch(1, &vec![5; messages]), PARTITION, 10, us);
        let assert_refused = async |bytes: &[u8]| {
            disk.put(log_file(10), bytes).unwrap();
            assert_eq!((run_once(&world).await.0.len(), logs(&world.sim)), (30, vec![10, 40]));
        };
        for other in [file(before, 10), file(after, 10), file(own, 11)] {
            assert_refused(&other).await;
        }
        disk.put(place().dir.join(Fork { offset: 12, epoch: 1 }.file_name()), &[]).unwrap();
        assert_refused(&files[1]).await;
    });
}

#[test]
fn a_file_of_another_history_is_kept_beside_an_intact_object() {
    let world = World::new();
    world.sim.run(async {
        evicted(&world).await;
        let other = as_stored(&batch(1, &[5; 10]), PARTITION, 10, 77);
        world.sim.disk().put(log_file(10), &other).unwrap();
        assert_eq!(run_once(&world).await, (Vec::from_iter(0..30), 0));
        assert_eq!(logs(&world.sim), [10, 30]);
    });
}
