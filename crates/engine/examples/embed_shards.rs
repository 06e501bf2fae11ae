//! Corelog in a thread-per-core broker, whose code runs on the shards themselves. Each shard serves
//! the partitions that it owns without a cross-shard request, a lock or a wake-up. Requests for
//! other partitions go through the owner's mailbox.
//!
//! ```text
//! cargo run --release -p corelog --example embed_shards -- [DIR]
//! ```
//!
//! Without a directory it uses a temporary one below the working directory.

use std::path::{Path, PathBuf};

use corelog::{
    Ack, BatchBuilder, Engine, Message, PartitionId, Poll, Result, ShardContext, TopicConfig,
};

const PARTITIONS: u32 = 4;
const BATCHES_PER_PARTITION: u64 = 50;

fn main() -> Result<()> {
    let temporary = tempfile::Builder::new().prefix(".embed-").tempdir_in(".")?;
    let dir = std::env::args_os().nth(1).map_or_else(|| temporary.path().into(), PathBuf::from);
    let messages = run_example(&dir)?;
    println!("{messages} messages there and back, on the shards that own them");
    Ok(())
}

/// Returns the number of messages that were read back.
pub(crate) fn run_example(dir: &Path) -> Result<u64> {
    let engine = Engine::builder(dir).shards(2).open()?;
    let config = TopicConfig { partitions: PARTITIONS, ..TopicConfig::default() };
    let partitions = engine.client().catalog().ensure_topic("shop", "orders", config).wait()?;

    // A broker would accept connections here. The closure moves to the shard, and its future stays there.
    let start = |index| {
        let partitions = partitions.clone();
        engine.run_on_shard(index, |shard| serve_owned_partitions(shard, partitions))
    };
    let shards: Vec<_> = (0..engine.shards()).map(start).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut messages = 0;
    for shard in shards {
        messages += runtime.block_on(shard)??;
    }
    runtime.block_on(engine.close())?;
    Ok(messages)
}

/// Runs one task per partition that this shard owns.
async fn serve_owned_partitions(shard: ShardContext, partitions: Vec<PartitionId>) -> Result<u64> {
    let own = partitions.into_iter().filter(|id| shard.owns(*id));
    let tasks: Vec<_> =
        own.map(|id| shard.spawn_joinable(produce_and_consume(shard.clone(), id))).collect();
    let mut messages = 0;
    for task in tasks {
        messages += task.await??;
    }
    Ok(messages)
}

async fn produce_and_consume(shard: ShardContext, id: PartitionId) -> Result<u64> {
    let start = shard.watermarks(id).await?.appended();
    let mut in_flight = Vec::new();
    for number in 0..BATCHES_PER_PARTITION {
        let batch = BatchBuilder::build([Message::new(format!("order {number}").as_bytes())])?;
        // `send` waits for queue capacity but not for the acknowledgement, so several batches can
        // share one disk write.
        in_flight.push(shard.send(id, batch, Ack::Written).await?);
    }
    for acknowledgement in in_flight {
        acknowledgement.await?;
    }
    let mut next = start;
    while next < start + BATCHES_PER_PARTITION {
        // The records refer to the shard's buffers, which can be sent without a copy.
        next = shard.poll(id, Poll::offset(next)).await?.next_offset();
    }
    Ok(next - start)
}
