//! Tests of every state transition of a reply slot, and that its permit is always released.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Wake, Waker};
use std::thread;

use super::*;
use crate::error::PollError;
use crate::transport::budget::InFlight;

type Table = ReplyTable<u32, PollError>;

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn start_call(table: &Arc<Table>) -> (Call<u32, PollError>, ReplySender<u32, PollError>) {
    let CallAndReply { call, reply } =
        table.start_call(table.try_acquire_permit(None, 10).unwrap()).unwrap();
    (call, reply)
}

fn poll(call: &mut Call<u32, PollError>, waker: &Waker) -> Poll<Result<u32, PollError>> {
    Pin::new(call).poll(&mut Context::from_waker(waker))
}

/// Returns the slot that would be allocated next, which shows whether the previous slot was freed.
fn peek_next_free_slot(table: &Arc<Table>) -> u32 {
    let slot = table.slab.take_free_slot().unwrap();
    table.slab.release(slot);
    slot
}

#[test]
fn a_response_wakes_only_the_latest_waker_and_reading_it_frees_the_slot() {
    let table = Table::new(4, 100, None);
    let (mut call, reply) = start_call(&table);
    let first = Arc::new(WakeCounter::default());
    let last = Arc::new(WakeCounter::default());
    assert!(poll(&mut call, &Waker::from(Arc::clone(&first))).is_pending());
    assert!(poll(&mut call, &Waker::from(Arc::clone(&last))).is_pending());
    assert_eq!(table.budget().in_flight(), InFlight { requests: 1, bytes: 10 });
    reply.send(Ok(7));
    let wakes = |wakes: &WakeCounter| wakes.0.load(Ordering::Relaxed);
    assert_eq!((wakes(&first), wakes(&last)), (0, 1));
    assert_eq!(
        table.budget().in_flight(),
        InFlight::default(),
        "a completed call is not in flight"
    );
    assert_eq!(peek_next_free_slot(&table), 1, "not free before it was read");
    assert!(matches!(poll(&mut call, Waker::noop()), Poll::Ready(Ok(7))));
    assert_eq!(peek_next_free_slot(&table), 0);
    assert_eq!(Arc::strong_count(&first), 1, "the waker that was replaced is dropped");
}

#[test]
fn a_dropped_call_keeps_its_slot_until_the_shard_is_done() {
    let table = Table::new(4, 100, None);
    let (call, reply) = start_call(&table);
    drop(call);
    assert_eq!(
        table.budget().in_flight(),
        InFlight { requests: 1, bytes: 10 },
        "the shard still works on it"
    );
    assert_eq!(peek_next_free_slot(&table), 1);
    reply.send(Ok(1));
    assert_eq!(table.budget().in_flight(), InFlight::default());
    assert_eq!(peek_next_free_slot(&table), 0);
}

/// Calls are dropped before the response, after it, or together with the request. Thousands of them
/// reuse the same few slots.
#[test]
fn the_reply_slots_of_dropped_calls_are_reused() {
    let table = Table::new(4, 100, None);
    let slots = table.slab.iter().count();
    for number in 0..9_000 {
        let (mut call, reply) = start_call(&table);
        match number % 3 {
            0 => {
                let _ = poll(&mut call, Waker::noop());
                drop(call);
                reply.send(Ok(1));
            }
            1 => {
                reply.send(Ok(1));
                drop(call);
            }
            _ => drop((reply, call)),
        }
    }
    assert_eq!(table.slab.iter().count(), slots, "the table did not grow");
    assert_eq!(table.budget().in_flight(), InFlight::default());
}

#[test]
fn an_unread_response_is_dropped_with_its_call() {
    let table: Arc<ReplyTable<Arc<()>, PollError>> = ReplyTable::new(4, 100, None);
    let CallAndReply { call, reply } =
        table.start_call(table.try_acquire_permit(None, 0).unwrap()).unwrap();
    let value = Arc::new(());
    reply.send(Ok(Arc::clone(&value)));
    assert_eq!(Arc::strong_count(&value), 2);
    drop(call);
    assert_eq!(Arc::strong_count(&value), 1);
    assert_eq!(table.slab.take_free_slot(), Some(0));
}

#[test]
fn dropping_a_reply_fails_its_call_with_closed() {
    let table = Table::new(4, 100, None);
    let (call, reply) = start_call(&table);
    drop(reply);
    assert!(matches!(call.wait(), Err(PollError::Closed)));
}

