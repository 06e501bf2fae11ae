//! Commands about messages and offsets.

use std::ops::Range;

use super::{MalformedBody, Reader, TopicPath};
use corelog::internal::format::{Consumer, Partitioning, PollingStrategy};

/// The metadata of SEND_MESSAGES, and the position of its batch.
pub(crate) struct SendMessages<'a> {
    pub(crate) topic: TopicPath<'a>,
    pub(crate) partitioning: Partitioning<'a>,
    /// The number of messages in the batch, as declared by the client.
    pub(crate) message_count: u32,
    /// Whether the metadata has exactly its declared length.
    pub(crate) is_metadata_len_correct: bool,
    /// The batch's position in the body.
    pub(crate) batch_byte_range: Range<usize>,
}

/// The request body of POLL_MESSAGES.
pub(crate) struct PollMessages<'a> {
    pub(crate) consumer: Consumer<'a>,
    pub(crate) topic: TopicPath<'a>,
    pub(crate) partition: Option<u32>,
    pub(crate) strategy: PollingStrategy,
    pub(crate) max_messages: u32,
    pub(crate) auto_commit: bool,
}

/// The body of GET_CONSUMER_OFFSET, and the start of the other offset commands.
pub(crate) struct ConsumerOffsetPath<'a> {
    pub(crate) consumer: Consumer<'a>,
    pub(crate) topic: TopicPath<'a>,
    pub(crate) partition: Option<u32>,
}

/// The request body of STORE_CONSUMER_OFFSET.
pub(crate) struct StoreOffset<'a> {
    pub(crate) path: ConsumerOffsetPath<'a>,
    pub(crate) offset: u64,
}

/// The request body of FLUSH_UNSAVED_BUFFER.
pub(crate) struct Flush<'a> {
    pub(crate) topic: TopicPath<'a>,
    pub(crate) partition: u32,
    pub(crate) requests_fsync: bool,
}

impl<'a> SendMessages<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let metadata = usize::try_from(reader.u32()?).map_err(|_| MalformedBody)?;
        let begin = reader.position();
        let end =
            begin.checked_add(metadata).filter(|end| *end <= body.len()).ok_or(MalformedBody)?;
        let mut reader = Reader::new(&body[begin..end]);
        let topic = TopicPath::read(&mut reader)?;
        let partitioning = reader.decode_with(Partitioning::decode_prefix)?;
        let messages = reader.u32()?;
        let is_metadata_len_exact = reader.position() == metadata;
        Ok(SendMessages {
            topic,
            partitioning,
            message_count: messages,
            is_metadata_len_correct: is_metadata_len_exact,
            batch_byte_range: end..body.len(),
        })
    }
}

impl<'a> PollMessages<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let ConsumerOffsetPath { consumer, topic, partition } =
            ConsumerOffsetPath::read(&mut reader)?;
        let strategy = reader.decode_with(PollingStrategy::decode_prefix)?;
        let count = reader.u32()?;
        let auto_commit = reader.flag()?;
        Ok(PollMessages { consumer, topic, partition, strategy, max_messages: count, auto_commit })
    }
}

impl<'a> ConsumerOffsetPath<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        ConsumerOffsetPath::read(&mut Reader::new(body))
    }

    /// Decodes DELETE_CONSUMER_OFFSET, in which the path is followed by an ack flag that must be 0
    /// or 1.
    pub(crate) fn decode_delete_request(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let path = ConsumerOffsetPath::read(&mut reader)?;
        reader.flag()?;
        Ok(path)
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, MalformedBody> {
        let consumer = reader.consumer()?;
        let topic = TopicPath::read(reader)?;
        Ok(ConsumerOffsetPath { consumer, topic, partition: reader.optional_partition()? })
    }
}

impl<'a> StoreOffset<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let path = ConsumerOffsetPath::read(&mut reader)?;
        let offset = reader.u64()?;
        reader.flag()?;
        Ok(StoreOffset { path, offset })
    }
}

impl<'a> Flush<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let topic = TopicPath::read(&mut reader)?;
        Ok(Flush { topic, partition: reader.u32()?, requests_fsync: reader.flag()? })
    }
}
