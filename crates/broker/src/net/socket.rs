//! One connection's socket on a shard: bytes into memory of ours, views out of the engine's.
//!
//! A batch is received into the memory that the engine then takes over: where a frame is too long for
//! what is received at once, its body has memory of its own, and only what came with the header is
//! moved there. Views go out by `sendmsg`, many in one call. With TLS both directions are copied.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_lite::future::yield_now;
use rustls::ServerConfig;

use crate::limits::{AT_ONCE, Budget, Life};
use crate::net::sockets::Sockets;
use crate::net::tcp::{self, Tcp};
use crate::net::tls::{Stream, is_client_hello};
use crate::wire::foreign::{Foreign, LEGACY_PING, LEGACY_REFUSAL};
use crate::wire::frame::HEADER_LEN;

/// Views of one call to `sendmsg`; the kernel takes 1,024.
const VIEWS_MAX: usize = 64;

/// Memory through which passes what nobody wants.
const SKIP_MEMORY: usize = 64 << 10;

/// What is received, or encrypted, before others have their turn, bytes.
const MUCH: usize = 256 << 10;

pub(crate) struct Socket {
    tcp: Tcp,
    tls: Option<Box<Stream>>,
    /// Received, and not asked for yet.
    received: BytesMut,
}

/// A connection's socket on no shard.
pub(crate) struct Detached {
    socket: OwnedFd,
    tls: Option<Box<Stream>>,
    received: BytesMut,
}

impl Detached {
    /// Goes on among `sockets`.
    ///
    /// # Errors
    /// Those of [`Sockets::add`].
    pub(crate) fn attach(self, sockets: &Rc<Sockets>, life: Rc<Life>) -> io::Result<Socket> {
        let Detached { socket, tls, received } = self;
        Ok(Socket { tcp: Tcp::attach(socket, sockets, life)?, tls, received })
    }
}

impl Socket {
    /// Takes over a connection that does not block.
    ///
    /// # Errors
    /// Those of the socket.
    pub(crate) fn new(
        socket: OwnedFd,
        sockets: &Rc<Sockets>,
        life: Rc<Life>,
    ) -> io::Result<Socket> {
        tcp::configure(&socket)?;
        Detached { socket, tls: None, received: BytesMut::new() }.attach(sockets, life)
    }

