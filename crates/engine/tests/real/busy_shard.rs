//! A shard that is busy sees what comes from other threads without turning to its I/O.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use corelog::machine::Runtime;
use corelog::{PartitionId, ShardContext, TopicConfig};
use corelog_testkit::wait::until;

use crate::support::{builder, fresh_dir};

/// Long enough to poll a timer before it is due.
const ARMING: Duration = Duration::from_micros(10);

#[derive(Default)]
struct Flag(AtomicBool);

impl Flag {
    /// Polls `future` with this flag as its waker, and returns whether it is pending.
    fn awaits(self: &Arc<Self>, future: &mut (impl Future + Unpin)) -> bool {
        let waker = Waker::from(Arc::clone(self));
        Pin::new(future).poll(&mut Context::from_waker(&waker)).is_pending()
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Requests the watermarks of another shard's partition, and keeps this shard busy until the caller is woken. Returns
/// whether that took no turn of the executor. glommio takes in foreign wakes, and fires due timers, only in a turn.
async fn woken_within_a_turn(shard: &ShardContext, of: PartitionId) -> bool {
    let (answered, turned) = (Arc::new(Flag::default()), Arc::new(Flag::default()));
    let (mut timer, due) = (glommio::timer::Timer::new(ARMING), Instant::now() + ARMING);
    let is_armed = turned.awaits(&mut timer);
    while Instant::now() <= due {
        std::hint::spin_loop();
    }
    let mut call = shard.watermarks(of);
    let is_pending = answered.awaits(&mut call);
    while is_pending && !answered.0.load(Ordering::Relaxed) {
        shard.yield_now().await;
    }
    is_armed && is_pending && !turned.0.load(Ordering::Relaxed)
}

#[test]
fn an_answer_comes_home_within_a_turn() {
    let builder = builder(&fresh_dir("busy_shard"), 2).runtime(Runtime::Glommio);
    let engine = builder.open().expect("a fresh directory opens");
    let catalog = engine.client().catalog();
    catalog.create_stream("s").wait().expect("it is new");
    let config = TopicConfig { partitions: 2, ..TopicConfig::default() };
    catalog.create_topic(0, "t", config).wait().expect("it is new");
    // A turn may come first by chance, and always does while the other shard gets no core.
    let ask = |shard: ShardContext| async move {
        let ids = (0..2).map(|partition| PartitionId::new(0, 0, partition));
        let other =
            ids.into_iter().find(|id| !shard.owns(*id)).expect("neighbours have owners in turn");
        let mut within = 0;
        for _ in 0..100 {
            within += usize::from(woken_within_a_turn(&shard, other).await);
        }
        within
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("it starts");
    let answers = || runtime.block_on(engine.run_on_shard(0, ask)).expect("it does not panic");
    until("an answer that does not wait for a turn to I/O", answers, |within| *within > 0);
    engine.close_blocking().expect("nothing is wrong");
}
