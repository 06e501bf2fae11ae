//! The client port: shared by all shards, never shared with another broker, and free again as soon
//! as the process ends.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use rustix::net::{
    AddressFamily, SocketFlags, SocketType, bind, getsockname, listen, socket_with, sockopt,
};

/// The listen backlog of each shard's socket.
const LISTEN_BACKLOG: i32 = 4096;

/// An address that is bound and accepts no connections yet.
pub(crate) struct BoundPort {
    first_socket: OwnedFd,
    pub(crate) address: SocketAddr,
}

impl BoundPort {
    /// Fails if another process listens on `address`.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<BoundPort> {
        let first_socket = bind_socket(address, false)?;
        let address = SocketAddr::try_from(getsockname(&first_socket)?)?;
        Ok(BoundPort { first_socket, address })
    }

    /// Returns one listening socket per shard. The first socket listens before it enables
    /// `SO_REUSEPORT`, so only one of two brokers that start together gets the port.
    pub(crate) fn listen(self, shards: usize) -> io::Result<Vec<OwnedFd>> {
        listen(&self.first_socket, LISTEN_BACKLOG)?;
        sockopt::set_socket_reuseport(&self.first_socket, true)?;
        let mut sockets = vec![self.first_socket];
        for _ in 1..shards {
            let socket = bind_socket(self.address, true)?;
            listen(&socket, LISTEN_BACKLOG)?;
            sockets.push(socket);
        }
        Ok(sockets)
    }
}

fn bind_socket(address: SocketAddr, reuse_port: bool) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, SocketType::STREAM, flags, None)?;
    // Accepted connections inherit this option, so connections left in TIME_WAIT do not block a
    // restart.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, reuse_port)?;
    bind(&socket, &address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_of_two_brokers_that_start_together_gets_the_port() {
        let one = BoundPort::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = one.address;
        let other = BoundPort::bind(one.address).unwrap();
        let _sockets = one.listen(3).unwrap();
        assert_eq!(other.listen(3).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(BoundPort::bind(address).is_err());
    }
}