    /// Performs the TLS handshake. False if the client closes without a byte, as a health check does.
    /// Handshakes take `turns` to compute, so that a burst of them cannot stall other connections.
    ///
    /// # Errors
    /// Those of the socket, and of the handshake.
    pub(crate) async fn accept_tls(
        &mut self,
        config: Arc<ServerConfig>,
        turns: &Rc<Budget>,
    ) -> io::Result<bool> {
        let (tcp, tls) = (&self.tcp, self.tls.insert(Box::new(Stream::new(config)?)));
        let (mut has_begun, mut has_answered) = (false, false);
        while tls.is_handshaking() {
            if tcp.receive_into(tls.buffer(1)).await? == 0 {
                let closed = || io::Error::other("the client closed the connection");
                return if has_begun { Err(closed()) } else { Ok(false) };
            }
            has_begun = true;
            // The signature is in the first answer. What follows is cheap, and must not wait behind
            // the signatures of others.
            tcp.life.queued(true);
            let turn = if has_answered { None } else { Some(turns.take(1).await) };
            tcp.life.queued(false);
            let mut advanced = Ok(true);
            while tls.is_handshaking() && matches!(advanced, Ok(true)) {
                advanced = tls.advance();
            }
            yield_now().await;
            drop(turn);
            has_answered |= tls.has_output();
            // After a failure this sends the alert.
            let flushed = flush(tcp, tls).await;
            advanced.and(flushed)?;
        }
        Ok(true)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Leaves its shard, with what was received and not asked for yet.
    ///
    /// # Errors
    /// Those of the kernel.
    pub(crate) fn detach(self) -> io::Result<Detached> {
        Ok(Detached { socket: self.tcp.detach()?, tls: self.tls, received: self.received })
    }

    pub(crate) fn peer(&self) -> io::Result<SocketAddr> {
        self.tcp.peer()
    }

    pub(crate) fn local(&self) -> io::Result<SocketAddr> {
        self.tcp.local()
    }

    /// Refuses the login of a legacy client, which a heartbeat may precede. If it were only disconnected, it
    /// would reconnect without end and report nothing.
    ///
    /// # Errors
    /// Those of the socket.
    pub(crate) async fn refuse_legacy(&mut self) -> io::Result<()> {
        for _ in 0..2 {
            let request = self.body(LEGACY_PING.len()).await?;
            self.send(vec![Bytes::from_static(LEGACY_REFUSAL)]).await?;
            if request[..] != LEGACY_PING {
                break;
            }
        }
        self.finish().await
    }

    /// Receives the header of a frame; `None` where the other side has ended before its first byte.
    ///
    /// # Errors
    /// Those of the socket; `UnexpectedEof` where it ended in the middle. What was received is kept
    /// where this is dropped. A stranger's bytes may also be [`Foreign`].
    pub(crate) async fn header(&mut self, is_stranger: bool) -> io::Result<Option<Bytes>> {
        // Of what came with the last frame, this one has begun.
        self.tcp.life.received(self.received.len());
        while self.received.len() < HEADER_LEN {
            if self.receive().await? == 0 {
                let none = self.received.is_empty();
                return if none { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
            }
            if is_stranger && let Some(foreign) = Foreign::of(&self.received) {
                return Err(io::Error::new(io::ErrorKind::InvalidData, foreign));
            }
            if is_client_hello(&self.received) {
                let why = "the client uses TLS, which is off; set --tls-cert and --tls-key";
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
        }
        Ok(Some(self.received.split_to(HEADER_LEN).freeze()))
    }

    /// Receives a short body of `len` bytes, without a copy if it arrived with its header.
    ///
    /// # Errors
    /// Those of [`Socket::receive_exact`].
    pub(crate) async fn body(&mut self, len: usize) -> io::Result<Bytes> {
        if self.received.len() >= len {
            return Ok(self.received.split_to(len).freeze());
        }
        let mut body = vec![0; len];
        self.receive_exact(&mut body).await?;
        Ok(body.into())
    }

    /// Overwrites all of `into` with the next bytes.
    ///
    /// # Errors
    /// Those of the socket, or `UnexpectedEof`. After an error, or if the future is dropped, the
    /// received bytes are lost and the connection must be closed.
    pub(crate) async fn receive_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        let mut filled = into.len().min(self.received.len());
        self.received.copy_to_slice(&mut into[..filled]);
        let mut yielded_at = filled;
        while filled < into.len() {
            // A fast client must not monopolise the shard.
            if filled - yielded_at >= MUCH {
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
    /// Those of [`Socket::receive_exact`].
    pub(crate) async fn skip(&mut self, len: usize) -> io::Result<()> {
        let mut memory = vec![0; SKIP_MEMORY.min(len)];
        for skipped in (0..len).step_by(SKIP_MEMORY) {
            self.receive_exact(&mut memory[..SKIP_MEMORY.min(len - skipped)]).await?;
            yield_now().await;
        }
        Ok(())
    }

    /// Receives something, behind what was received before; 0 at the end.
    async fn receive(&mut self) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.tcp.receive(&mut self.received).await };
        decrypt(&self.tcp, tls, &mut self.received, None).await
    }

    /// Receives into the start of `into`, and returns the count, or 0 at the end of the stream.
    async fn receive_slice(&mut self, mut into: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.tcp.receive_slice(into).await };
        let room = into.len();
        decrypt(&self.tcp, tls, &mut into, Some(room)).await
    }

    /// Sends all of `views`, which are dropped one by one as they are gone.
    ///
    /// # Errors
    /// Those of the socket. Not cancel-safe: part of a frame may be gone.
    pub(crate) async fn send(&mut self, views: Vec<Bytes>) -> io::Result<()> {
        let (mut views, mut encrypted) = (views.into_iter(), 0);
        let mut window: Vec<Bytes> = Vec::with_capacity(VIEWS_MAX.min(views.len()));
        loop {
            window.extend(views.by_ref().take(VIEWS_MAX - window.len()));
            if window.is_empty() {
                return Ok(());
            }
            let gone = match &mut self.tls {
                None => self.tcp.send(|tcp| tcp.transmit(&window)).await?,
                Some(tls) => {
                    if encrypted >= MUCH {
                        encrypted = 0;
                        yield_now().await;
                    }
                    let taken = tls.encrypt(&window)?;
                    encrypted += taken;
                    flush(&self.tcp, tls).await.map(|()| taken)?
                }
            };
            drop_sent(&mut window, gone);
        }
    }

    /// Says that nothing more is sent, and receives until the other side has ended, too: closed with
    /// something unread, the connection would be reset, and with it what was sent last.
    ///
    /// # Errors
    /// Those of the socket.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.close();
            flush(&self.tcp, tls).await?;
        }
        self.tcp.shut_down()?;
        let mut memory = Vec::with_capacity(AT_ONCE);
        while self.tcp.receive_into(&mut memory).await? > 0 {
            memory.clear();
        }
        Ok(())
    }
}

