//! Which data and file lengths survive a power cut or a kill.

use std::collections::BTreeSet;
use std::path::Path;

use corelog_io::sim::{Fault, Sim, errno};
use corelog_io::{BLOCK, Disk, File, IoOp};

use super::{
    DSYNC, WRITE, contents_after_power_cuts, create, create_durable_file,
    distinct_lengths_and_sample_bytes, filled_buffer, open, poll_once, start,
};

#[test]
fn synced_data_survives_a_power_cut() {
    let left = contents_after_power_cuts("/a", async |sim| {
        create_durable_file(sim.disk(), "/a", 3, 1).await;
    });
    assert!(left.iter().all(|bytes| bytes.as_deref() == Some(&[1; 3 * BLOCK])));
}

#[test]
fn unsynced_data_is_kept_or_lost_sector_by_sector() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let file = create_durable_file(sim.disk(), "/a", 2, 1).await;
        file.write_at(filled_buffer(sim.disk(), 2, 2), 0).await.expect("write");
    });
    let mut seen = BTreeSet::new();
    for bytes in left.into_iter().map(|bytes| bytes.expect("the name is durable")) {
        let mut sectors = bytes.chunks(512);
        assert!(sectors.all(|s| s == [1; 512] || s == [2; 512]), "a mixed sector");
        seen.insert(bytes.iter().step_by(512).copied().collect::<Vec<u8>>());
    }
    assert!(seen.contains(&vec![1; 16]), "some cut loses all of it");
    assert!(seen.contains(&vec![2; 16]), "some cut keeps all of it");
    let whole = |block: &[u8]| block.iter().all(|v| *v == block[0]);
    assert!(seen.iter().any(|s| s[0] != s[8] && whole(&s[..8]) && whole(&s[8..])), "4 KiB");
    assert!(seen.iter().any(|s| !whole(&s[..8])), "torn at 512 bytes");
}

#[test]
fn the_seed_determines_the_result_of_a_power_cut() {
    let run = || {
        contents_after_power_cuts("/a", async |sim| {
            let file = create_durable_file(sim.disk(), "/a", 4, 1).await;
            file.write_at(filled_buffer(sim.disk(), 4, 2), 0).await.expect("write");
            file.set_len(5000).await.expect("cut");
        })
    };
    let first = run();
    let second = run();
    assert!(first == second, "the same seeds left other bytes");
    assert!(first.iter().collect::<BTreeSet<_>>().len() > 10, "seeds hardly differ");
}

#[test]
fn after_two_unsynced_writes_any_version_of_a_sector_may_survive() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let file = create_durable_file(sim.disk(), "/a", 1, 1).await;
        file.write_at(filled_buffer(sim.disk(), 1, 2), 0).await.expect("write");
        file.write_at(filled_buffer(sim.disk(), 1, 3), 0).await.expect("write");
    });
    let seen: BTreeSet<u8> = left.into_iter().flatten().flatten().collect();
    assert_eq!(seen, BTreeSet::from([1, 2, 3]));
}

#[test]
fn a_dsync_write_makes_only_itself_durable() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let plain = create_durable_file(sim.disk(), "/a", 3, 1).await;
        let dsync = open(sim.disk(), "/a", DSYNC).await;
        plain.write_at(filled_buffer(sim.disk(), 1, 2), 0).await.expect("write A");
        dsync.write_at(filled_buffer(sim.disk(), 1, 3), BLOCK as u64).await.expect("write B");
    });
    let left: Vec<Vec<u8>> = left.into_iter().flatten().collect();
    assert!(left.iter().all(|b| b[BLOCK..2 * BLOCK] == [3; BLOCK]), "B was durable");
    assert!(left.iter().any(|b| b[..BLOCK] == [1; BLOCK]), "A was not");
    assert!(left.iter().all(|b| b[2 * BLOCK..] == [1; BLOCK]), "C was never written");
}

#[test]
fn a_dsync_write_supersedes_an_unsynced_write_of_the_same_block() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let plain = create_durable_file(sim.disk(), "/a", 1, 1).await;
        let dsync = open(sim.disk(), "/a", DSYNC).await;
        plain.write_at(filled_buffer(sim.disk(), 1, 2), 0).await.expect("write");
        dsync.write_at(filled_buffer(sim.disk(), 1, 3), 0).await.expect("write");
    });
    assert!(left.iter().flatten().all(|b| b[..] == [3; BLOCK]));
}

