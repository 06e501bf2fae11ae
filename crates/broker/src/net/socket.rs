//! A connection's socket on a shard. It receives into the broker's buffers, and sends directly from
//! the engine's.
//!
//! A batch is received into the buffer that the engine then takes over. If a frame does not fit in
//! the first read, its body gets its own buffer, and only the bytes that arrived with the header
//! are copied there. Replies are sent with vectored `sendmsg` calls. With TLS, both directions are
//! copied.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_lite::future::yield_now;
use rustls::ServerConfig;

use crate::limits::{ConnectionActivity, MemoryBudget, RECEIVE_CHUNK_BYTES};
use crate::net::poller::SocketPoller;
use crate::net::tcp::{self, TcpConnection};
use crate::net::tls::{TlsStream, is_client_hello};
use crate::wire::foreign_protocol::{
    ForeignProtocol, LEGACY_IGGY_PING, LEGACY_IGGY_VERSION_ERROR_REPLY,
};
use crate::wire::frame::HEADER_LEN;

/// The limit on buffers per `sendmsg` call. The kernel allows 1,024.
const BUFFERS_PER_SEND_MAX: usize = 64;

/// The size of the scratch buffer for bytes that are discarded.
const DISCARD_BUFFER_BYTES: usize = 64 << 10;

/// The bytes that are received or encrypted before yielding to other tasks.
const YIELD_AFTER_BYTES: usize = 256 << 10;

pub(crate) struct Socket {
    tcp: TcpConnection,
    tls: Option<Box<TlsStream>>,
    /// Bytes that were received but not consumed yet.
    receive_buffer: BytesMut,
}

/// A connection's socket that is not registered with any shard.
pub(crate) struct DetachedSocket {
    socket: OwnedFd,
    tls: Option<Box<TlsStream>>,
    receive_buffer: BytesMut,
}

impl DetachedSocket {
    /// Registers the socket with a shard's poller.
    ///
    /// # Errors
    /// The errors of [`SocketPoller::add`].
    pub(crate) fn attach(
        self,
        poller: &Rc<SocketPoller>,
        activity: Rc<ConnectionActivity>,
    ) -> io::Result<Socket> {
        let DetachedSocket { socket, tls, receive_buffer: received } = self;
        Ok(Socket {
            tcp: TcpConnection::attach(socket, poller, activity)?,
            tls,
            receive_buffer: received,
        })
    }
}

impl Socket {
    /// Wraps an accepted, non-blocking socket.
    ///
    /// # Errors
    /// The socket cannot be configured or registered.
    pub(crate) fn new(
        socket: OwnedFd,
        poller: &Rc<SocketPoller>,
        activity: Rc<ConnectionActivity>,
    ) -> io::Result<Socket> {
        tcp::configure(&socket)?;
        DetachedSocket { socket, tls: None, receive_buffer: BytesMut::new() }
            .attach(poller, activity)
    }

