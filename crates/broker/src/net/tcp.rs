//! The system calls of one TCP connection, and the waits between them.

use std::io::{self, IoSlice, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{
    RecvFlags, SendAncillaryBuffer, SendFlags, Shutdown, getpeername, getsockname, recv, sendmsg,
    shutdown, sockopt,
};

use crate::limits::{AT_ONCE, Life};
use crate::net::sockets::{Sockets, Watched};

const SEND: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// Silence after which the kernel asks whether the other side is still there. Members of groups are
/// given up by other means, and sooner.
const SILENCE: Duration = Duration::from_secs(60);
/// Time between such questions, and how many stay without an answer.
const QUESTIONS: (Duration, u32) = (Duration::from_secs(10), 6);
/// Time for which a client may leave an answer unread, milliseconds. What it was sent may be memory
/// of a shard, and clients wait for their answers half as long.
const UNREAD_MS_MAX: u32 = 60_000;

pub(super) struct Tcp {
    watched: Watched,
    socket: OwnedFd,
    /// Is told of every byte.
    pub(super) life: Rc<Life>,
}

/// Sets the options of a new connection.
pub(super) fn configure(socket: &OwnedFd) -> io::Result<()> {
    // Answers are whole; there is nothing to gather them with.
    sockopt::set_tcp_nodelay(socket, true)?;
    notice_silence(socket)
}

impl Tcp {
    pub(super) fn attach(
        socket: OwnedFd,
        sockets: &Rc<Sockets>,
        life: Rc<Life>,
    ) -> io::Result<Tcp> {
        Ok(Tcp { watched: sockets.add(socket.as_fd())?, socket, life })
    }

    pub(super) fn detach(self) -> io::Result<OwnedFd> {
        self.watched.leave(self.socket.as_fd())?;
        Ok(self.socket)
    }

    pub(super) fn peer(&self) -> io::Result<SocketAddr> {
        let peer = getpeername(&self.socket)?.ok_or(io::ErrorKind::NotConnected)?;
        Ok(SocketAddr::try_from(peer)?)
    }

    pub(super) fn local(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::try_from(getsockname(&self.socket)?)?)
    }

    /// Receives something, after what `into` holds; 0 at the end.
    pub(super) async fn receive(&self, into: &mut BytesMut) -> io::Result<usize> {
        let before = into.len();
        loop {
            self.watched.readable().await;
            into.resize(before + AT_ONCE, 0);
            let got = recv(&self.socket, &mut into[before..], RecvFlags::DONTWAIT);
            let got = got.map(|(got, _)| got);
            into.truncate(before + got.unwrap_or(0));
            if let Some(got) = self.received_some(got, AT_ONCE)? {
                return Ok(got);
            }
        }
    }

    /// Waits until there may be something to receive.
    pub(super) async fn readable(&self) {
        self.watched.readable().await;
    }

    /// Receives into the spare capacity of `into`, and returns the count, or 0 at the end of the stream.
    pub(super) async fn receive_into(&self, into: &mut Vec<u8>) -> io::Result<usize> {
        let room = into.capacity() - into.len();
        let receive = || Ok(recv(&self.socket, spare_capacity(into), RecvFlags::DONTWAIT)?.0);
        self.receive_more(room, receive).await
    }

    /// Receives into the start of `into`, and returns the count, or 0 at the end of the stream.
    pub(super) async fn receive_slice(&self, into: &mut [u8]) -> io::Result<usize> {
        let room = into.len();
        self.receive_more(room, || Ok(recv(&self.socket, &mut *into, RecvFlags::DONTWAIT)?.0)).await
    }

    /// Repeats `receive`, which has `room` bytes for the rest of a message, until it succeeds.
    async fn receive_more(
        &self,
        room: usize,
        mut receive: impl FnMut() -> Result<usize, Errno>,
    ) -> io::Result<usize> {
        let mut has_waited = false;
        loop {
            if !has_waited && !self.watched.is_readable() {
                // With Nagle's algorithm, the client sends the rest only after an acknowledgement,
                // which the kernel would delay by 40 ms.
                sockopt::set_tcp_quickack(&self.socket, true)?;
                has_waited = true;
            }
            self.watched.readable().await;
            if let Some(got) = self.received_some(receive(), room)? {
                return Ok(got);
            }
        }
    }

    /// What a call to receive has brought, where it is not to be made again.
    fn received_some(&self, got: Result<usize, Errno>, room: usize) -> io::Result<Option<usize>> {
        match got {
            Err(Errno::AGAIN) => {
                self.watched.was_emptied();
                Ok(None)
            }
            Err(Errno::INTR) => Ok(None),
            Err(error) => Err(error.into()),
            Ok(got) => {
                self.life.received(got);
                if got < room {
                    self.watched.was_emptied();
                }
                Ok(Some(got))
            }
        }
    }

    /// Repeats `send` until the socket takes something, and returns how much.
    pub(super) async fn send(
        &self,
        mut send: impl FnMut(&Tcp) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            match send(self) {
                Ok(gone) => {
                    self.life.sent(gone);
                    return Ok(gone);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.watched.was_filled();
                    self.watched.writable().await;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends a prefix of `views` without waiting.
    pub(super) fn transmit(mut self: &Self, views: &[Bytes]) -> io::Result<usize> {
        match views {
            [only] => self.write(only),
            _ => self.write_vectored(&views.iter().map(|it| IoSlice::new(it)).collect::<Vec<_>>()),
        }
    }

    pub(super) fn shut_down(&self) -> io::Result<()> {
        Ok(shutdown(&self.socket, Shutdown::Write)?)
    }
}

impl Write for &Tcp {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::net::send(&self.socket, bytes, SEND)?)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        Ok(sendmsg(&self.socket, slices, &mut SendAncillaryBuffer::default(), SEND)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Lets the kernel end a connection whose other side is not there any more, or does not read.
fn notice_silence(socket: impl AsFd) -> io::Result<()> {
    let socket = socket.as_fd();
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, SILENCE)?;
    sockopt::set_tcp_keepintvl(socket, QUESTIONS.0)?;
    sockopt::set_tcp_keepcnt(socket, QUESTIONS.1)?;
    sockopt::set_tcp_user_timeout(socket, UNREAD_MS_MAX)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_ends_what_is_silent_or_does_not_read() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        notice_silence(&socket).unwrap();
        assert!(sockopt::socket_keepalive(&socket).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&socket).unwrap(), SILENCE);
        assert_eq!(sockopt::tcp_keepintvl(&socket).unwrap(), QUESTIONS.0);
        assert_eq!(sockopt::tcp_keepcnt(&socket).unwrap(), QUESTIONS.1);
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), UNREAD_MS_MAX);
    }
}
