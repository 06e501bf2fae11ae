//! The Raft WAL, also called the entry log: the Raft log on disk, stored as the only partition of a
//! separate small engine. Records are only appended, and each is one message. A batch that is
//! stored inline in the WAL precedes its entry, in messages with the id
//! [`PADDING_OR_BATCH_CHUNK_MESSAGE_ID`].

use std::io;

use bytes::Bytes;
use corelog::internal::format::{BATCH_HEADER_LEN, admit};
use corelog::{Ack, BatchBuilder, Client, Message, PartitionId, Poll, Records};
use serde::{Deserialize, Serialize};

use super::engine_calls::{PendingCalls, offset_after_damage, retry};
use super::state::HardState;
use crate::entry::{Entry, FeatureLevel};
use crate::{clock, codec};

pub(super) const WAL_PARTITION: PartitionId = PartitionId::new(0, 0, 0);
/// The id of a message that holds padding or a chunk of an inline batch. Every other message's id
/// is the version of its record.
const PADDING_OR_BATCH_CHUNK_MESSAGE_ID: u128 = u128::MAX;
pub(super) const MIB: usize = 1 << 20;
pub(super) const SEGMENT_BYTES: usize = 32 * MIB;

#[derive(Serialize, Deserialize)]
pub(super) enum WalRecord {
    HardState(HardState),
    Entry {
        #[serde(with = "codec")]
        entry: Entry,
        /// The offset of the entry's batch in the Raft WAL, if the batch is stored inline.
        inline_at: Option<u64>,
        /// The entries below this index were flushed when this record was written.
        flushed: u64,
    },
    /// Discards the entries from this index on.
    Truncate(u64),
    /// Marks the node as one that may have lost acknowledged entries. This record is repeated after
    /// each `WalRecord::HardState` until the node has caught up.
    Suspect,
}

impl WalRecord {
    /// Returns the feature level that the record requires, which is stored as its version. Releases
    /// that support only a lower level refuse the log.
    fn required_feature_level(&self) -> FeatureLevel {
        match self {
            WalRecord::Entry { entry, .. } => FeatureLevel::required_by(entry),
            WalRecord::Suspect => FeatureLevel::Two,
            WalRecord::HardState(_) | WalRecord::Truncate(_) => FeatureLevel::One,
        }
    }

    /// Decodes the record in the message with this `id`. Returns `None` for padding or a chunk of
    /// an inline batch.
    pub(super) fn decode(id: u128, payload: &[u8]) -> io::Result<Option<WalRecord>> {
        match id {
            PADDING_OR_BATCH_CHUNK_MESSAGE_ID => Ok(None),
            _ if id <= FeatureLevel::HIGHEST as u128 => {
                codec::decode("the entry log", payload).map(Some)
            }
            _ => Err(codec::newer_release_error("the entry log")),
        }
    }
}

/// An item that is read while the Raft WAL is replayed.
pub(super) enum ReplayItem {
    /// The log's first offset.
    StartOffset(u64),
    WalRecord(u64, WalRecord),
    /// A damaged range that ends at this offset.
    DamagedUpTo(u64),
}

/// The writer of the Raft WAL.
pub(super) struct WalWriter {
    client: Client,
    batch: BatchBuilder,
    /// The offset of the next message.
    pub(super) next_offset: u64,
    /// The timestamp of the last batch that was written.
    last_timestamp: u64,
}

impl WalWriter {
    /// Passes the log's contents to `visit`, in order, and returns a writer that appends after
    /// them.
    pub(super) async fn replay(
        client: Client,
        mut visit: impl FnMut(ReplayItem),
    ) -> io::Result<WalWriter> {
        let bounds =
            retry(|| client.log(WAL_PARTITION).bounds()).await.map_err(io::Error::other)?;
        retry(|| client.flush(WAL_PARTITION, Ack::Durable)).await.map_err(io::Error::other)?;
        let mut next_offset = bounds.start;
        visit(ReplayItem::StartOffset(next_offset));
        while next_offset < bounds.end {
            match read_messages_or_damage_end(&client, next_offset).await? {
                Ok(messages) => {
                    for message in &messages {
                        let message = message.map_err(io::Error::other)?;
                        if let Some(record) = WalRecord::decode(message.id(), message.payload())? {
                            visit(ReplayItem::WalRecord(next_offset, record));
                        }
                        next_offset += 1;
                    }
                }
                Err(end) => {
                    next_offset = end.clamp(next_offset + 1, bounds.end);
                    visit(ReplayItem::DamagedUpTo(next_offset));
                }
            }
        }
        Ok(WalWriter {
            client,
            batch: BatchBuilder::new(),
            next_offset,
            last_timestamp: bounds.last_timestamp,
        })
    }

    /// Adds a batch for inline storage, and returns its offset.
    pub(super) async fn add_inline_batch(
        &mut self,
        body: &[u8],
        pending: &mut PendingCalls,
    ) -> io::Result<u64> {
        let at = self.next_offset;
        for chunk in body.chunks(4 * MIB) {
            self.add_message(PADDING_OR_BATCH_CHUNK_MESSAGE_ID, chunk, pending).await?;
        }
        Ok(at)
    }