    /// Performs the TLS handshake. Returns false if the client closes without sending a byte, as a
    /// health check does. The expensive step needs one of `permits`, so that a burst of handshakes
    /// cannot stall other connections.
    ///
    /// # Errors
    /// A socket error, or a failed handshake.
    pub(crate) async fn accept_tls_unless_closed(
        &mut self,
        config: Arc<ServerConfig>,
        permits: &Rc<MemoryBudget>,
    ) -> io::Result<bool> {
        let tcp = &self.tcp;
        let tls = self.tls.insert(Box::new(TlsStream::new(config)?));
        let mut has_begun = false;
        let mut has_responded = false;
        while tls.is_handshaking() {
            if tcp.receive_into_spare_capacity(tls.prepare_receive_buffer(1)).await? == 0 {
                let closed = || io::Error::other("the client closed the connection");
                return if has_begun { Err(closed()) } else { Ok(false) };
            }
            has_begun = true;
            // Only the server's first response in a handshake needs an expensive signature, so only
            // that step takes a permit. The later steps are cheap, and must not wait for the
            // signatures of other handshakes.
            tcp.activity.set_waiting_for_broker(true);
            let permit = if has_responded { None } else { Some(permits.acquire(1).await) };
            tcp.activity.set_waiting_for_broker(false);
            let mut advanced = Ok(true);
            while tls.is_handshaking() && matches!(advanced, Ok(true)) {
                advanced = tls.process_ciphertext_if_any();
            }
            yield_now().await;
            drop(permit);
            has_responded |= tls.has_ciphertext_to_send();
            // Flush even if the handshake has failed, so that the client receives the TLS alert.
            let flushed = flush(tcp, tls).await;
            advanced.and(flushed)?;
        }
        Ok(true)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Deregisters the socket from its shard, keeping any unconsumed input.
    ///
    /// # Errors
    /// `epoll_ctl` failed.
    pub(crate) fn detach(self) -> io::Result<DetachedSocket> {
        Ok(DetachedSocket {
            socket: self.tcp.detach()?,
            tls: self.tls,
            receive_buffer: self.receive_buffer,
        })
    }

    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.peer_addr()
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    pub(crate) fn shut_down_writes(&self) -> io::Result<()> {
        self.tcp.shut_down_writes()
    }

    /// Whether the connection was reset or has timed out since the last call on it.
    pub(crate) fn has_failed(&self) -> bool {
        self.tcp.has_failed()
    }

    /// Refuses the login of a client of the legacy protocol, which may send a ping first. If such a
    /// client were only disconnected, it would reconnect for ever and report nothing.
    ///
    /// # Errors
    /// A socket error.
    pub(crate) async fn refuse_legacy_protocol_client(&mut self) -> io::Result<()> {
        for _ in 0..2 {
            let request = self.receive_body(LEGACY_IGGY_PING.len()).await?;
            self.send(vec![Bytes::from_static(LEGACY_IGGY_VERSION_ERROR_REPLY)]).await?;
            if request[..] != LEGACY_IGGY_PING {
                break;
            }
        }
        self.close_gracefully().await
    }

    /// Receives a frame header. Returns `None` if the peer closed the connection before its first
    /// byte. Cancel-safe.
    ///
    /// # Errors
    /// A socket error, or `UnexpectedEof` within the header. An unauthenticated client's bytes may
    /// also be rejected as [`ForeignProtocol`].
    pub(crate) async fn receive_header(
        &mut self,
        is_unauthenticated: bool,
    ) -> io::Result<Option<Bytes>> {
        // If bytes of this frame arrived together with the previous frame, record them, so that the
        // connection counts as receiving a frame rather than as idle.
        self.tcp.activity.record_received(self.receive_buffer.len());
        while self.receive_buffer.len() < HEADER_LEN {
            if self.receive().await? == 0 {
                let none = self.receive_buffer.is_empty();
                return if none { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
            }
            if is_unauthenticated
                && let Some(foreign) = ForeignProtocol::detect(&self.receive_buffer)
            {
                return Err(io::Error::new(io::ErrorKind::InvalidData, foreign));
            }
            if is_client_hello(&self.receive_buffer) {
                let why = "the client uses TLS, which is off; set --tls-cert and --tls-key";
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
        }
        Ok(Some(self.receive_buffer.split_to(HEADER_LEN).freeze()))
    }

    /// Receives a short body of `len` bytes, without a copy if it arrived with its header.
    ///
    /// # Errors
    /// The errors of [`Socket::receive_exact`].
    pub(crate) async fn receive_body(&mut self, len: usize) -> io::Result<Bytes> {
        if self.receive_buffer.len() >= len {
            return Ok(self.receive_buffer.split_to(len).freeze());
        }
        let mut body = vec![0; len];
        self.receive_exact(&mut body).await?;
        Ok(body.into())
    }

    /// Overwrites all of `into` with the next bytes.
    ///
    /// # Errors
    /// A socket error, or `UnexpectedEof`. After an error, or if the future is dropped, the
    /// received bytes are lost and the connection must be closed.
    pub(crate) async fn receive_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        let mut filled = into.len().min(self.receive_buffer.len());
        self.receive_buffer.copy_to_slice(&mut into[..filled]);
        let mut yielded_at = filled;
        while filled < into.len() {
            // A fast client must not monopolise the shard.
            if filled - yielded_at >= YIELD_AFTER_BYTES {
                yielded_at = filled;
                yield_now().await;
            }
            match self.receive_slice(&mut into[filled..]).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                got => filled += got,
            }
        }
        Ok(())
    }

    /// Receives and discards `len` bytes.
    ///
    /// # Errors
    /// The errors of [`Socket::receive_exact`].
    pub(crate) async fn skip(&mut self, len: usize) -> io::Result<()> {
        let mut memory = vec![0; DISCARD_BUFFER_BYTES.min(len)];
        for skipped in (0..len).step_by(DISCARD_BUFFER_BYTES) {
            self.receive_exact(&mut memory[..DISCARD_BUFFER_BYTES.min(len - skipped)]).await?;
            yield_now().await;
        }
        Ok(())
    }

    /// Appends more bytes to the receive buffer, and returns the count, or 0 at the end of the
    /// stream.
    async fn receive(&mut self) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.receive(&mut self.receive_buffer).await;
        };
        receive_and_decrypt(&self.tcp, tls, &mut self.receive_buffer, None).await
    }

    /// Receives into the start of `into`, and returns the count, or 0 at the end of the stream.
    async fn receive_slice(&mut self, mut into: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.tcp.receive_slice(into).await };
        let remaining = into.len();
        receive_and_decrypt(&self.tcp, tls, &mut into, Some(remaining)).await
    }

    /// Sends all of `views`, and drops each one as soon as it is sent.
    ///
    /// # Errors
    /// A socket error. Not cancel-safe, because part of a frame may have been sent.
    pub(crate) async fn send(&mut self, views: Vec<Bytes>) -> io::Result<()> {
        let mut views = views.into_iter();
        let mut encrypted = 0;
        let mut window: Vec<Bytes> = Vec::with_capacity(BUFFERS_PER_SEND_MAX.min(views.len()));
        loop {
            window.extend(views.by_ref().take(BUFFERS_PER_SEND_MAX - window.len()));
            if window.is_empty() {
                return Ok(());
            }
            let sent = match &mut self.tls {
                None => self.tcp.send(|tcp| tcp.try_send_vectored(&window)).await?,
                Some(tls) => {
                    if encrypted >= YIELD_AFTER_BYTES {
                        encrypted = 0;
                        yield_now().await;
                    }
                    let taken = tls.encrypt(&window)?;
                    encrypted += taken;
                    flush(&self.tcp, tls).await.map(|()| taken)?
                }
            };
            discard_sent_bytes(&mut window, sent);
        }
    }

    /// Shuts down the write side, and discards input until the peer closes too. Closing with unread
    /// input would reset the connection, and the client could lose the last response.
    ///
    /// # Errors
    /// A socket error.
    pub(crate) async fn close_gracefully(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.queue_close_notify();
            flush(&self.tcp, tls).await?;
        }
        self.tcp.shut_down_writes()?;
        let mut memory = Vec::with_capacity(RECEIVE_CHUNK_BYTES);
        while self.tcp.receive_into_spare_capacity(&mut memory).await? > 0 {
            memory.clear();
        }
        Ok(())
    }
}

