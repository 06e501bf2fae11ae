//! Tests of the simulator itself: durability, fault injection and contract checks.

mod contract;
mod directories;
mod durability;
mod executor;
mod faults;
mod images;

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::path::Path;
use std::pin::Pin;
use std::task::Poll;

use corelog_io::sim::{Sim, SimDisk, SimFile};
use corelog_io::{AlignedBytes, BLOCK, Buf, Disk, File, Open};

/// Returns a buffer of `blocks` blocks filled with `fill`.
fn filled_buffer(disk: &SimDisk, blocks: usize, fill: u8) -> AlignedBytes {
    let mut buf = disk.alloc(blocks * BLOCK).expect("no limit is set");
    buf.as_mut().fill(fill);
    buf.freeze(blocks * BLOCK)
}

async fn create(disk: &SimDisk, path: &str) -> SimFile {
    let how = Open { create_new: true, ..Open::default() };
    disk.open(Path::new(path), how).await.expect("create")
}

async fn open(disk: &SimDisk, path: &str, how: Open) -> SimFile {
    disk.open(Path::new(path), how).await.expect("open")
}

/// Creates a file of `blocks` blocks filled with `fill`, and syncs its data and its name.
async fn create_durable_file(disk: &SimDisk, path: &str, blocks: usize, fill: u8) -> SimFile {
    let file = create(disk, path).await;
    file.write_at(filled_buffer(disk, blocks, fill), 0).await.expect("write");
    file.sync().await.expect("sync");
    let dir = Path::new(path).parent().expect("a file has a directory");
    disk.sync_dir(dir).await.expect("sync directory");
    file
}

const WRITE: Open =
    Open { write: true, create_new: false, dsync: false, lock: false, short: false };
const DSYNC: Open = Open { dsync: true, ..WRITE };

/// Polls `future` once, and returns `None` if it is still pending.
async fn poll_once<F: Future>(mut future: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Polls `future` once, which must leave it in flight, and returns it.
async fn start<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(poll_once(future.as_mut()).await.is_none(), "it is not in flight");
    future
}

/// Runs `body` in a new simulation.
fn simulate(body: impl AsyncFnOnce(&Sim, &SimDisk)) {
    let sim = Sim::new(1);
    sim.run(body(&sim, sim.disk()));
}

/// The contents of a file after `body` and a power cut, for each of 200 seeds; `None` where the
/// file is gone.
fn contents_after_power_cuts(path: &str, body: impl AsyncFn(&Sim)) -> Vec<Option<Vec<u8>>> {
    (0..200)
        .map(|seed| {
            let sim = Sim::new(seed);
            sim.run(body(&sim));
            sim.disk().power_cut(seed);
            sim.disk().contents(path).ok()
        })
        .collect()
}

/// The distinct outcomes, each as the file's length and the byte at position 6,000, if it exists.
fn distinct_lengths_and_sample_bytes(
    contents: &[Option<Vec<u8>>],
) -> BTreeSet<(usize, Option<u8>)> {
    contents.iter().flatten().map(|bytes| (bytes.len(), bytes.get(6000).copied())).collect()
}