/// Decrypts something; 0 at the end. `room` is what is missing of a body, or `None` between frames.
async fn decrypt(
    tcp: &Tcp,
    tls: &mut Stream,
    into: &mut impl BufMut,
    room: Option<usize>,
) -> io::Result<usize> {
    let mut is_idle = room.is_none();
    loop {
        if let Some(got) = tls.decrypt(into, room.unwrap_or(AT_ONCE))? {
            tcp.life.received(got);
            return Ok(got);
        }
        let buffer = tls.buffer(room.unwrap_or(1));
        match std::mem::take(&mut is_idle) {
            // No part of a frame waits for a quick acknowledgement.
            true => tcp.readable().await,
            // Records without data must not keep the shard either.
            false => yield_now().await,
        }
        if tcp.receive_into(buffer).await? == 0 {
            return Ok(0);
        }
    }
}

/// Sends the ciphertext that waits.
async fn flush(tcp: &Tcp, tls: &mut Stream) -> io::Result<()> {
    while tls.has_output() {
        tcp.send(|mut tcp| tls.write(&mut tcp)).await?;
    }
    Ok(())
}

/// Takes `gone` bytes from the front.
fn drop_sent(window: &mut Vec<Bytes>, mut gone: usize) {
    let mut whole = 0;
    for view in window.iter_mut() {
        if gone < view.len() {
            view.advance(gone);
            break;
        }
        gone -= view.len();
        whole += 1;
    }
    window.drain(..whole);
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use futures_lite::future::block_on;

    use super::*;

    /// A connection, its other end, and the set that it is in.
    fn connected() -> (Socket, std::net::TcpStream, Rc<Sockets>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let other = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = OwnedFd::from(listener.accept().unwrap().0);
        let sockets = Sockets::new().unwrap();
        (Socket::new(accepted, &sockets, Rc::default()).unwrap(), other, sockets)
    }

    /// Bytes of a frame, each of which says where it is.
    fn frame(body: usize) -> Vec<u8> {
        (0..HEADER_LEN + body).map(|at| (at % 251) as u8).collect()
    }

    /// How many bytes of a body were moved behind the call that received them, for a client that
    /// sends a frame in these pieces.
    fn moved(body: usize, pieces: &[usize]) -> usize {
        let (mut socket, mut other, sockets) = connected();
        let frame = frame(body);
        let mut rest = &frame[..];
        block_on(async {
            let mut send = |len: usize| {
                let (piece, behind) = rest.split_at(len);
                other.write_all(piece).unwrap();
                rest = behind;
                sockets.look(&mut Vec::with_capacity(8));
            };
            send(pieces[0]);
            let header = socket.header(false).await.unwrap().unwrap();
            assert_eq!(header[..], frame[..HEADER_LEN]);
            pieces[1..].iter().for_each(|len| send(*len));
            let before = socket.received.len();
            let at = header.as_ptr().wrapping_add(HEADER_LEN);
            let got = socket.body(body).await.unwrap();
            assert_eq!(got[..], frame[HEADER_LEN..]);
            if got.as_ptr() == at { 0 } else { before }
        })
    }

    #[test]
    fn a_batch_stays_where_it_was_received() {
        assert_eq!(moved(1300, &[HEADER_LEN + 1300]), 0, "small, as it comes from clients");
        assert_eq!(moved(10_000, &[HEADER_LEN, 10_000]), 0, "larger, behind its header alone");
        assert_eq!(moved(40_000, &[HEADER_LEN, 20_000, 20_000]), 0, "in pieces");
        let behind_header = AT_ONCE - HEADER_LEN;
        assert_eq!(moved(50_000, &[HEADER_LEN + 50_000]), behind_header, "the worst there is");
    }
}
