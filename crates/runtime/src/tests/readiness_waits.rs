//! Tests of readiness waits on descriptors that are not the engine's files.

use std::os::fd::{AsFd, OwnedFd};

use corelog_io::Spawn;
use corelog_testkit::wait::until;
use rustix::event::{PollFd, PollFlags};
use rustix::pipe::pipe;

use super::*;

/// Whether all descriptors of the pipe's read end are closed.
fn is_reader_closed(write: &OwnedFd) -> bool {
    let mut fds = [PollFd::new(write, PollFlags::OUT)];
    rustix::event::poll(&mut fds, Some(&Default::default())).unwrap();
    fds[0].revents().contains(PollFlags::ERR)
}

#[test]
fn a_readiness_wait_completes_only_when_the_descriptor_is_readable() {
    run_on_shard("readable", |platform, _| async move {
        let (read, write) = pipe().unwrap();
        let mut wait = Box::pin(platform.spawn().readable(read.as_fd()).unwrap());
        for _ in 0..10 {
            assert!(is_pending(&mut wait).await);
            platform.spawn().turn_to_io().await;
        }
        let writer = std::thread::spawn(move || {
            rustix::io::write(&write, b"x").unwrap();
            write
        });
        wait.await;
        // A wait also completes if data is already available, or at end-of-file.
        platform.spawn().readable(read.as_fd()).unwrap().await;
        drop(writer.join().unwrap());
        assert_eq!(rustix::io::read(&read, &mut [0; 8]).unwrap(), 1);
        platform.spawn().readable(read.as_fd()).unwrap().await;
    });
}

#[test]
fn dropped_readiness_waits_close_their_descriptors() {
    run_on_shard("readable_dropped", |platform, _| async move {
        let (read, write) = pipe().unwrap();
        let mut waits = Vec::new();
        for number in 0..300 {
            waits.push(Box::pin(platform.spawn().readable(read.as_fd()).unwrap()));
            if number % 2 == 0 {
                assert!(is_pending(&mut waits[number]).await);
            }
        }
        platform.spawn().turn_to_io().await;
        drop(read);
        assert!(!is_reader_closed(&write), "the waits have descriptors of their own");
        waits.truncate(150);
        drop(waits);
        let (end, ended) = oneshot::channel();
        std::thread::spawn(move || {
            until(
                "every descriptor is closed",
                || is_reader_closed(&write),
                |is_closed| *is_closed,
            );
            end.send(()).expect("the shard waits");
        });
        ended.await.expect("no descriptor is kept");
    });
}
