//! Corelog in a tokio program, with a producer and a consumer that run as tokio tasks.
//!
//! ```text
//! cargo run --release -p corelog --example embed_tokio -- [DIR]
//! ```
//!
//! Without a directory it uses a temporary one below the working directory.

use std::error::Error;
use std::path::PathBuf;

use corelog::machine::Runtime;
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, Poll, TopicConfig};

const BATCHES: u64 = 100;
const MESSAGES_PER_BATCH: u64 = 10;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let temporary = tempfile::Builder::new().prefix(".embed-").tempdir_in(".")?;
    let dir = std::env::args_os().nth(1).map_or_else(|| temporary.path().into(), PathBuf::from);
    let bytes = run_example(dir).await?;
    println!("{} messages there and back, {bytes} bytes of payload", BATCHES * MESSAGES_PER_BATCH);
    Ok(())
}

/// Runs the example, and returns the number of payload bytes that were read back.
pub(crate) async fn run_example(dir: PathBuf) -> Result<usize, Box<dyn Error + Send + Sync>> {
    // Opening the engine blocks, so it must not run on a thread of the async runtime.
    let open = move || Engine::builder(dir).runtime(Runtime::best_available()).shards(1).open();
    let engine = tokio::task::spawn_blocking(open).await??;
    let client = engine.client();
    let partition =
        client.catalog().ensure_topic("shop", "orders", TopicConfig::default()).await?[0];
    let consumer = tokio::spawn(consume(client.clone(), partition));
    produce(&client, partition).await?;
    let bytes = consumer.await??;
    engine.close().await?;
    Ok(bytes)
}

/// Appends the batches one at a time. Each is written to the device before the next is sent.
async fn produce(
    client: &Client,
    partition: PartitionId,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut batch = BatchBuilder::new();
    for number in 0..BATCHES {
        for message in 0..MESSAGES_PER_BATCH {
            batch.push(Message::new(format!("message {message} of batch {number}").as_bytes()))?;
        }
        client.append(partition, batch.finish()?, Ack::Written).await?;
    }
    Ok(())
}

/// Tails the partition until all messages have arrived, and counts the bytes of their payloads.
async fn consume(
    client: Client,
    partition: PartitionId,
) -> Result<usize, Box<dyn Error + Send + Sync>> {
    let (mut tail, mut bytes) = (client.tail(partition, Poll::first()), 0);
    for _ in 0..BATCHES * MESSAGES_PER_BATCH {
        bytes += tail.next().await.ok_or("the engine was closed")??.payload().len();
    }
    Ok(bytes)
}