/// Decrypts some bytes, and returns the count, or 0 at the end of the stream. `remaining` is the
/// missing length of a body, or `None` between frames.
async fn receive_and_decrypt(
    tcp: &TcpConnection,
    tls: &mut TlsStream,
    into: &mut impl BufMut,
    remaining: Option<usize>,
) -> io::Result<usize> {
    let mut is_idle = remaining.is_none();
    loop {
        if let Some(got) = tls.decrypt(into, remaining.unwrap_or(RECEIVE_CHUNK_BYTES))? {
            tcp.activity.record_received(got);
            return Ok(got);
        }
        let buffer = tls.prepare_receive_buffer(remaining.unwrap_or(1));
        match std::mem::take(&mut is_idle) {
            // Between frames, wait for data here. If the receive call below had to wait, it would
            // set `TCP_QUICKACK`, which helps only in the middle of a frame.
            true => tcp.readable().await,
            // Yield, so that a stream of empty TLS records cannot monopolise the shard.
            false => yield_now().await,
        }
        if tcp.receive_into_spare_capacity(buffer).await? == 0 {
            return Ok(0);
        }
    }
}

/// Sends all pending ciphertext.
async fn flush(tcp: &TcpConnection, tls: &mut TlsStream) -> io::Result<()> {
    while tls.has_ciphertext_to_send() {
        tcp.send(|mut tcp| tls.write_ciphertext(&mut tcp)).await?;
    }
    Ok(())
}

