//! Loopback ports that stay reserved while their server is down.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

/// The first port to try. The range is below the kernel's ephemeral ports.
const FIRST_PORT: u32 = 20_000;
const PORT_COUNT: u32 = 10_000;

/// A reserved TCP port. The UDP port of the same number stays bound, so that concurrent test runs
/// skip it.
pub struct Port(UdpSocket);

impl Port {
    /// Reserves a free port.
    ///
    /// # Panics
    /// When no port is free.
    pub fn reserve() -> Port {
        static NEXT_PORT_INDEX: AtomicU32 = AtomicU32::new(0);
        let start = std::process::id() % 100 * 100;
        let reserve = |_| {
            let number =
                FIRST_PORT + (start + NEXT_PORT_INDEX.fetch_add(1, Ordering::Relaxed)) % PORT_COUNT;
            let address = format!("127.0.0.1:{number}");
            let held = UdpSocket::bind(&address).ok()?;
            TcpListener::bind(&address).ok().map(|_| Port(held))
        };
        (0..PORT_COUNT).find_map(reserve).expect("no port is free")
    }

    /// Host and port.
    pub fn address(&self) -> String {
        self.0.local_addr().expect("it is bound").to_string()
    }
}
