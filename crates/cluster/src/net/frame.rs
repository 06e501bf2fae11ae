//! The framing of messages on a connection: a length, a checksum, the postcard bytes, and then the
//! raw bytes of any batches.

use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use corelog::internal::format::BATCH_BYTES_MAX;
use corelog::internal::format::checksum::xxh3;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf, WriteHalf,
};

use super::{IO_TIMEOUT, unexpected_message};

const HEADER_LEN: usize = 12;
/// The limit is high because a message may hold a whole checkpoint.
const MESSAGE_BYTES_MAX: usize = 512 << 20;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

/// An authenticated connection.
pub(crate) struct Connection {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
}

pub(crate) struct Reader(BufReader<ReadHalf<Box<dyn Duplex>>>);
pub(crate) struct Writer(WriteHalf<Box<dyn Duplex>>);

impl Connection {
    pub(crate) fn new(stream: Box<dyn Duplex>) -> Connection {
        let (reader, writer) = tokio::io::split(stream);
        Connection {
            reader: Reader(BufReader::with_capacity(32 << 10, reader)),
            writer: Writer(writer),
        }
    }
}

pub(crate) async fn with_timeout<T>(
    time: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::time::timeout(time, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

impl Writer {
    /// Sends `message`, followed by `batches`. Fails if the socket accepts no byte for `timeout`.
    pub(crate) async fn send(
        &mut self,
        message: &(impl Serialize + Sync),
        batches: &[&[u8]],
        timeout: Duration,
    ) -> io::Result<()> {
        let mut head =
            postcard::to_extend(message, vec![0; HEADER_LEN]).map_err(io::Error::other)?;
        let (header, body) = head.split_at_mut(HEADER_LEN);
        header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
        header[4..].copy_from_slice(&xxh3(body).to_le_bytes());
        let mut slices: Vec<_> =
            [&head[..]].iter().chain(batches).map(|it| IoSlice::new(it)).collect();
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match with_timeout(timeout, self.0.write_vectored(rest)).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                sent => IoSlice::advance_slices(&mut rest, sent),
            }
        }
        with_timeout(timeout, self.0.flush()).await
    }
}

impl Reader {
    /// Receives one message. Waits up to `timeout` for it to begin.
    pub(crate) async fn receive<T: DeserializeOwned>(
        &mut self,
        timeout: Duration,
    ) -> io::Result<T> {
        let mut len = [0; 4];
        let mut checksum = [0; 8];
        with_timeout(timeout, self.0.read_exact(&mut len)).await?;
        with_timeout(IO_TIMEOUT, self.0.read_exact(&mut checksum)).await?;
        let body = self.read_bytes(u32::from_le_bytes(len) as usize, MESSAGE_BYTES_MAX).await?;
        if xxh3(&body) != u64::from_le_bytes(checksum) {
            return Err(unexpected_message());
        }
        crate::codec::decode("the message", &body)
    }

    pub(crate) async fn read_batch(&mut self, len: u32) -> io::Result<Bytes> {
        self.read_bytes(len as usize, BATCH_BYTES_MAX as usize).await.map(Bytes::from)
    }

    async fn read_bytes(&mut self, len: usize, max: usize) -> io::Result<Vec<u8>> {
        if len > max {
            return Err(unexpected_message());
        }
        let mut bytes = Vec::with_capacity(len);
        while let left @ 1.. = len - bytes.len() {
            if with_timeout(IO_TIMEOUT, self.0.read_buf(&mut (&mut bytes).limit(left))).await? == 0
            {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(bytes)
    }
}
