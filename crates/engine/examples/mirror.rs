//! Mirrors one engine's partition into another, byte for byte. Run it again to continue.
//!
//! `cargo run --example mirror -- SOURCE_DIR MIRROR_DIR`

use std::error::Error;
use std::path::Path;

use corelog::replication::Log;
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, Poll, TopicConfig};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let mut dirs = std::env::args_os().skip(1);
    let (Some(source), Some(mirror)) = (dirs.next(), dirs.next()) else {
        return Err("usage: mirror SOURCE_DIR MIRROR_DIR".into());
    };
    let end = run_example(source.as_ref(), mirror.as_ref())?;
    println!("both logs end at offset {end}");
    Ok(())
}

/// Appends to the source, brings the mirror up to date and returns the end of both logs.
pub(crate) fn run_example(source_dir: &Path, mirror_dir: &Path) -> Result<u64> {
    let source = Engine::builder(source_dir).shards(1).open()?;
    let mirror = Engine::builder(mirror_dir).shards(1).replica(true).open()?;
    let from = ensure_orders_partition(&source.client())?;
    let to = ensure_orders_partition(&mirror.client())?;
    for order in 0..100 {
        let mut batch = BatchBuilder::new();
        batch.push(Message::new(format!("order {order:20000}").as_bytes()))?;
        source.client().append(from, batch.finish()?, Ack::Appended).wait()?;
    }
    // Sync the source first, so that a crash cannot lose batches that the mirror already has.
    source.client().flush(from, Ack::Durable).wait()?;
    let end = catch_up(&source.client().log(from), &mirror.client().log(to))?;
    source.close_blocking()?;
    mirror.close_blocking()?;
    Ok(end)
}

fn catch_up(source: &Log, mirror: &Log) -> Result<u64> {
    let mut end = mirror.bounds().wait()?.end;
    loop {
        let records = source.read_batches(Poll::offset(end)).wait()?;
        let Some(first) = records.first_offset() else {
            // A trim may have deleted messages whose batches are still stored, and so were copied.
            mirror.set_visible(end).wait()?;
            return Ok(mirror.set_start(source.bounds().wait()?.visible_start).wait()?.end);
        };
        if first > end {
            // Retention has deleted the batches that the mirror lacks.
            mirror.reset_to(first).wait()?;
        }
        // Send all appends before waiting for any, so that they share writes and syncs.
        let mut appends = Vec::new();
        for batch in records.batches() {
            appends.push(mirror.append_stamped(batch?.bytes().to_vec(), Ack::Durable));
        }
        for append in appends {
            append.wait()?;
        }
        end = mirror.set_visible(records.next_offset()).wait()?.end;
    }
}

/// Returns the partition of the topic `shop/orders`, and creates the topic if it is missing.
fn ensure_orders_partition(client: &Client) -> Result<PartitionId> {
    // Both engines use the same segment size, so that their segment files are identical.
    let config = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    Ok(client.catalog().ensure_topic("shop", "orders", config).wait()?[0])
}
