//! A shard that is busy sees what comes from other threads without turning to its I/O.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use corelog_testkit::wait::until;

use super::*;
use crate::runtime::glommio::counts::counts;
use crate::{Engine, Limits, PartitionId, ShardContext, TopicConfig};

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Asks for the watermarks of another shard's partition, keeps this shard busy until whoever waits for
/// the answer was woken, and tells whether that took no turn of the executor: the wakes of other
/// threads that glommio takes in, it takes in there.
async fn woken_within_a_turn(shard: &ShardContext, of: PartitionId) -> bool {
    let flag = Arc::new(Flag::default());
    let waker = Waker::from(Arc::clone(&flag));
    let mut call = shard.watermarks(of);
    let turns = counts().turns;
    let asked = std::pin::Pin::new(&mut call).poll(&mut Context::from_waker(&waker));
    while asked.is_pending() && !flag.0.load(Ordering::Relaxed) {
        shard.yield_now().await;
    }
    asked.is_pending() && counts().turns == turns
}

#[test]
fn an_answer_comes_home_within_a_turn() {
    let dir = fresh_dir(Runtime::Glommio, "busy");
    let limits = Limits { registered_bytes: MIB, ..Limits::default() };
    let builder = Engine::builder(&dir).shards(2).pin(false).limits(limits);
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
