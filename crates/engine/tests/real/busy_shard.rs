//! A busy shard notices wake-ups from other threads without waiting for the next iteration of its
//! event loop.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use corelog::machine::Runtime;
use corelog::{PartitionId, ShardContext};
use corelog_testkit::wait::until;
use futures_lite::future::block_on;

use crate::support::*;

/// A timer duration that is long enough to poll the timer once before it is due.
const TIMER_DELAY: Duration = Duration::from_micros(10);

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl WakeFlag {
    /// Polls `future` with this flag as its waker, and returns whether it is pending.
    fn poll_is_pending(self: &Arc<Self>, future: &mut (impl Future + Unpin)) -> bool {
        let waker = Waker::from(Arc::clone(self));
        Pin::new(future).poll(&mut Context::from_waker(&waker)).is_pending()
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Requests the watermarks of another shard's partition, and keeps this shard busy until the caller
/// is woken. Returns whether the wake-up came within one event-loop iteration. glommio itself
/// handles wake-ups from other threads, and fires due timers, only between iterations.
async fn is_woken_within_one_iteration(
    shard: &ShardContext,
    remote_partition: PartitionId,
) -> bool {
    let replied = Arc::new(WakeFlag::default());
    let timer_fired = Arc::new(WakeFlag::default());
    let mut timer = glommio::timer::Timer::new(TIMER_DELAY);
    let due = Instant::now() + TIMER_DELAY;
    let is_armed = timer_fired.poll_is_pending(&mut timer);
    while Instant::now() <= due {
        std::hint::spin_loop();
    }
    let mut call = shard.watermarks(remote_partition);
    let is_pending = replied.poll_is_pending(&mut call);
    while is_pending && !replied.0.load(Ordering::Relaxed) {
        shard.yield_now().await;
    }
    is_armed && is_pending && !timer_fired.0.load(Ordering::Relaxed)
}

#[test]
fn a_cross_shard_reply_wakes_a_busy_shard_within_one_loop_iteration() {
    let builder = builder(&fresh_dir("busy_shard"), 2).runtime(Runtime::Glommio);
    let (engine, _) = open_and_create_topic(builder, default_partitions(2));
    // In a single attempt, the reply may arrive after the iteration has ended. It always does while
    // the other shard gets no CPU time. So make many attempts.
    let count_fast_replies = |shard: ShardContext| async move {
        let ids = (0..2).map(|partition| PartitionId::new(0, 0, partition));
        let other =
            ids.into_iter().find(|id| !shard.owns(*id)).expect("each shard owns one partition");
        let mut fast_count = 0;
        for _ in 0..100 {
            fast_count += usize::from(is_woken_within_one_iteration(&shard, other).await);
        }
        fast_count
    };
    let fast_replies =
        || block_on(engine.run_on_shard(0, count_fast_replies)).expect("it does not panic");
    until("an answer that does not wait for a turn to I/O", fast_replies, |fast_count| {
        *fast_count > 0
    });
    engine.close_blocking().expect("nothing is wrong");
}
