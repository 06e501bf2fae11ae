//! The durability of directory entries, which is independent of the files that they name.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use corelog_io::sim::{Fault, Sim, errno};
use corelog_io::{BLOCK, Disk, File, IoOp};

use super::{
    contents_after_power_cuts, create, create_durable_file, filled_buffer, poll_once, simulate,
    start,
};

/// The distinct sets of paths that remain after `body` and a power cut, over 200 seeds.
fn paths_after_power_cuts(body: impl AsyncFn(&Sim)) -> BTreeSet<Vec<String>> {
    (0..200)
        .map(|seed| {
            let sim = Sim::new(seed);
            sim.run(body(&sim));
            sim.disk().power_cut(seed);
            sim.disk().files().iter().map(|p| p.display().to_string()).collect()
        })
        .collect()
}

fn set_of_path_lists<const N: usize>(expected: [&[&str]; N]) -> BTreeSet<Vec<String>> {
    expected.iter().map(|paths| paths.iter().map(|p| (*p).to_owned()).collect()).collect()
}

/// Shows that the simulator catches a missing directory sync, by losing synced data.
#[test]
fn a_synced_file_in_a_directory_that_was_not_synced_can_vanish() {
    let left = contents_after_power_cuts("/a", async |sim| {
        let file = create(sim.disk(), "/a").await;
        file.write_at(filled_buffer(sim.disk(), 1, 1), 0).await.expect("write");
        file.sync().await.expect("sync");
    });
    assert!(left.iter().any(Option::is_none), "no seed showed the missing sync_dir");
    assert!(
        left.iter().flatten().all(|bytes| bytes[..] == [1; BLOCK]),
        "a surviving file is intact"
    );
}

#[test]
fn unsynced_creations_survive_a_power_cut_independently() {
    let seen = paths_after_power_cuts(async |sim| {
        create(sim.disk(), "/a").await;
        create(sim.disk(), "/b").await;
    });
    assert_eq!(seen, set_of_path_lists([&[], &["/a"], &["/b"], &["/a", "/b"]]));
}

#[test]
fn a_new_directory_can_vanish_in_a_power_cut_if_its_parent_was_not_synced() {
    let seen = paths_after_power_cuts(async |sim| {
        sim.disk().create_dir(Path::new("/d")).await.expect("create directory");
        create(sim.disk(), "/d/a").await;
        sim.disk().sync_dir(Path::new("/d")).await.expect("sync directory");
    });
    assert_eq!(seen, set_of_path_lists([&[], &["/d/a"]]));
}

#[test]
fn a_removal_that_was_not_synced_may_be_undone() {
    let seen = paths_after_power_cuts(async |sim| {
        create_durable_file(sim.disk(), "/a", 1, 1).await;
        sim.disk().remove(Path::new("/a")).await.expect("remove");
    });
    assert_eq!(seen, set_of_path_lists([&[], &["/a"]]));
    let seen = paths_after_power_cuts(async |sim| {
        create_durable_file(sim.disk(), "/a", 1, 1).await;
        sim.disk().remove(Path::new("/a")).await.expect("remove");
        sim.disk().sync_dir(Path::new("/")).await.expect("sync directory");
    });
    assert_eq!(seen, set_of_path_lists([&[]]));
}

#[test]
fn a_rename_is_atomic_and_is_durable_only_once_both_directories_are_synced() {
    let moved = async |sim: &Sim, synced: &[&str]| {
        for dir in ["/from", "/to"] {
            sim.disk().create_dir(Path::new(dir)).await.expect("create directory");
        }
        sim.disk().sync_dir(Path::new("/")).await.expect("sync directory");
        create_durable_file(sim.disk(), "/from/a", 1, 1).await;
        sim.disk().rename(Path::new("/from/a"), Path::new("/to/b")).await.expect("rename");
        for dir in synced {
            sim.disk().sync_dir(Path::new(dir)).await.expect("sync directory");
        }
    };
    let either = set_of_path_lists([&["/from/a"], &["/to/b"]]);
    assert_eq!(paths_after_power_cuts(async |sim| moved(sim, &[]).await), either);
    assert_eq!(paths_after_power_cuts(async |sim| moved(sim, &["/to"]).await), either);
    assert_eq!(paths_after_power_cuts(async |sim| moved(sim, &["/from"]).await), either);
    let both = paths_after_power_cuts(async |sim| moved(sim, &["/to", "/from"]).await);
    assert_eq!(both, set_of_path_lists([&["/to/b"]]));
}

