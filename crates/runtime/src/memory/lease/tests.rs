//! Tests of the lease table on heap buffers. They need no executor, so that Miri can run them (with
//! `-Zmiri-ignore-leaks`, because one test leaks on purpose).

use std::sync::mpsc;

use corelog_io::BLOCK;
use corelog_testkit::sample_or_full_size;

use super::*;
use crate::Runtime;
use crate::memory::budget::Budget;
use crate::memory::buffer::BufferAllocator;

/// Creates buffers of one block, and counts those that are alive.
struct Buffers(Budget);

impl Buffers {
    fn new() -> Buffers {
        Buffers(Budget::new(usize::MAX))
    }

    fn copy_of(&self, bytes: &[u8]) -> RealBytes {
        BufferAllocator::new(Runtime::Ring).copy_of(bytes, self.0.try_reserve(BLOCK).unwrap())
    }

    fn alive(&self) -> usize {
        self.0.used_bytes() / BLOCK
    }
}

#[test]
fn a_lease_is_zero_copy_and_keeps_its_buffer_alive() {
    let buffers = Buffers::new();
    let leases = Leases::new(4, 1 << 20);
    let source = buffers.copy_of(&[7; 100]);
    let address = source.as_ref().as_ptr();
    let lent = leases.lend(&source, 10..20);
    assert_eq!(lent.as_ptr(), address.wrapping_add(10), "not a copy");
    drop(source);
    assert_eq!(buffers.alive(), 1, "the table keeps it");
    let part = lent.slice(2..4);
    drop(lent);
    assert_eq!(leases.reclaim_returned(), 0, "a clone is still out");
    drop(part);
    assert_eq!(leases.outstanding_count(), 1, "outstanding until it is reclaimed");
    assert_eq!(leases.reclaim_returned(), 1);
    assert_eq!(
        (buffers.alive(), leases.outstanding_count(), leases.outstanding_bytes()),
        (0, 0, 0)
    );
}

#[test]
fn bytes_are_copied_instead_of_leased_when_no_lease_slot_is_free() {
    let buffers = Buffers::new();
    let leases = Leases::new(2, 1 << 20);
    let source = buffers.copy_of(&[1; 64]);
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
    let buffers = Buffers::new();
    let leases = Leases::new(8, 5000);
    let one = buffers.copy_of(&[1; 3000]);
    let two = buffers.copy_of(&[2; 3000]);
    let first = leases.lend(&one, 0..3000);
    let again = leases.lend(&one, 0..1);
    assert_eq!(leases.outstanding_bytes(), 3000);
    let other = leases.lend(&two, 0..3000);
    assert_eq!((leases.fallback_copy_count(), leases.outstanding_count()), (1, 2));
    assert_eq!(other.as_ref(), [2; 3000]);
    drop(first);
    leases.reclaim_returned();
    assert_eq!(leases.outstanding_bytes(), 3000, "still pinned by the second lease");
    drop(again);
    leases.reclaim_returned();
    assert_eq!(leases.outstanding_bytes(), 0);
    assert_eq!(leases.lend(&two, 0..3000).as_ptr(), two.as_ref().as_ptr());
}

#[test]
fn lending_an_empty_range_uses_no_slot() {
    let buffers = Buffers::new();
    let leases = Leases::new(1, 1 << 20);
    let source = buffers.copy_of(&[0; 8]);
    assert!(leases.lend(&source, 3..3).is_empty());
    assert_eq!(leases.outstanding_count(), 0);
}

#[test]
fn leases_outstanding_at_shutdown_are_leaked_and_stay_readable() {
    static OUTSTANDING_LEASE: std::sync::Mutex<Option<Bytes>> = std::sync::Mutex::new(None);
    thread::spawn(|| {
        let buffers = Buffers::new();
        let leases = Leases::new(4, 1 << 20);
        let kept = buffers.copy_of(&[5; 32]);
        let returned = buffers.copy_of(&[6; 32]);
        *OUTSTANDING_LEASE.lock().expect("no panic") = Some(leases.lend(&kept, 0..32));
        drop(leases.lend(&returned, 0..32));
        drop((kept, returned));
        drop(leases);
        assert_eq!(buffers.alive(), 1, "the returned one was freed, the other was not");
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
    let buffers = Buffers::new();
    let leases = Leases::new(256, 1 << 20);
    let sources: Vec<_> = (0..16).map(|n| buffers.copy_of(&[n as u8; 64])).collect();

    let workers: Vec<_> = (0..4)
        .map(|_| {
            let (send, receive) = mpsc::sync_channel::<(u8, Bytes)>(64);

            let thread = thread::spawn(move || {
                for (want, bytes) in receive {
                    assert!(bytes.iter().all(|byte| *byte == want), "a lent byte changed");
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

    assert_eq!((leases.outstanding_count(), leases.outstanding_bytes()), (0, 0));
    assert!(leases.fallback_copy_count() < u64::from(rounds) / 2, "most leases were zero-copy");
    drop(sources);
    assert_eq!(buffers.alive(), 0);
}

#[test]
fn readers_of_one_range_share_one_copy_when_no_lease_slot_is_free() {
    let leases = Leases::new(1, 1 << 20);
    let source = Buffers::new().copy_of(&Vec::from_iter(0..100));
    let lent = [0..50, 0..50, 0..50, 10..60].map(|range| leases.lend(&source, range));
    assert_ne!(lent[0].as_ptr(), lent[1].as_ptr());
    assert_eq!(lent[1].as_ptr(), lent[2].as_ptr());
    assert_eq!([&lent[2][..], &lent[3][..]], [&source.as_ref()[..50], &source.as_ref()[10..60]]);
}
