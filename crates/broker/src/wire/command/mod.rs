//! Decodes request bodies. No I/O. Any malformed body causes the same error, [`MalformedBody`],
//! because the protocol has only one error code for that.
//!
//! Every length is checked against the remaining bytes. Trailing bytes are ignored, except in
//! commands whose options extend to the end of the body.

use corelog::internal::format::{Consumer, Identifier, Name, OptionalPartition, OptionsBlock};

mod catalog;
mod login;
mod messages;
mod users;

pub(crate) use catalog::{
    CreateGroup, CreateOrDeletePartitions, CreateStream, CreateTopic, DeleteSegments, GroupPath,
    TopicPath, UpdateStream, UpdateTopic,
};
pub(crate) use login::{Login, Secret};
pub(crate) use messages::{ConsumerOffsetPath, Flush, PollMessages, SendMessages, StoreOffset};
pub(crate) use users::{ChangePassword, CreateToken, CreateUser, UpdatePermissions, UpdateUser};

/// The error for a malformed request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MalformedBody;

/// A cursor that reads a body from the front.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    total_len: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Reader<'a> {
        Reader { rest: body, total_len: body.len() }
    }

    /// Bytes read so far.
    pub(crate) fn position(&self) -> usize {
        self.total_len - self.rest.len()
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8], MalformedBody> {
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(MalformedBody)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedBody> {
        self.bytes(N).map(|bytes| bytes.try_into().expect("exactly N bytes were read"))
    }

    pub(crate) fn u8(&mut self) -> Result<u8, MalformedBody> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, MalformedBody> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, MalformedBody> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a boolean, which must be exactly 0 or 1.
    pub(crate) fn flag(&mut self) -> Result<bool, MalformedBody> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(MalformedBody),
        }
    }

    /// Reads a value with `decode`, which also returns the number of bytes that it consumed.
    pub(crate) fn decode_with<T, E>(
        &mut self,
        decode: impl FnOnce(&'a [u8]) -> Result<(T, usize), E>,
    ) -> Result<T, MalformedBody> {
        let (value, len) = decode(self.rest).map_err(|_| MalformedBody)?;
        self.bytes(len)?;
        Ok(value)
    }

    pub(crate) fn name(&mut self) -> Result<&'a str, MalformedBody> {
        self.decode_with(Name::decode_prefix).map(|name| name.as_str())
    }

    /// Reads up to 255 arbitrary bytes, preceded by their length.
    pub(crate) fn u8_prefixed_bytes(&mut self) -> Result<&'a [u8], MalformedBody> {
        let len = self.u8()?;
        self.bytes(usize::from(len))
    }

    pub(crate) fn identifier(&mut self) -> Result<Identifier<'a>, MalformedBody> {
        self.decode_with(Identifier::decode_prefix)
    }

    pub(crate) fn consumer(&mut self) -> Result<Consumer<'a>, MalformedBody> {
        self.decode_with(Consumer::decode_prefix)
    }

    pub(crate) fn optional_partition(&mut self) -> Result<Option<u32>, MalformedBody> {
        self.decode_with(OptionalPartition::decode_prefix).map(|partition| partition.0)
    }

    /// Reads the rest of the body as options.
    pub(crate) fn options(&mut self) -> Result<OptionsBlock<'a>, MalformedBody> {
        OptionsBlock::decode(std::mem::take(&mut self.rest)).map_err(|_| MalformedBody)
    }
}

/// Decodes a body that only names a stream: GET_STREAM, DELETE_STREAM, PURGE_STREAM and GET_TOPICS.
pub(crate) fn decode_stream_id(body: &[u8]) -> Result<Identifier<'_>, MalformedBody> {
    Reader::new(body).identifier()
}