/// Removes `sent` bytes from the front of `window`.
fn discard_sent_bytes(window: &mut Vec<Bytes>, mut sent: usize) {
    let mut whole = 0;
    for view in window.iter_mut() {
        if sent < view.len() {
            view.advance(sent);
            break;
        }
        sent -= view.len();
        whole += 1;
    }
    window.drain(..whole);
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use futures_lite::future::block_on;

    use super::*;

    /// Returns a connected socket, its peer, and the poller that it is registered with.
    fn connected_pair() -> (Socket, std::net::TcpStream, Rc<SocketPoller>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let other = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = OwnedFd::from(listener.accept().unwrap().0);
        let poller = SocketPoller::new().unwrap();
        (Socket::new(accepted, &poller, Rc::default()).unwrap(), other, poller)
    }

    /// Returns a frame in which each byte is derived from its position.
    fn patterned_frame(body: usize) -> Vec<u8> {
        (0..HEADER_LEN + body).map(|at| (at % 251) as u8).collect()
    }

    /// Sends a frame in the given `pieces`, and returns how many bytes of its body were copied
    /// after they were received.
    fn count_copied_body_bytes(body: usize, pieces: &[usize]) -> usize {
        let (mut socket, mut other, poller) = connected_pair();
        let frame = patterned_frame(body);
        let mut rest = &frame[..];
        block_on(async {
            let mut send = |len: usize| {
                let (piece, remainder) = rest.split_at(len);
                other.write_all(piece).unwrap();
                rest = remainder;
                poller.poll_events(&mut Vec::with_capacity(8));
            };
            send(pieces[0]);
            let header = socket.receive_header(false).await.unwrap().unwrap();
            assert_eq!(header[..], frame[..HEADER_LEN]);
            pieces[1..].iter().for_each(|len| send(*len));
            let before = socket.receive_buffer.len();
            let at = header.as_ptr().wrapping_add(HEADER_LEN);
            let got = socket.receive_body(body).await.unwrap();
            assert_eq!(got[..], frame[HEADER_LEN..]);
            if got.as_ptr() == at { 0 } else { before }
        })
    }

    #[test]
    fn only_body_bytes_that_arrived_with_the_header_are_copied() {
        assert_eq!(
            count_copied_body_bytes(1300, &[HEADER_LEN + 1300]),
            0,
            "a small frame in one read"
        );
        assert_eq!(
            count_copied_body_bytes(10_000, &[HEADER_LEN, 10_000]),
            0,
            "the header arrives alone"
        );
        assert_eq!(count_copied_body_bytes(40_000, &[HEADER_LEN, 20_000, 20_000]), 0, "in pieces");
        let after_header = RECEIVE_CHUNK_BYTES - HEADER_LEN;
        assert_eq!(
            count_copied_body_bytes(50_000, &[HEADER_LEN + 50_000]),
            after_header,
            "the worst case"
        );
    }
}
