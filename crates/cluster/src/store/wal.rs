//! The entry log: one partition of a small engine of its own. Records are only appended, and each is a
//! message. An inline batch precedes its entry, in messages with the id [`PIECE`].

use std::io;

use bytes::Bytes;
use corelog::format::{BATCH_HEADER_LEN, admit};
use corelog::{Ack, BatchBuilder, Client, Message, PartitionId, Poll, Records};
use serde::{Deserialize, Serialize};

use super::calls::{Pending, damage_end, retry};
use super::state::Own;
use crate::entry::{Entry, Level};
use crate::{clock, codec};

pub(super) const LOG: PartitionId = PartitionId::new(0, 0, 0);
/// A message's id is [`PIECE`], or the version of its record.
const PIECE: u128 = u128::MAX;
pub(super) const MIB: usize = 1 << 20;
pub(super) const SEGMENT_BYTES: usize = 32 * MIB;

#[derive(Serialize, Deserialize)]
pub(super) enum Record {
    Own(Own),
    Entry {
        #[serde(with = "codec")]
        entry: Entry,
        /// The offset of its batch, if that is inline.
        inline_at: Option<u64>,
        /// The entries below this index were flushed when it was written.
        flushed: u64,
    },
    /// The entries from this index on are void.
    Truncate(u64),
    /// It follows each `Own` of a suspect node.
    Suspect,
}

impl Record {
    /// The version that it is stored with. Releases of a lower level refuse the log.
    fn level(&self) -> Level {
        match self {
            Record::Entry { entry, .. } => Level::of(entry),
            Record::Suspect => Level::Two,
            Record::Own(_) | Record::Truncate(_) => Level::One,
        }
    }

    /// The record in the message with this `id`; `None` for a piece.
    pub(super) fn decode(id: u128, payload: &[u8]) -> io::Result<Option<Record>> {
        match id {
            PIECE => Ok(None),
            _ if id <= Level::HIGHEST as u128 => codec::decode("the entry log", payload).map(Some),
            _ => Err(codec::newer("the entry log")),
        }
    }
}

/// What a replay finds.
pub(super) enum Found {
    /// The log's first offset.
    Start(u64),
    Record(u64, Record),
    /// Damage that ends at this offset.
    Hole(u64),
}

/// The writing end.
pub(super) struct Wal {
    client: Client,
    batch: BatchBuilder,
    /// The offset of the next message.
    pub(super) next: u64,
    /// That of the last batch.
    timestamp: u64,
}

impl Wal {
    /// Passes the contents to `found`, in order.
    pub(super) async fn replay(client: Client, mut found: impl FnMut(Found)) -> io::Result<Wal> {
        let bounds = retry(|| client.log(LOG).bounds()).await.map_err(io::Error::other)?;
        retry(|| client.flush(LOG, Ack::Durable)).await.map_err(io::Error::other)?;
        let mut next = bounds.start;
        found(Found::Start(next));
        while next < bounds.end {
            match read(&client, next).await? {
                Ok(messages) => {
                    for message in &messages {
                        let message = message.map_err(io::Error::other)?;
                        if let Some(record) = Record::decode(message.id(), message.payload())? {
                            found(Found::Record(next, record));
                        }
                        next += 1;
                    }
                }
                Err(end) => {
                    next = end.clamp(next + 1, bounds.end);
                    found(Found::Hole(next));
                }
            }
        }
        Ok(Wal { client, batch: BatchBuilder::new(), next, timestamp: bounds.last_timestamp })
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
        self.add(record.level() as u128, &bytes, pending).await.map(|()| at)
    }

    /// Adds the records of `own`, and returns their offset.
    pub(super) async fn own(&mut self, own: &Own, pending: &mut Pending) -> io::Result<u64> {
        let at = self.record(&Record::Own(own.clone()), pending).await?;
        if own.is_suspect {
            self.record(&Record::Suspect, pending).await?;
        }
        Ok(at)
    }

    /// Fills the active segment, so that all records so far can be trimmed.
    pub(super) async fn fill_segment(&mut self, pending: &mut Pending) -> io::Result<()> {
        let padding = vec![0xff; MIB];
        for _ in 0..SEGMENT_BYTES / MIB {
            self.add(PIECE, &padding, pending).await?;
        }
        self.write(pending).await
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
    ///
    /// The batch is stamped with its offset. Otherwise it would take the place of an earlier one that the
    /// engine has refused, as on a full disk.
    pub(super) async fn write(&mut self, pending: &mut Pending) -> io::Result<()> {
        if self.batch.message_count() > 0 {
            let base = self.next - u64::from(self.batch.message_count());
            let mut batch = self.batch.finish().map_err(io::Error::other)?;
            self.batch = BatchBuilder::new();
            self.timestamp = clock::now_us().max(self.timestamp + 1);
            let mut admitted = admit(&batch).map_err(io::Error::other)?;
            let header = admitted.stamp(LOG.partition.into(), base, self.timestamp);
            batch[..BATCH_HEADER_LEN].copy_from_slice(&header);
            let (log, batch) = (self.client.log(LOG), Bytes::from(batch));
            pending.submit(None, || log.append_stamped(batch.clone(), Ack::Durable)).await;
        }
        Ok(())
    }
}

/// Deletes the segments below `offset`.
pub(super) async fn trim(client: &Client, offset: u64) -> io::Result<()> {
    retry(|| client.trim_to(LOG, offset)).await.map(drop).map_err(io::Error::other)
}

/// At least the message at `offset`, or else the end of the damage there.
async fn read(client: &Client, offset: u64) -> io::Result<Result<Records, u64>> {
    match retry(|| client.poll(LOG, Poll::offset(offset).max_bytes(MIB))).await {
        Ok(records) if records.first_offset() == Some(offset) => Ok(Ok(records)),
        Ok(_) => Err(io::Error::other(format!("the entry log lacks offset {offset}"))),
        Err(error) => damage_end(&error).map(Err).ok_or_else(|| io::Error::other(error)),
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
                let damaged =
                    |_| io::Error::other(format!("the entry log is damaged at offset {at}"));
                let messages = read(client, at).await?.map_err(damaged)?.to_owned().into_iter();
                let payloads = messages.map(|message| message.map(corelog::Record::into_payload));
                (self.messages, self.first) =
                    (payloads.collect::<Result<_, _>>().map_err(io::Error::other)?, at);
            }
            body.extend_from_slice(&self.messages[(at - self.first) as usize]);
            at += 1;
        }
        Ok(body.into())
    }
}