#[test]
fn a_dsync_write_makes_the_file_length_durable_up_to_the_end_of_the_write() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let plain = create_durable_file(sim.disk(), "/a", 1, 1).await;
        let dsync = open(sim.disk(), "/a", DSYNC).await;
        plain.allocate(16 * BLOCK as u64).await.expect("allocate");
        dsync.write_at(filled_buffer(sim.disk(), 1, 3), 2 * BLOCK as u64).await.expect("inside");
        dsync
            .write_at(filled_buffer(sim.disk(), 1, 4), 16 * BLOCK as u64)
            .await
            .expect("past the end");
    });
    for bytes in left.iter().flatten() {
        assert_eq!(bytes.len(), 17 * BLOCK);
        assert!(bytes[2 * BLOCK..3 * BLOCK] == [3; BLOCK] && bytes[16 * BLOCK..] == [4; BLOCK]);
        assert!(bytes[3 * BLOCK..16 * BLOCK].iter().all(|b| *b == 0), "allocated reads as zeros");
    }
}

#[test]
fn a_sync_covers_only_writes_completed_before_it_began() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let file = create_durable_file(sim.disk(), "/a", 2, 1).await;
        file.write_at(filled_buffer(sim.disk(), 1, 2), 0).await.expect("write before");
        // The second write is in flight when the sync begins, and completes before the sync does.
        sim.disk().inject(Fault::delay(std::time::Duration::from_millis(50)).of(IoOp::Sync));
        let late = file.write_at(filled_buffer(sim.disk(), 1, 3), BLOCK as u64);
        let late = start(late).await;
        let mut sync = start(file.sync()).await;
        late.await.expect("write");
        assert!(poll_once(sync.as_mut()).await.is_none(), "the sync is the slower one");
        sync.await.expect("sync");
    });
    let left: Vec<Vec<u8>> = left.into_iter().flatten().collect();
    assert!(left.iter().all(|b| b[..BLOCK] == [2; BLOCK]), "returned before the sync began");
    assert!(left.iter().any(|b| b[BLOCK..] == [1; BLOCK]), "returned after it began");
}

#[test]
fn after_a_failed_sync_only_rewritten_data_becomes_durable() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let file = create_durable_file(sim.disk(), "/a", 2, 1).await;
        file.write_at(filled_buffer(sim.disk(), 2, 2), 0).await.expect("write");
        let fault = sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync));
        let failed = file.sync().await.expect_err("the fault");
        assert_eq!(failed.source.raw_os_error(), Some(errno::EIO));
        assert_eq!(sim.disk().hits(fault), 1);
        file.write_at(filled_buffer(sim.disk(), 1, 3), BLOCK as u64).await.expect("write again");
        file.sync().await.expect("the second sync succeeds");
        // Readers still see the bytes that failed to sync.
        assert_eq!(file.read_at(0, BLOCK).await.expect("read").as_ref(), [2; BLOCK]);
    });
    let left: Vec<Vec<u8>> = left.into_iter().flatten().collect();
    assert!(left.iter().any(|b| b[..BLOCK] == [1; BLOCK]), "the later sync saved nothing");
    assert!(left.iter().all(|b| b[BLOCK..] == [3; BLOCK]), "what was written again is durable");
}

#[test]
fn a_power_cut_can_undo_only_an_unsynced_truncation() {
    let cut = async |sim: &Sim, synced: bool| {
        let file = create_durable_file(sim.disk(), "/a", 3, 1).await;
        file.set_len(5000).await.expect("cut");
        if synced {
            file.sync().await.expect("sync");
        }
        file.set_len(2 * BLOCK as u64).await.expect("grow");
    };
    let shapes = |left: Vec<Option<Vec<u8>>>| distinct_lengths_and_sample_bytes(&left);
    let unsynced = shapes(contents_after_power_cuts("/a", async |sim| cut(sim, false).await));
    let synced = shapes(contents_after_power_cuts("/a", async |sim| cut(sim, true).await));
    // Each outcome is the file's length and a byte beyond the truncation point.
    let full = (3 * BLOCK, Some(1));
    let cut = (5000, None);
    let grown = (2 * BLOCK, Some(0));
    assert_eq!(unsynced, BTreeSet::from([full, cut, grown]));
    assert_eq!(synced, BTreeSet::from([cut, grown]));
}

