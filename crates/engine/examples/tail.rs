//! Follows a partition as it grows, like `tail -f`, and stores the offset of each message after
//! handling it.
//!
//! ```text
//! cargo run --release -p corelog --example tail -- [DIR]
//! ```
//!
//! Without a directory it uses a temporary one below the working directory.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, Poll, TopicConfig};

pub(crate) type BoxedError = Box<dyn Error + Send + Sync>;

const PARTITION: PartitionId = PartitionId::new(0, 0, 0);
const MESSAGES: u64 = 20;
/// The consumer key under which the reader stores its offset.
const READER: ConsumerKey = ConsumerKey::numbered(1);

fn main() -> Result<(), BoxedError> {
    let temporary = tempfile::Builder::new().prefix(".tail-").tempdir_in(".")?;
    let dir = std::env::args_os().nth(1).map_or_else(|| temporary.path().into(), PathBuf::from);
    for line in run_example(&dir)? {
        println!("{line}");
    }
    Ok(())
}

/// Runs the example, and returns the lines that were read.
pub(crate) fn run_example(dir: &Path) -> Result<Vec<String>, BoxedError> {
    let engine = Engine::builder(dir).shards(1).open()?;
    let client = engine.client();
    client.catalog().ensure_topic("shop", "orders", TopicConfig::default()).wait()?;
    let writer = client.clone();
    let writing = thread::spawn(move || produce_messages(&writer));
    let mut lines = Vec::new();
    for record in client.tail(PARTITION, Poll::next(READER)).into_iter().take(MESSAGES as usize) {
        let record = record?;
        lines.push(String::from_utf8_lossy(record.payload()).into_owned());
        // The next run resumes after this message.
        client.store_offset(PARTITION, READER, record.offset(), Ack::Appended).wait()?;
    }
    writing.join().expect("the writer does not panic")?;
    engine.close_blocking()?;
    Ok(lines)
}

/// Appends one message every few milliseconds.
fn produce_messages(client: &Client) -> Result<(), BoxedError> {
    let mut batch = BatchBuilder::new();
    for number in 0..MESSAGES {
        batch.push(Message::new(format!("order {number}").as_bytes()))?;
        client.append(PARTITION, batch.finish()?, Ack::Written).wait()?;
        thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}