#[test]
fn replacing_by_rename_leaves_the_old_or_the_new_file_never_neither() {
    let left = contents_after_power_cuts("/a", async |sim| {
        create_durable_file(sim.disk(), "/a", 1, 1).await;
        let new = create(sim.disk(), "/a.tmp").await;
        new.write_at(filled_buffer(sim.disk(), 2, 2), 0).await.expect("write");
        new.sync().await.expect("sync");
        sim.disk().rename(Path::new("/a.tmp"), Path::new("/a")).await.expect("rename");
    });
    let seen: BTreeSet<Option<Vec<u8>>> = left.into_iter().collect();
    assert_eq!(seen, BTreeSet::from([Some(vec![1; BLOCK]), Some(vec![2; 2 * BLOCK])]));
}

#[test]
fn a_power_cut_never_reorders_a_rename_and_a_creation_of_the_same_path() {
    let replace = async |sim: &Sim| {
        create_durable_file(sim.disk(), "/a", 1, 1).await;
        sim.disk().rename(Path::new("/a"), Path::new("/old")).await.expect("rename");
        create(sim.disk(), "/a").await;
    };
    let seen = paths_after_power_cuts(replace);
    assert_eq!(seen, set_of_path_lists([&["/a"], &["/old"], &["/a", "/old"]]));
    // The new, empty /a never survives without the rename that freed its name.
    for seed in 0..200 {
        let sim = Sim::new(seed);
        sim.run(replace(&sim));
        sim.disk().power_cut(seed);
        let kept = ["/a", "/old"].map(|p| sim.disk().contents(p).unwrap_or_default());
        assert!(kept.contains(&vec![1; BLOCK]), "seed {seed}: the renamed file is lost");
    }
    let sim = Sim::new(1);
    sim.run(async {
        replace(&sim).await;
        sim.disk().sync_dir(Path::new("/")).await.expect("sync directory");
    });
    sim.disk().power_cut(1);
    assert_eq!(sim.disk().contents("/old").expect("there"), [1; BLOCK]);
}

#[test]
fn a_file_whose_directory_sync_failed_can_vanish_despite_a_later_sync() {
    let seen = paths_after_power_cuts(async |sim| {
        create(sim.disk(), "/a").await;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::SyncDir));
        sim.disk().sync_dir(Path::new("/")).await.expect_err("the fault");
        create(sim.disk(), "/b").await;
        sim.disk().sync_dir(Path::new("/")).await.expect("the second sync succeeds");
    });
    assert_eq!(seen, set_of_path_lists([&["/b"], &["/a", "/b"]]));
}

#[test]
fn a_directory_sync_covers_only_changes_completed_before_it_began() {
    let seen = paths_after_power_cuts(async |sim| {
        let disk = sim.disk();
        create(disk, "/a").await;
        disk.inject(Fault::delay(Duration::from_millis(50)).of(IoOp::SyncDir));
        let mut sync = start(disk.sync_dir(Path::new("/"))).await;
        create(disk, "/b").await;
        assert!(poll_once(sync.as_mut()).await.is_none(), "the sync is the slower one");
        sync.await.expect("sync directory");
    });
    assert_eq!(seen, set_of_path_lists([&["/a"], &["/a", "/b"]]));
}

#[test]
fn renaming_a_directory_moves_its_contents() {
    simulate(async |_, disk| {
        for dir in ["/d", "/d/e", "/trash"] {
            disk.create_dir(Path::new(dir)).await.expect("create directory");
        }
        create(disk, "/d/e/a").await;
        disk.rename(Path::new("/d"), Path::new("/trash/1")).await.expect("rename");
        assert!(disk.exists("/trash/1/e/a") && !disk.exists("/d"));
        // Invalid renames fail with the same errors as on Linux.
        let errno = |r: Result<(), corelog_io::IoError>| r.unwrap_err().source.raw_os_error();
        let into_itself = disk.rename(Path::new("/trash"), Path::new("/trash/1/t")).await;
        assert_eq!(errno(into_itself), Some(errno::EINVAL));
        disk.create_dir(Path::new("/d")).await.expect("create directory");
        let onto_full = disk.rename(Path::new("/d"), Path::new("/trash")).await;
        assert_eq!(errno(onto_full), Some(errno::ENOTEMPTY));
        create(disk, "/f").await;
        let onto_dir = disk.rename(Path::new("/f"), Path::new("/d")).await;
        assert_eq!(errno(onto_dir), Some(errno::EISDIR));
        let onto_file = disk.rename(Path::new("/d"), Path::new("/f")).await;
        assert_eq!(errno(onto_file), Some(errno::ENOTDIR));
        assert_eq!(errno(disk.remove(Path::new("/d")).await), Some(errno::EISDIR));
    });
}