#[test]
fn a_truncation_does_not_zero_a_later_synced_write() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let file = create_durable_file(sim.disk(), "/a", 2, 1).await;
        file.set_len(100).await.expect("cut");
        file.write_at(filled_buffer(sim.disk(), 2, 2), 0).await.expect("write");
        file.sync().await.expect("sync");
    });
    assert!(left.iter().all(|bytes| bytes.as_deref() == Some(&[2; 2 * BLOCK])));
}

#[test]
fn a_truncation_that_survives_a_power_cut_zeroes_only_data_written_before_it() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let file = create_durable_file(sim.disk(), "/a", 1, 1).await;
        file.set_len(1024).await.expect("cut");
        file.write_at(filled_buffer(sim.disk(), 1, 2), 0).await.expect("write");
    });
    let left: BTreeSet<Vec<u8>> = left.into_iter().flatten().collect();
    assert!(left.contains(&vec![2; BLOCK]), "both kept");
    assert!(left.contains(&vec![1; BLOCK]), "neither kept");
    assert!(left.contains(&vec![1; 1024]), "only the truncation survived");
    let cut_and_grown = [vec![1; 1024], vec![0; BLOCK - 1024]].concat();
    assert!(left.contains(&cut_and_grown), "both lengths kept, and no sector of the write");
    let cut_then_written =
        |bytes: &Vec<u8>| bytes.len() == BLOCK && [0, 2].iter().all(|b| bytes[1024..].contains(b));
    assert!(left.iter().any(cut_then_written), "the truncation and some later sectors survived");
}

#[test]
fn a_length_change_stays_unsynced_after_a_failed_sync() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let file = create_durable_file(sim.disk(), "/a", 1, 1).await;
        file.allocate(4 * BLOCK as u64).await.expect("allocate");
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync));
        file.sync().await.expect_err("the fault");
        file.sync().await.expect("the second sync succeeds");
    });
    let lens: BTreeSet<usize> = left.iter().flatten().map(Vec::len).collect();
    assert_eq!(lens, BTreeSet::from([BLOCK, 4 * BLOCK]));
}

#[test]
fn data_past_the_file_end_after_a_power_cut_does_not_reappear_when_the_file_grows() {
    let mut shorter = 0;
    for seed in 0..100 {
        let sim = Sim::new(seed);
        sim.run(async {
            let file = create_durable_file(sim.disk(), "/a", 2, 1).await;
            file.set_len(5000).await.expect("cut");
            file.sync().await.expect("sync");
            file.write_at(filled_buffer(sim.disk(), 3, 2), BLOCK as u64).await.expect("write");
        });
        sim.disk().power_cut(seed);
        if sim.disk().contents("/a").expect("there").len() != 5000 {
            continue;
        }
        shorter += 1;
        let grown = sim.run(async {
            let file = open(sim.disk(), "/a", WRITE).await;
            file.set_len(4 * BLOCK as u64).await.expect("grow");
            file.read_at(0, 4 * BLOCK).await.expect("read").as_ref().to_vec()
        });
        assert!(grown[5000..].iter().all(|b| *b == 0), "seed {seed}");
    }
    assert!(shorter > 10, "the length was lost only {shorter} times");
}

#[test]
fn a_kill_keeps_completed_writes_without_making_them_durable() {
    let mut lost = 0;
    for seed in 0..50 {
        let sim = Sim::new(seed);
        sim.run(async {
            let file = create_durable_file(sim.disk(), "/a", 1, 1).await;
            file.write_at(filled_buffer(sim.disk(), 1, 2), 0).await.expect("write");
            create(sim.disk(), "/b").await;
        });
        sim.disk().process_kill(seed);
        assert_eq!(sim.disk().contents("/a").expect("there"), [2; BLOCK]);
        assert!(sim.disk().exists("/b"), "names stay, too");
        sim.disk().power_cut(seed);
        let left = sim.disk().contents("/a").expect("there");
        lost += usize::from(left != [2; BLOCK]);
    }
    assert!(lost > 10, "a kill must not make anything durable: {lost} of 50 lost");
}

