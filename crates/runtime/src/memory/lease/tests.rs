//! Tests of the lease table on plain memory. They avoid glommio so that Miri can run them (with
//! `-Zmiri-ignore-leaks`, because one test leaks on purpose).

use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc;
use std::thread;

use super::*;
use corelog_testkit::sample_or_full_size;

/// A test buffer that counts its live instances. It is not `Send`, like a runtime's buffer.
#[derive(Clone)]
struct Buffer {
    bytes: Rc<DropTrackedBytes>,
}

struct DropTrackedBytes {
    bytes: Vec<u8>,
    live_buffer_count: Rc<Cell<usize>>,
}

impl Drop for DropTrackedBytes {
    fn drop(&mut self) {
        self.live_buffer_count.set(self.live_buffer_count.get() - 1);
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes.bytes
    }
}

// SAFETY: the vector is never modified after creation, and the `Rc` keeps it alive at a stable
// address.
unsafe impl Lendable for Buffer {}

fn new_drop_tracked_buffer(alive: &Rc<Cell<usize>>, bytes: Vec<u8>) -> Buffer {
    alive.set(alive.get() + 1);
    Buffer { bytes: Rc::new(DropTrackedBytes { bytes, live_buffer_count: Rc::clone(alive) }) }
}

#[test]
fn a_lease_is_zero_copy_and_keeps_its_buffer_alive() {
    let alive = Rc::new(Cell::new(0));
    let leases = Leases::new(4, 1 << 20);
    let source = new_drop_tracked_buffer(&alive, vec![7; 100]);
    let address = source.as_ref().as_ptr();
    let lent = leases.lend(&source, 10..20);
    assert_eq!(lent.as_ptr(), address.wrapping_add(10), "not a copy");
    drop(source);
    assert_eq!(alive.get(), 1, "the table keeps it");
    let part = lent.slice(2..4);
    drop(lent);
    assert_eq!(leases.reclaim_returned(), 0, "a clone is still out");
    drop(part);
    assert_eq!(leases.outstanding_count(), 1, "outstanding until it is reclaimed");
    assert_eq!(leases.reclaim_returned(), 1);
    assert_eq!((alive.get(), leases.outstanding_count(), leases.outstanding_bytes()), (0, 0, 0));
}

#[test]
fn bytes_are_copied_instead_of_leased_when_no_lease_slot_is_free() {
    let alive = Rc::new(Cell::new(0));
    let leases = Leases::new(2, 1 << 20);
    let source = new_drop_tracked_buffer(&alive, vec![1; 64]);
    let address = source.as_ref().as_ptr();
    let lent: Vec<_> = (0..3).map(|_| leases.lend(&source, 0..64)).collect();
    let views = lent.iter().filter(|bytes| bytes.as_ptr() == address).count();
    assert_eq!((views, leases.fallback_copy_count()), (2, 1));
    assert!(lent.iter().all(|bytes| bytes.as_ref() == [1; 64]));
    drop(lent);
    assert_eq!(leases.lend(&source, 0..64).as_ptr(), address, "lending reclaims first");
}

#[test]
fn a_buffer_counts_once_towards_the_lease_byte_limit_above_which_bytes_are_copied() {
    let alive = Rc::new(Cell::new(0));
    let leases = Leases::new(8, 100);
    let one = new_drop_tracked_buffer(&alive, vec![1; 60]);
    let two = new_drop_tracked_buffer(&alive, vec![2; 60]);
    let first = leases.lend(&one, 0..60);
    let again = leases.lend(&one, 0..1);
    assert_eq!(leases.outstanding_bytes(), 60);
    let other = leases.lend(&two, 0..60);
    assert_eq!((leases.fallback_copy_count(), leases.outstanding_count()), (1, 2));
    assert_eq!(other.as_ref(), [2; 60]);
    drop(first);
    leases.reclaim_returned();
    assert_eq!(leases.outstanding_bytes(), 60, "still pinned by the second lease");
    drop(again);
    leases.reclaim_returned();
    assert_eq!(leases.outstanding_bytes(), 0);
    assert_eq!(leases.lend(&two, 0..60).as_ptr(), two.as_ref().as_ptr());
}

