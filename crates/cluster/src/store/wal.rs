//! The entry log: one partition of a small engine of its own. Records are only appended, and each is a
//! message. An inline batch precedes its entry, in messages with the id [`PIECE`].

use std::io;
use std::path::Path;

use bytes::Bytes;
use corelog::error::{PollError, storage};
use corelog::{
    Ack, BatchBuilder, Client, Engine, Limits, Message, PartitionId, Poll, Records, TopicConfig,
};
use serde::{Deserialize, Serialize};

use super::calls::{Pending, retry};
use super::recover::damaged;
use super::state::Own;
use crate::Options;
use crate::entry::Entry;

const LOG: PartitionId = PartitionId::new(0, 0, 0);
/// A message's id is [`PIECE`], or the version of its record.
const PIECE: u128 = u128::MAX;
const VERSION: u128 = 1;
const MIB: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
pub(super) enum Record {
    Own(Own),
    Entry {
        entry: Entry,
        /// The offset of its batch, if that is inline.
        inline_at: Option<u64>,
        /// The entries below this index were flushed when it was written.
        flushed: u64,
    },
    /// The entries from this index on are void.
    Truncate(u64),
}

/// Opens the engine of the entry log in `dir`. Blocks.
pub(crate) fn open(dir: &Path, options: &Options) -> io::Result<Engine> {
    let limits = Limits {
        registered_bytes: MIB,
        write_bytes: 32 * MIB,
        cache_bytes: MIB,
        lease_bytes: 4 * MIB,
        open_files: 4,
        active_files: 2,
        file_threads: 1,
        ..Limits::default()
    };
    let builder = Engine::builder(dir.join("log")).shards(1).pin(false).huge_pages(false);
    let builder = builder.runtime(options.runtime).direct_io(options.direct_io).limits(limits);
    let engine = builder.strict_directories(true).open().map_err(io::Error::other)?;
    let catalog = engine.client().catalog();
    if catalog.stream(0).is_none() {
        catalog.create_stream("cluster").wait().map_err(io::Error::other)?;
    }
    if catalog.topic(0, 0).is_none() {
        let config =
            TopicConfig { enforce_fsync: true, segment_bytes: 32 << 20, ..TopicConfig::default() };
        catalog.create_topic(0, "entries", config).wait().map_err(io::Error::other)?;
    }
    Ok(engine)
}

/// The writing end.
pub(super) struct Wal {
    client: Client,
    batch: BatchBuilder,
    /// The offset of the next message.
    next: u64,
}

impl Wal {
    /// Passes every record and its offset to `found`, in order.
    pub(super) async fn replay(
        client: Client,
        mut found: impl FnMut(u64, Record),
    ) -> io::Result<Wal> {
        let bounds = retry(|| client.log(LOG).bounds()).await.map_err(io::Error::other)?;
        retry(|| client.flush(LOG, Ack::Durable)).await.map_err(io::Error::other)?;
        let mut next = bounds.start;
        while next < bounds.end {
            for message in read(&client, next, MIB).await? {
                let message = message.map_err(damaged)?;
                match message.id() {
                    PIECE => {}
                    VERSION => {
                        found(next, postcard::from_bytes(message.payload()).map_err(damaged)?)
                    }
                    _ => return Err(io::Error::other("the entry log is from a newer release")),
                }
                next += 1;
            }
        }
        Ok(Wal { client, batch: BatchBuilder::new(), next })
    }

    /// Adds a batch that is inline, and returns its offset.
    pub(super) async fn inline(&mut self, body: &[u8], pending: &mut Pending) -> io::Result<u64> {
        let at = self.next;
        for piece in body.chunks(4 * MIB) {
            self.add(PIECE, piece, pending).await?;
        }
        Ok(at)
    }

    /// Adds a record, and returns its offset.
    pub(super) async fn record(
        &mut self,
        record: &Record,
        pending: &mut Pending,
    ) -> io::Result<u64> {
        let (at, bytes) = (self.next, postcard::to_stdvec(record).map_err(io::Error::other)?);
        self.add(VERSION, &bytes, pending).await.map(|()| at)
    }

    async fn add(&mut self, id: u128, bytes: &[u8], pending: &mut Pending) -> io::Result<()> {
        if self.batch.batch_length() + bytes.len() > MIB {
            self.write(pending).await?;
        }
        self.batch.push(Message::new(bytes).id(id)).map_err(io::Error::other)?;
        self.next += 1;
        Ok(())
    }

    /// Writes what was added. It is durable when `pending` has finished.
    pub(super) async fn write(&mut self, pending: &mut Pending) -> io::Result<()> {
        if self.batch.message_count() > 0 {
            let batch = Bytes::from(self.batch.finish().map_err(io::Error::other)?);
            self.batch = BatchBuilder::new();
            pending.submit(None, || self.client.append(LOG, batch.clone(), Ack::Durable)).await;
        }
        Ok(())
    }
}

/// Deletes the segments below `offset`.
pub(super) async fn trim(client: &Client, offset: u64) -> io::Result<()> {
    retry(|| client.trim_to(LOG, offset)).await.map(drop).map_err(io::Error::other)
}

/// At least the message at `offset`.
async fn read(client: &Client, offset: u64, bytes: usize) -> io::Result<Records> {
    match retry(|| client.poll(LOG, Poll::offset(offset).max_bytes(bytes))).await {
        Ok(records) if records.first_offset() == Some(offset) => Ok(records),
        Ok(_) => Err(damaged(format!("the entry log lacks offset {offset}"))),
        Err(error @ PollError::Storage(storage::PollError::Corrupt { .. })) => Err(damaged(error)),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Reads inline batches, ahead of need.
#[derive(Default)]
pub(super) struct Inlined {
    first: u64,
    messages: Vec<Bytes>,
}

impl Inlined {
    pub(super) async fn get(
        &mut self,
        client: &Client,
        mut at: u64,
        len: usize,
    ) -> io::Result<Bytes> {
        let mut body = Vec::with_capacity(len);
        while body.len() < len {
            if !(self.first..self.first + self.messages.len() as u64).contains(&at) {
                let messages = read(client, at, MIB).await?.to_owned().into_iter();
                let payloads = messages.map(|message| message.map(corelog::Record::into_payload));
                (self.messages, self.first) =
                    (payloads.collect::<Result<_, _>>().map_err(damaged)?, at);
            }
            body.extend_from_slice(&self.messages[(at - self.first) as usize]);
            at += 1;
        }
        Ok(body.into())
    }
}
