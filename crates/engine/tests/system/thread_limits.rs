//! Engines under a limit on threads, against which io_uring's workers count too.
//!
//! RLIMIT_NPROC counts all tasks of a user and does not apply to root, so each test of it changes to
//! a user of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{RwLock, mpsc};
use std::thread;

use corelog::machine::Resources;
use corelog::{Ack, Client, Engine, Limits, PartitionId, Poll, TopicConfig};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::chosen::runtime_under_test;
use crate::support::*;

/// Like [`rerun_in_child`], as `user` with at most `threads` threads.
fn rerun_with_limit(user: u32, threads: usize) -> Option<PathBuf> {
    let limit = format!("--nproc={threads}");
    let user = format!("--reuid={user}");
    let capabilities = ["--inh-caps=+dac_override", "--ambient-caps=+dac_override"];
    let wrapper = [&["prlimit", &limit, "setpriv", &user][..], &capabilities].concat();
    rerun_in_child(&wrapper)
}

/// Creates `partitions` partitions, and makes durable appends to all of them at once.
fn create_and_fill_partitions(client: &Client, partitions: u32) {
    create_topic(client, TopicConfig { partitions, enforce_fsync: true, ..TopicConfig::default() });
    let ids = || (0..partitions).map(|partition| PartitionId::new(0, 0, partition));
    for tag in 0..2 {
        let append = |id| client.append(id, tagged_batch(tag, 1, 100), Ack::Durable);
        for call in ids().map(append).collect::<Vec<_>>() {
            call.wait().unwrap();
        }
    }
    for id in ids() {
        assert_eq!(polled(client, id, Poll::first()).messages(), 2);
    }
}

/// Starts threads until `wanted` exist at once or the limit is reached, and returns their number.
fn count_startable_threads(wanted: usize) -> usize {
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let _closed = gate.write().unwrap();
        let start = || thread::Builder::new().spawn_scoped(scope, || drop(gate.read()));
        (0..wanted).take_while(|_| start().is_ok()).count()
    })
}

/// Idle I/O threads exit only after seconds, so those of the burst are still counted.
fn assert_a_burst_leaves_threads_to_the_program(dir: &Path) {
    let engine = builder(dir, 16).open().unwrap();
    create_and_fill_partitions(&engine.client(), 256);
    assert_eq!(count_startable_threads(8), 8);
    engine.close_blocking().unwrap();
}

#[test]
fn io_threads_fit_the_limit_of_the_user() {
    let Some(dir) = rerun_with_limit(61_011, 100) else {
        return;
    };
    assert_a_burst_leaves_threads_to_the_program(&dir);
}

/// A control group with a limit on tasks, until it is dropped.
struct PidsGroup(PathBuf);

impl PidsGroup {
    fn create(tasks: usize) -> PidsGroup {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
        let mounts = Vec::from_iter(mounts.lines().map(|line| Vec::from_iter(line.split(' '))));
        let v1 = mounts.iter().find(|it| it[2] == "cgroup" && it[3].contains("pids"));
        let found = v1.or_else(|| mounts.iter().find(|it| it[2] == "cgroup2"));
        let mount = Path::new(found.expect("this test needs a cgroup hierarchy")[1]);
        if v1.is_none() {
            fs::write(mount.join("cgroup.subtree_control"), "+pids")
                .expect("it has the controller");
        }
        let group = PidsGroup(mount.join(format!("corelog-test-{}", std::process::id())));
        fs::create_dir(&group.0).expect("this test needs root and a writable cgroup hierarchy");
        fs::write(group.0.join("pids.max"), tasks.to_string()).expect("there is a pids controller");
        group
    }
}

impl Drop for PidsGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn io_threads_fit_the_limit_of_the_control_group() {
    if let Some(dir) = test_dir_if_child_process() {
        return assert_a_burst_leaves_threads_to_the_program(&dir);
    }
    let group = PidsGroup::create(100);
    let members = group.0.join("cgroup.procs");
    let join = ["sh", "-c", r#"echo $$ >"$0" && exec "$@""#, members.to_str().unwrap()];
    rerun_in_child(&join);
}

#[test]
fn an_open_engine_works_although_no_thread_can_be_started() {
    let Some(dir) = rerun_with_limit(61_012, 1_000) else { return };
    let engine = builder(&dir.join("data"), 4).open().unwrap();
    setrlimit(Resource::Nproc, Rlimit { current: Some(1), ..getrlimit(Resource::Nproc) }).unwrap();
    assert_eq!(count_startable_threads(1), 0);
    create_and_fill_partitions(&engine.client(), 16);
    let text = engine.client().backup(dir.join("backup")).wait().unwrap_err().to_string();
    assert!(text.contains("RLIMIT_NPROC") && !text.contains("check the disk"), "{text}");
    engine.close_blocking().unwrap();
}

/// Each limit is reached by another of the threads that startup needs.
#[test]
fn with_any_limit_an_engine_works_or_names_the_limit() {
    let Some(dir) = rerun_with_limit(61_013, 1_000) else { return };
    let mut refusals = 0;
    for threads in 2..24 {
        let limit = Rlimit { current: Some(threads), ..getrlimit(Resource::Nproc) };
        setrlimit(Resource::Nproc, limit).unwrap();
        match builder(&dir.join(threads.to_string()), 2).open() {
            Ok(engine) => create_and_fill_partitions(&engine.client(), 2),
            Err(error) => {
                let text = error.to_string();
                assert!(text.contains("RLIMIT_NPROC") && text.contains("pids.max"), "{text}");
                refusals += 1;
            }
        }
    }
    assert!((1..22).contains(&refusals), "{refusals} refusals");
}

#[test]
fn the_default_shard_count_fits_the_threads_that_are_left() {
    let Some(dir) = rerun_with_limit(61_014, 100) else { return };
    let shards_on_a_large_machine = || {
        let mut resources = Resources::detect();
        (resources.cpus, resources.memory_bytes, resources.open_files) = (256, 1 << 40, 1 << 20);
        resources.shards(256)
    };
    let alone = shards_on_a_large_machine();
    let block = |_| {
        let (stop, stopped) = mpsc::channel::<()>();
        thread::spawn(move || stopped.recv());
        stop
    };
    let _other_threads: Vec<_> = (0..40).map(block).collect();
    let shards = shards_on_a_large_machine();
    assert!((2..alone).contains(&shards), "{shards} shards, and {alone} without other threads");
    let limits = Limits { file_threads: Limits::default().file_threads, ..small_limits() };
    let builder = Engine::builder(&dir).runtime(runtime_under_test()).limits(limits);
    create_and_fill_partitions(&builder.shards(shards).open().unwrap().client(), 32);
}
