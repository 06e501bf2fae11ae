//! Commands about streams, topics, partitions and consumer groups.

use super::{MalformedBody, Reader};
use corelog::internal::format::{Identifier, OptionsBlock};

/// The request body of CREATE_STREAM.
pub(crate) struct CreateStream<'a> {
    pub(crate) name: &'a str,
    pub(crate) options: OptionsBlock<'a>,
}

/// The request body of UPDATE_STREAM.
pub(crate) struct UpdateStream<'a> {
    pub(crate) stream: Identifier<'a>,
    pub(crate) name: &'a str,
    pub(crate) options: OptionsBlock<'a>,
}

/// The request body of CREATE_TOPIC.
pub(crate) struct CreateTopic<'a> {
    pub(crate) stream: Identifier<'a>,
    pub(crate) partition_count: u32,
    pub(crate) name: &'a str,
    pub(crate) options: OptionsBlock<'a>,
}

/// The request body of UPDATE_TOPIC.
pub(crate) struct UpdateTopic<'a> {
    pub(crate) topic: TopicPath<'a>,
    pub(crate) name: &'a str,
    pub(crate) options: OptionsBlock<'a>,
}

/// Identifies a topic. It is the whole request body of GET_TOPIC, DELETE_TOPIC, PURGE_TOPIC and
/// GET_CONSUMER_GROUPS.
#[derive(Clone, Copy)]
pub(crate) struct TopicPath<'a> {
    pub(crate) stream: Identifier<'a>,
    pub(crate) topic: Identifier<'a>,
}

/// The request body of CREATE_PARTITIONS and DELETE_PARTITIONS.
pub(crate) struct CreateOrDeletePartitions<'a> {
    pub(crate) topic: TopicPath<'a>,
    pub(crate) partition_count: u32,
}

/// The request body of DELETE_SEGMENTS.
pub(crate) struct DeleteSegments<'a> {
    pub(crate) topic: TopicPath<'a>,
    pub(crate) partition: u32,
    pub(crate) segment_count: u32,
}

/// The request body of CREATE_CONSUMER_GROUP.
pub(crate) struct CreateGroup<'a> {
    pub(crate) topic: TopicPath<'a>,
    pub(crate) name: &'a str,
}

/// Identifies a consumer group. It is the whole body of the commands that get, delete, join, leave
/// and sync a group.
pub(crate) struct GroupPath<'a> {
    pub(crate) topic: TopicPath<'a>,
    pub(crate) group: Identifier<'a>,
}

impl<'a> CreateStream<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        Ok(CreateStream { name: reader.name()?, options: reader.options()? })
    }
}

impl<'a> UpdateStream<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let stream = reader.identifier()?;
        let name = reader.name()?;
        Ok(UpdateStream { stream, name, options: reader.options()? })
    }
}

impl<'a> CreateTopic<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let stream = reader.identifier()?;
        let partitions = reader.u32()?;
        let name = reader.name()?;
        Ok(CreateTopic { stream, partition_count: partitions, name, options: reader.options()? })
    }
}

impl<'a> UpdateTopic<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let topic = TopicPath::read(&mut reader)?;
        let name = reader.name()?;
        Ok(UpdateTopic { topic, name, options: reader.options()? })
    }
}

impl<'a> TopicPath<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        TopicPath::read(&mut Reader::new(body))
    }

    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, MalformedBody> {
        Ok(TopicPath { stream: reader.identifier()?, topic: reader.identifier()? })
    }
}

impl<'a> CreateOrDeletePartitions<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        Ok(CreateOrDeletePartitions {
            topic: TopicPath::read(&mut reader)?,
            partition_count: reader.u32()?,
        })
    }
}

impl<'a> DeleteSegments<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let topic = TopicPath::read(&mut reader)?;
        Ok(DeleteSegments { topic, partition: reader.u32()?, segment_count: reader.u32()? })
    }
}

impl<'a> CreateGroup<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        Ok(CreateGroup { topic: TopicPath::read(&mut reader)?, name: reader.name()? })
    }
}

impl<'a> GroupPath<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        Ok(GroupPath { topic: TopicPath::read(&mut reader)?, group: reader.identifier()? })
    }
}
