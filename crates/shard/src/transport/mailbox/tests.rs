//! Tests of the mailbox with real threads: no message is lost or reordered, and no wake-up is
//! missed.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use super::{SendError, mailbox};

struct ThreadUnparker(Thread);

impl Wake for ThreadUnparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs `future` on this thread, parking between polls.
fn block_on<F: Future>(future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    let waker = Waker::from(Arc::new(ThreadUnparker(thread::current())));
    let mut cx = Context::from_waker(&waker);
    loop {
        match future.as_mut().poll(&mut cx) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

/// The number of messages that a test sends. A soak run raises it through the environment.
fn message_count() -> u64 {
    std::env::var("CORELOG_MAILBOX_MESSAGES").ok().and_then(|n| n.parse().ok()).unwrap_or(1_000_000)
}

#[test]
fn a_full_mailbox_gives_the_message_back() {
    let (sender, receiver) = mailbox(2);
    sender.try_send(1).unwrap();
    assert!(!sender.is_full());
    sender.try_send(2).unwrap();
    assert!(sender.is_full());
    assert!(matches!(sender.try_send(3), Err(SendError::Full(3))));
    assert_eq!(receiver.pop(), Some(1));
    sender.try_send(4).unwrap();
    assert_eq!((receiver.pop(), receiver.pop(), receiver.pop()), (Some(2), Some(4), None));
}

#[test]
fn sending_fails_with_closed_after_the_receiver_is_dropped() {
    let (sender, receiver) = mailbox(4);
    sender.try_send(1).unwrap();
    drop(receiver);
    assert!(matches!(sender.try_send(2), Err(SendError::Closed(2))));
}

/// Two threads exchange one message at a time. Each message reaches a receiver that is about to
/// park, which is when a wake-up could be lost. A lost wake-up hangs this test.
#[test]
fn ping_pong_between_two_threads_loses_no_wake_up() {
    let rounds = message_count() / 4;
    let (ping, pings) = mailbox(1);
    let (pong, pongs) = mailbox(1);
    let echo = thread::spawn(move || {
        block_on(async move {
            for _ in 0..rounds {
                pings.wait_for_message_or(|| false).await;
                pong.try_send(pings.pop().unwrap()).unwrap();
            }
        });
    });
    block_on(async move {
        for n in 0..rounds {
            ping.try_send(n).unwrap();
            pongs.wait_for_message_or(|| false).await;
            assert_eq!(pongs.pop(), Some(n));
        }
    });
    echo.join().unwrap();
}

/// Bursts from several threads into a small mailbox: each thread's messages arrive in its order.
#[test]
fn concurrent_bursts_preserve_the_order_of_each_sender() {
    const SENDERS: u64 = 3;
    let per_sender = message_count() / SENDERS;
    let (sender, receiver) = mailbox(64);
    let sender = Arc::new(sender);
    let threads: Vec<_> = (0..SENDERS)
        .map(|sender_id| {
            let sender = Arc::clone(&sender);
            thread::spawn(move || {
                for n in 0..per_sender {
                    let mut message = (sender_id, n);
                    while let Err(SendError::Full(returned)) = sender.try_send(message) {
                        message = returned;
                        thread::yield_now();
                    }
                }
            })
        })
        .collect();
    let mut next = [0; SENDERS as usize];
    block_on(async {
        for _ in 0..per_sender * SENDERS {
            receiver.wait_for_message_or(|| false).await;
            let (sender_id, n) = receiver.pop().expect("ready promised a message");
            assert_eq!(n, next[sender_id as usize], "sender {sender_id} was reordered");
            next[sender_id as usize] += 1;
        }
    });
    assert_eq!(receiver.pop(), None);
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    assert_eq!(next, [per_sender; SENDERS as usize]);
}