    /// Adds a record, and returns its offset.
    pub(super) async fn add_record(
        &mut self,
        record: &WalRecord,
        pending: &mut PendingCalls,
    ) -> io::Result<u64> {
        let at = self.next_offset;
        let bytes = postcard::to_stdvec(record).map_err(io::Error::other)?;
        self.add_message(record.required_feature_level() as u128, &bytes, pending)
            .await
            .map(|()| at)
    }

    /// Adds the records for `hard_state`, and returns the offset of the first.
    pub(super) async fn add_hard_state(
        &mut self,
        hard_state: &HardState,
        pending: &mut PendingCalls,
    ) -> io::Result<u64> {
        let at = self.add_record(&WalRecord::HardState(hard_state.clone()), pending).await?;
        if hard_state.is_suspect {
            self.add_record(&WalRecord::Suspect, pending).await?;
        }
        Ok(at)
    }

    /// Pads the active segment until it is sealed, so that all records so far can be trimmed.
    pub(super) async fn pad_until_segment_sealed(
        &mut self,
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        let padding = vec![0xff; MIB];
        for _ in 0..SEGMENT_BYTES / MIB {
            self.add_message(PADDING_OR_BATCH_CHUNK_MESSAGE_ID, &padding, pending).await?;
        }
        self.submit_buffered_messages(pending).await
    }

    async fn add_message(
        &mut self,
        id: u128,
        bytes: &[u8],
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        if self.batch.batch_length() + bytes.len() > MIB {
            self.submit_buffered_messages(pending).await?;
        }
        self.batch.push(Message::new(bytes).id(id)).map_err(io::Error::other)?;
        self.next_offset += 1;
        Ok(())
    }

    /// Submits the added messages. They are durable when `pending` has finished.
    ///
    /// The batch is written with an explicit offset. Otherwise it could get the offsets of an
    /// earlier batch that the engine has refused, as on a full disk.
    pub(super) async fn submit_buffered_messages(
        &mut self,
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        if self.batch.message_count() > 0 {
            let base = self.next_offset - u64::from(self.batch.message_count());
            let mut batch = self.batch.finish().map_err(io::Error::other)?;
            self.batch = BatchBuilder::new();
            self.last_timestamp = clock::now_us().max(self.last_timestamp + 1);
            let mut admitted = admit(&batch).map_err(io::Error::other)?;
            let header = admitted.stamp(WAL_PARTITION.partition.into(), base, self.last_timestamp);
            batch[..BATCH_HEADER_LEN].copy_from_slice(&header);
            let log = self.client.log(WAL_PARTITION);
            let batch = Bytes::from(batch);
            pending.submit(None, || log.append_stamped(batch.clone(), Ack::Durable)).await;
        }
        Ok(())
    }
}

/// Deletes the segments below `offset`.
pub(super) async fn trim(client: &Client, offset: u64) -> io::Result<()> {
    retry(|| client.trim_to(WAL_PARTITION, offset)).await.map(drop).map_err(io::Error::other)
}

/// Reads messages from `offset` on. If the log is damaged there, the inner error is the offset
/// after the damage.
async fn read_messages_or_damage_end(
    client: &Client,
    offset: u64,
) -> io::Result<Result<Records, u64>> {
    match retry(|| client.poll(WAL_PARTITION, Poll::offset(offset).max_bytes(MIB))).await {
        Ok(records) if records.first_offset() == Some(offset) => Ok(Ok(records)),
        Ok(_) => Err(io::Error::other(format!("the entry log lacks offset {offset}"))),
        Err(error) => offset_after_damage(&error).map(Err).ok_or_else(|| io::Error::other(error)),
    }
}

/// Reads inline batches from the Raft WAL, with read-ahead.
#[derive(Default)]
pub(super) struct InlineBatchReader {
    first_offset: u64,
    messages: Vec<Bytes>,
}

impl InlineBatchReader {
    pub(super) async fn read_batch(
        &mut self,
        client: &Client,
        mut at: u64,
        len: usize,
    ) -> io::Result<Bytes> {
        let mut body = Vec::with_capacity(len);
        while body.len() < len {
            if !(self.first_offset..self.first_offset + self.messages.len() as u64).contains(&at) {
                let damaged =
                    |_| io::Error::other(format!("the entry log is damaged at offset {at}"));
                let messages = read_messages_or_damage_end(client, at)
                    .await?
                    .map_err(damaged)?
                    .to_owned()
                    .into_iter();
                let payloads = messages.map(|message| message.map(corelog::Record::into_payload));
                (self.messages, self.first_offset) =
                    (payloads.collect::<Result<_, _>>().map_err(io::Error::other)?, at);
            }
            body.extend_from_slice(&self.messages[(at - self.first_offset) as usize]);
            at += 1;
        }
        Ok(body.into())
    }
}