#[test]
fn a_sync_after_a_kill_makes_the_visible_data_durable() {
    for seed in 0..100 {
        let sim = Sim::new(seed);
        let halted = sim.run_until_halt(u64::MAX, async {
            let file = create_durable_file(sim.disk(), "/a", 4, 1).await;
            sim.disk().inject(Fault::halt().of(IoOp::Write));
            file.write_at(filled_buffer(sim.disk(), 4, 2), 0).await
        });
        assert!(halted.is_none(), "the write was in flight");
        sim.disk().process_kill(seed);
        let read = sim.run(async {
            let file = open(sim.disk(), "/a", WRITE).await;
            let read = file.read_at(0, 4 * BLOCK).await.expect("read").as_ref().to_vec();
            file.sync().await.expect("sync");
            read
        });
        sim.disk().power_cut(seed);
        assert!(sim.disk().contents("/a").expect("there") == read, "seed {seed}");
    }
}

#[test]
fn a_kill_or_power_cut_applies_writes_in_flight_partially() {
    for power in [false, true] {
        let mut mixed = 0;
        for seed in 0..100 {
            let sim = Sim::new(seed);
            let halted = sim.run_until_halt(u64::MAX, async {
                let file = create_durable_file(sim.disk(), "/a", 4, 1).await;
                sim.disk().inject(Fault::halt().of(IoOp::Write));
                file.write_at(filled_buffer(sim.disk(), 4, 2), 0).await
            });
            assert!(halted.is_none());
            match power {
                true => sim.disk().power_cut(seed),
                false => sim.disk().process_kill(seed),
            }
            let left = sim.disk().contents("/a").expect("there");
            assert!(left.chunks(512).all(|s| s == [1; 512] || s == [2; 512]));
            mixed += usize::from(left.contains(&1) && left.contains(&2));
        }
        assert!(mixed > 30, "power {power}: only {mixed} of 100 left a part of the write");
    }
}

#[test]
fn a_read_during_a_write_sees_each_sector_old_or_new() {
    let sim = Sim::new(5);
    let seen: BTreeSet<u8> = sim.run(async {
        let file = create_durable_file(sim.disk(), "/a", 2, 1).await;
        sim.disk().inject(Fault::delay(std::time::Duration::from_secs(1)).of(IoOp::Write));
        let write = start(file.write_at(filled_buffer(sim.disk(), 1, 2), 0)).await;
        let read = file.read_at(0, 2 * BLOCK).await.expect("read");
        let read = read.as_ref();
        assert!(read[..BLOCK].chunks(512).all(|s| s == [1; 512] || s == [2; 512]));
        assert_eq!(read[BLOCK..], [1; BLOCK], "the block beside it");
        write.await.expect("write");
        read[..BLOCK].iter().copied().collect()
    });
    assert_eq!(seen, BTreeSet::from([1, 2]), "of eight sectors, some old and some new");
}

#[test]
fn a_power_cut_makes_handles_stale_but_leaves_the_disk_usable() {
    let sim = Sim::new(3);
    sim.run(async {
        let file = create_durable_file(sim.disk(), "/a", 1, 1).await;
        let write = start(file.write_at(filled_buffer(sim.disk(), 1, 2), 0)).await;
        sim.disk().power_cut(1);
        let stale = |e: corelog_io::IoError| e.source.raw_os_error() == Some(errno::ESTALE);
        assert!(stale(write.await.expect_err("in flight at the cut")));
        assert!(stale(file.sync().await.expect_err("opened before the power cut")));
        assert!(stale(file.read_at(0, BLOCK).await.expect_err("opened before the power cut")));
        let file = open(sim.disk(), "/a", WRITE).await;
        assert_eq!(file.len().await.expect("length"), BLOCK as u64);
        assert!(sim.disk().list(Path::new("/")).await.is_ok());
    });
}
