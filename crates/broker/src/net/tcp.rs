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

use crate::limits::{ConnectionActivity, RECEIVE_CHUNK_BYTES};
use crate::net::poller::{PollerRegistration, SocketPoller};

const SEND_FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// The idle time before the kernel sends TCP keepalive probes. Silent group members are expired
/// separately, and sooner.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// The interval between keepalive probes, and how many may go unacknowledged.
const KEEPALIVE_INTERVAL_AND_COUNT: (Duration, u32) = (Duration::from_secs(10), 6);
/// How long a client may leave a response unread, in milliseconds (`TCP_USER_TIMEOUT`). An unsent
/// response may hold a shard's buffers, and clients themselves time out after half this time.
const TCP_USER_TIMEOUT_MS: u32 = 60_000;

pub(super) struct TcpConnection {
    registration: PollerRegistration,
    socket: OwnedFd,
    /// Records every byte that is received or sent.
    pub(super) activity: Rc<ConnectionActivity>,
}

/// Sets the options of a new connection.
pub(super) fn configure(socket: &OwnedFd) -> io::Result<()> {
    // Responses are written whole, so Nagle's algorithm has nothing to coalesce.
    sockopt::set_tcp_nodelay(socket, true)?;
    enable_dead_peer_detection(socket)
}

impl TcpConnection {
    pub(super) fn attach(
        socket: OwnedFd,
        poller: &Rc<SocketPoller>,
        activity: Rc<ConnectionActivity>,
    ) -> io::Result<TcpConnection> {
        Ok(TcpConnection { registration: poller.add(socket.as_fd())?, socket, activity })
    }

    pub(super) fn detach(self) -> io::Result<OwnedFd> {
        self.registration.deregister(self.socket.as_fd())?;
        Ok(self.socket)
    }

    pub(super) fn peer_addr(&self) -> io::Result<SocketAddr> {
        let peer = getpeername(&self.socket)?.ok_or(io::ErrorKind::NotConnected)?;
        Ok(SocketAddr::try_from(peer)?)
    }

    pub(super) fn has_failed(&self) -> bool {
        sockopt::socket_error(&self.socket) != Ok(Ok(()))
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::try_from(getsockname(&self.socket)?)?)
    }

    /// Appends received bytes to `into`, and returns the count, or 0 at the end of the stream.
    pub(super) async fn receive(&self, into: &mut BytesMut) -> io::Result<usize> {
        let before = into.len();
        loop {
            self.registration.readable().await;
            into.resize(before + RECEIVE_CHUNK_BYTES, 0);
            let got = recv(&self.socket, &mut into[before..], RecvFlags::DONTWAIT);
            let got = got.map(|(got, _)| got);
            into.truncate(before + got.unwrap_or(0));
            if let Some(got) = self.handle_receive_result(got, RECEIVE_CHUNK_BYTES)? {
                return Ok(got);
            }
        }
    }

    /// Waits until there may be something to receive.
    pub(super) async fn readable(&self) {
        self.registration.readable().await;
    }

    /// Receives into the spare capacity of `into`, and returns the count, or 0 at the end of the stream.
    pub(super) async fn receive_into_spare_capacity(
        &self,
        into: &mut Vec<u8>,
    ) -> io::Result<usize> {
        let capacity = into.capacity() - into.len();
        let receive = || Ok(recv(&self.socket, spare_capacity(into), RecvFlags::DONTWAIT)?.0);
        self.receive_with_quick_ack(capacity, receive).await
    }

    /// Receives into the start of `into`, and returns the count, or 0 at the end of the stream.
    pub(super) async fn receive_slice(&self, into: &mut [u8]) -> io::Result<usize> {
        let capacity = into.len();
        self.receive_with_quick_ack(capacity, || {
            Ok(recv(&self.socket, &mut *into, RecvFlags::DONTWAIT)?.0)
        })
        .await
    }

    /// Receives the rest of a partly received message: repeats `receive`, whose buffer holds
    /// `capacity` bytes, until it succeeds.
    async fn receive_with_quick_ack(
        &self,
        capacity: usize,
        mut receive: impl FnMut() -> Result<usize, Errno>,
    ) -> io::Result<usize> {
        let mut has_waited = false;
        loop {
            if !has_waited && !self.registration.is_readable() {
                // With Nagle's algorithm, the client sends the rest only after an acknowledgement,
                // which the kernel would delay by 40 ms.
                sockopt::set_tcp_quickack(&self.socket, true)?;
                has_waited = true;
            }
            self.registration.readable().await;
            if let Some(got) = self.handle_receive_result(receive(), capacity)? {
                return Ok(got);
            }
        }
    }

    /// Handles the result of a receive call. Returns the byte count, or `None` if the call must be
    /// retried.
    fn handle_receive_result(
        &self,
        got: Result<usize, Errno>,
        capacity: usize,
    ) -> io::Result<Option<usize>> {
        match got {
            Err(Errno::AGAIN) => {
                self.registration.clear_readable();
                Ok(None)
            }
            Err(Errno::INTR) => Ok(None),
            Err(error) => Err(error.into()),
            Ok(got) => {
                self.activity.record_received(got);
                if got < capacity {
                    self.registration.clear_readable();
                }
                Ok(Some(got))
            }
        }
    }

    /// Repeats `send` until the socket accepts some bytes, and returns the count.
    pub(super) async fn send(
        &self,
        mut send: impl FnMut(&TcpConnection) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            match send(self) {
                Ok(sent) => {
                    self.activity.record_sent(sent);
                    return Ok(sent);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.registration.clear_writable();
                    self.registration.writable().await;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends a prefix of `views` without waiting.
    pub(super) fn try_send_vectored(mut self: &Self, views: &[Bytes]) -> io::Result<usize> {
        match views {
            [only] => self.write(only),
            _ => self.write_vectored(&views.iter().map(|it| IoSlice::new(it)).collect::<Vec<_>>()),
        }
    }

    pub(super) fn shut_down_writes(&self) -> io::Result<()> {
        Ok(shutdown(&self.socket, Shutdown::Write)?)
    }
}

impl Write for &TcpConnection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::net::send(&self.socket, bytes, SEND_FLAGS)?)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        Ok(sendmsg(&self.socket, slices, &mut SendAncillaryBuffer::default(), SEND_FLAGS)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes the kernel close a connection whose peer has disappeared or does not read.
fn enable_dead_peer_detection(socket: impl AsFd) -> io::Result<()> {
    let socket = socket.as_fd();
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL_AND_COUNT.0)?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_INTERVAL_AND_COUNT.1)?;
    sockopt::set_tcp_user_timeout(socket, TCP_USER_TIMEOUT_MS)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepalive_and_the_user_timeout_are_set_on_the_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        enable_dead_peer_detection(&socket).unwrap();
        assert!(sockopt::socket_keepalive(&socket).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&socket).unwrap(), KEEPALIVE_IDLE);
        assert_eq!(sockopt::tcp_keepintvl(&socket).unwrap(), KEEPALIVE_INTERVAL_AND_COUNT.0);
        assert_eq!(sockopt::tcp_keepcnt(&socket).unwrap(), KEEPALIVE_INTERVAL_AND_COUNT.1);
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), TCP_USER_TIMEOUT_MS);
    }
}
