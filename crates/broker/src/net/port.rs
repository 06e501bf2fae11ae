//! The client port: shared by all shards, never shared with another broker, and free again as soon
//! as the process ends.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use rustix::net::{
    AddressFamily, SocketFlags, SocketType, bind, getsockname, listen, socket_with, sockopt,
};

/// Connections that wait to be accepted, per shard.
const BACKLOG: i32 = 4096;

/// An address that is bound and accepts no connections yet.
pub(crate) struct Port {
    first: OwnedFd,
    pub(crate) address: SocketAddr,
}

impl Port {
    /// Fails if another process listens on `address`.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Port> {
        let first = bound(address, false)?;
        let address = SocketAddr::try_from(getsockname(&first)?)?;
        Ok(Port { first, address })
    }

    /// One listening socket per shard. The first listens before it allows sharing, which the kernel
    /// grants to only one of two brokers that start together.
    pub(crate) fn listen(self, shards: usize) -> io::Result<Vec<OwnedFd>> {
        listen(&self.first, BACKLOG)?;
        sockopt::set_socket_reuseport(&self.first, true)?;
        let mut sockets = vec![self.first];
        for _ in 1..shards {
            let socket = bound(self.address, true)?;
            listen(&socket, BACKLOG)?;
            sockets.push(socket);
        }
        Ok(sockets)
    }
}

fn bound(address: SocketAddr, shared: bool) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, SocketType::STREAM, flags, None)?;
    // Connections inherit this, so those left in TIME_WAIT do not block a restart.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, shared)?;
    bind(&socket, &address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_brokers_that_start_together_one_gets_the_port() {
        let one = Port::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (address, other) = (one.address, Port::bind(one.address).unwrap());
        let _sockets = one.listen(3).unwrap();
        assert_eq!(other.listen(3).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(Port::bind(address).is_err());
    }
}