#[test]
fn failing_the_reply_table_ends_pending_calls_with_closed_and_refuses_new_ones() {
    let table = Table::new(4, 100, None);
    let (mut read, late) = start_call(&table);
    let (unread, never) = start_call(&table);
    let (abandoned, _kept) = start_call(&table);
    let permit = table.try_acquire_permit(None, 10).unwrap();
    drop(abandoned);
    let wakes = Arc::new(WakeCounter::default());
    assert!(poll(&mut read, &Waker::from(Arc::clone(&wakes))).is_pending());
    table.fail_all();
    table.fail_all();
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    assert_eq!(
        table.budget().in_flight(),
        InFlight { requests: 1, bytes: 10 },
        "only the permit that has no slot yet"
    );
    assert!(matches!(table.start_call(permit), Err(Unavailable::Closed)));
    assert!(matches!(table.try_acquire_permit(None, 10), Err(Unavailable::Closed)));
    assert_eq!(table.budget().in_flight(), InFlight::default());
    assert!(matches!(poll(&mut read, Waker::noop()), Poll::Ready(Err(PollError::Closed))));
    drop(read);
    late.send(Ok(1));
    assert!(matches!(unread.wait(), Err(PollError::Closed)));
    // Simulate a leaked executor, which never drops its replies. The call above has completed
    // without that drop.
    mem::forget(never);
}

#[test]
fn requests_over_the_limit_are_busy_until_a_response_is_sent() {
    let table = Table::new(2, 100, None);
    let (first, first_reply) = start_call(&table);
    let (_second, _second_reply) = start_call(&table);
    assert!(matches!(table.try_acquire_permit(None, 0), Err(Unavailable::Busy)));
    first_reply.send(Ok(1));
    assert!(table.try_acquire_permit(None, 0).is_ok(), "an unread response uses no capacity");
    assert!(matches!(first.wait(), Ok(1)));
}

#[test]
fn a_refused_call_returns_its_error_immediately() {
    let call: Call<u32, PollError> = Call::refused(PollError::Busy);
    assert!(matches!(call.refusal(), Some(PollError::Busy)));
    assert!(matches!(call.wait(), Err(PollError::Busy)));
}

#[test]
fn waiting_on_a_shards_thread_is_an_error_not_a_deadlock() {
    let table = Table::new(2, 100, None);
    let (call, reply) = start_call(&table);
    let mark = ShardThread::enter();
    assert!(matches!(call.wait(), Err(PollError::OnShard)));
    drop(mark);
    reply.send(Ok(1));
    assert_eq!(table.budget().in_flight(), InFlight::default());
}

/// Threads respond, wait and drop calls concurrently. Every response arrives and every slot is
/// freed.
#[test]
fn concurrent_calls_get_their_own_responses_and_free_their_slots() {
    let table = Table::new(64, 1 << 20, None);
    let (send, receive) = crossbeam_channel::bounded::<ReplySender<u32, PollError>>(16);
    thread::scope(|scope| {
        for _ in 0..2 {
            let receive = receive.clone();
            scope.spawn(move || {
                for reply in receive {
                    let slot = reply.slot;
                    reply.send(Ok(slot));
                }
            });
        }
        for client in 0..3 {
            let table = &table;
            let send = send.clone();
            scope.spawn(move || {
                for n in 0..40_000 {
                    let (call, reply) = start_call(table);
                    let slot = reply.slot;
                    send.send(reply).unwrap();
                    match (n + client) % 4 {
                        0 => drop(call),
                        _ => assert_eq!(call.wait().unwrap(), slot, "another call's response"),
                    }
                }
            });
        }
        drop(send);
    });
    assert_eq!(table.budget().in_flight(), InFlight::default());
    assert_eq!(table.slab.iter().count(), 64, "the table did not grow");
}

#[test]
fn capacity_is_released_before_the_caller_sees_the_response() {
    let table = Table::new(1, 100, None);
    let (replies, pending_replies) = crossbeam_channel::bounded::<ReplySender<u32, PollError>>(1);
    let shard = thread::spawn(move || pending_replies.iter().for_each(|reply| reply.send(Ok(7))));
    for _ in 0..20_000 {
        let (mut call, reply) = start_call(&table);
        replies.send(reply).unwrap();
        while poll(&mut call, Waker::noop()).is_pending() {
            thread::yield_now();
        }
        assert_eq!(table.budget().in_flight(), InFlight::default());
    }
    drop(replies);
    shard.join().unwrap();
}

#[test]
fn every_table_of_a_shard_refuses_new_calls_and_then_fails_the_pending_ones() {
    let mut tables = ReplyTables::default();
    let all = [tables.add(4), tables.add_with(4, 100, None), tables.add(4)];
    let mut pending = all.each_ref().map(start_call);

    tables.refuse_new_calls();
    for (table, (call, _)) in all.iter().zip(&mut pending) {
        assert!(matches!(table.try_acquire_permit(None, 0), Err(Unavailable::Closed)));
        assert!(poll(call, Waker::noop()).is_pending());
    }

    tables.fail_all();
    for (call, _) in &mut pending {
        assert!(matches!(poll(call, Waker::noop()), Poll::Ready(Err(PollError::Closed))));
    }
}
