//! A consumer that never returns does not let its topic fill the disk.

use corelog::{Ack, Engine};
use corelog_testkit::small_disk;
use corelog_testkit::wait::until;

use crate::support::fresh_dir;

#[test]
fn a_topic_that_is_held_above_its_limit_leaves_the_last_tenth_of_the_disk_to_others() {
    let (disk, _mounted) = small_disk::mount_ext4(&fresh_dir("held_topic"), 128);
    let engine = Engine::open(disk.join("data")).unwrap();
    let [jobs, other] = ["jobs", "other"].map(|name| engine.topic("shop", name).unwrap());
    jobs.set_max_bytes(8 << 20).wait().unwrap();
    let worker = jobs.consumer("worker").wait().unwrap();
    worker.commit(jobs.append("first").wait().unwrap()).wait().unwrap();

    let append = || jobs.with_ack(Ack::Written).append(vec![7; 1 << 18]).wait();
    let error = (0..1000).find_map(|_| append().err()).unwrap();
    let text = error.to_string();
    assert!(text.contains("\"worker\"") && text.contains("delete it"), "{text}");
    assert!(error.is_retryable() && !error.may_be_stored());
    let space = rustix::fs::statvfs(&disk).unwrap();
    assert!((space.f_blocks / 12..space.f_blocks / 6).contains(&space.f_bavail));
    other.append(vec![7; 1 << 20]).wait().unwrap();

    worker.commit(jobs.offsets().wait().unwrap().end - 1).wait().unwrap();
    until("an accepted append", append, Result::is_ok).unwrap();
    drop(engine);
}