#[test]
fn lending_an_empty_range_uses_no_slot() {
    let alive = Rc::new(Cell::new(0));
    let leases = Leases::new(1, 1 << 20);
    let source = new_drop_tracked_buffer(&alive, vec![0; 8]);
    assert!(leases.lend(&source, 3..3).is_empty());
    assert_eq!(leases.outstanding_count(), 0);
}

#[test]
fn leases_outstanding_at_shutdown_are_leaked_and_stay_readable() {
    static OUTSTANDING_LEASE: std::sync::Mutex<Option<Bytes>> = std::sync::Mutex::new(None);
    thread::spawn(|| {
        let alive = Rc::new(Cell::new(0));
        let leases = Leases::new(4, 1 << 20);
        let kept = new_drop_tracked_buffer(&alive, vec![5; 32]);
        let returned = new_drop_tracked_buffer(&alive, vec![6; 32]);
        *OUTSTANDING_LEASE.lock().expect("no panic") = Some(leases.lend(&kept, 0..32));
        drop(leases.lend(&returned, 0..32));
        drop((kept, returned));
        drop(leases);
        assert_eq!(alive.get(), 1, "the returned one was freed, the other was not");
    })
    .join()
    .expect("the shard's thread ends well");
    let late = OUTSTANDING_LEASE.lock().expect("no panic").take().expect("it was lent");
    assert_eq!(late.as_ref(), [5; 32], "readable after its shard has ended");
    drop(late);
}

/// Four threads return leases concurrently while the shard lends more. No lease is lost or returned
/// twice, and no byte changes while it is lent.
#[test]
fn leases_returned_concurrently_by_many_threads_are_all_reclaimed() {
    let rounds: u32 = if cfg!(miri) { 200 } else { sample_or_full_size(100_000, 1_000_000) };
    let alive = Rc::new(Cell::new(0));
    let leases = Leases::new(256, 1 << 20);
    let sources: Vec<_> =
        (0..16).map(|n| new_drop_tracked_buffer(&alive, vec![n as u8; 64])).collect();
    let bad = Arc::new(AtomicBool::new(false));
    let workers: Vec<_> = (0..4)
        .map(|_| {
            let (send, receive) = mpsc::sync_channel::<(u8, Bytes)>(64);
            let bad = Arc::clone(&bad);
            let thread = thread::spawn(move || {
                for (want, bytes) in receive {
                    if bytes.iter().any(|byte| *byte != want) {
                        bad.store(true, Ordering::Relaxed);
                    }
                }
            });
            (send, thread)
        })
        .collect();
    for round in 0..rounds {
        let source = round as usize % sources.len();
        let bytes = leases.lend(&sources[source], 0..64);
        workers[round as usize % workers.len()].0.send((source as u8, bytes)).expect("it listens");
    }
    for (send, thread) in workers {
        drop(send);
        thread.join().expect("a reader does not panic");
    }
    leases.reclaim_returned();
    assert!(!bad.load(Ordering::Relaxed), "a lent byte changed");
    assert_eq!((leases.outstanding_count(), leases.outstanding_bytes()), (0, 0));
    assert!(leases.fallback_copy_count() < u64::from(rounds) / 2, "most leases were zero-copy");
    drop(sources);
    assert_eq!(alive.get(), 0);
}

#[test]
fn readers_of_one_range_share_one_copy_when_no_lease_slot_is_free() {
    let leases = Leases::new(1, 1 << 20);
    let source = new_drop_tracked_buffer(&Rc::new(Cell::new(0)), Vec::from_iter(0..100));
    let lent = [0..50, 0..50, 0..50, 10..60].map(|range| leases.lend(&source, range));
    assert_ne!(lent[0].as_ptr(), lent[1].as_ptr());
    assert_eq!(lent[1].as_ptr(), lent[2].as_ptr());
    assert_eq!([&lent[2][..], &lent[3][..]], [&source.as_ref()[..50], &source.as_ref()[10..60]]);
}
