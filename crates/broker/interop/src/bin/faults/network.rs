//! A proxy for each node's peer port. It applies link faults according to the node that opened the
//! connection.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

/// How often an idle or stalled connection checks the state of its link.
const LINK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a slow link delays each read of up to 64 KiB.
const SLOW_LINK_DELAY: Duration = Duration::from_millis(20);

const NODES_MAX: usize = 5;

/// What happens to the connections that one node dials to another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LinkState {
    #[default]
    Open,
    /// Connections are closed.
    Closed,
    /// No data is forwarded. Data that was sent arrives when the link opens again.
    Stalled,
    /// Requests arrive and replies vanish. The connection breaks when the link opens again.
    DropsReplies,
    /// A round trip takes at least 40 ms, and a connection carries at most 3 MB/s.
    Slow,
    /// A connection carries at most 20 MB/s.
    Throttled,
}

#[derive(Default)]
pub struct NetworkState {
    /// The id of each node.
    pub node_ids: [u64; NODES_MAX],
    /// The link states, indexed by source node and then target node.
    pub links: [[LinkState; NODES_MAX]; NODES_MAX],
    /// Each proxy's target node, with the address that the node listens on.
    proxy_target_nodes_and_addresses: Vec<(usize, String)>,
    is_stopped: bool,
}

/// The proxies. They stop when this is dropped.
#[derive(Default)]
pub struct Network {
    state: Arc<Mutex<NetworkState>>,
    proxy_addresses: Vec<String>,
}

impl Network {
    /// Starts the proxy for node `target`, which listens on `backend`. Returns the proxy's address.
    pub fn start_proxy(&mut self, target: usize, backend: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let proxy = self.proxy_addresses.len();
        self.proxy_addresses.push(address.clone());
        self.state().proxy_target_nodes_and_addresses.push((target, backend));
        let state = self.state.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if state.lock().unwrap().is_stopped {
                    return;
                }
                let (target, backend) =
                    state.lock().unwrap().proxy_target_nodes_and_addresses[proxy].clone();
                let state = state.clone();
                thread::spawn(move || proxy_connection(&state, &stream, target, &backend));
            }
        });
        address
    }

    /// Swaps the targets of two nodes' proxies.
    pub fn swap_proxy_targets(&self, nodes: [usize; 2]) {
        let routes = &mut self.state().proxy_target_nodes_and_addresses;
        let [a, b] = nodes.map(|node| routes.iter().position(|it| it.0 == node).unwrap());
        routes.swap(a, b);
    }

    pub fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.state.lock().unwrap()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.state().is_stopped = true;
        for address in &self.proxy_addresses {
            // Wakes the thread that accepts.
            let _ = TcpStream::connect(address);
        }
    }
}

fn proxy_connection(
    state: &Mutex<NetworkState>,
    mut dialler: &TcpStream,
    target: usize,
    to: &str,
) -> io::Result<()> {
    // A connection begins with eight magic bytes and the dialling node's id.
    let mut hello = [0; 16];
    dialler.read_exact(&mut hello)?;
    let id = u64::from_le_bytes(hello[8..].try_into().unwrap());
    let mut node = &TcpStream::connect(to)?;
    node.write_all(&hello)?;
    let connection = ProxiedConnection { state, source_node_id: id, target_node_index: target };
    let forward = |from: &TcpStream, to: &TcpStream, is_reply| {
        // Whatever ends the forwarding, close the connection on both sides.
        let _ = connection.forward(from, to, is_reply);
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    };
    thread::scope(|scope| {
        scope.spawn(|| forward(node, dialler, true));
        forward(dialler, node, false);
    });
    Ok(())
}

struct ProxiedConnection<'a> {
    state: &'a Mutex<NetworkState>,
    source_node_id: u64,
    target_node_index: usize,
}

impl ProxiedConnection<'_> {
    /// Waits until the link is not stalled, and returns its state. Connections of cluster commands
    /// are never affected.
    fn await_unstalled_link(&self) -> LinkState {
        loop {
            let state = self.state.lock().unwrap();
            match state.node_ids.iter().position(|id| *id == self.source_node_id && *id != 0) {
                _ if state.is_stopped => return LinkState::Closed,
                None => return LinkState::Open,
                Some(source) => match state.links[source][self.target_node_index] {
                    LinkState::Stalled => drop(state),
                    link => return link,
                },
            }
            thread::sleep(LINK_CHECK_INTERVAL);
        }
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, is_reply: bool) -> io::Result<()> {
        from.set_read_timeout(Some(LINK_CHECK_INTERVAL))?;
        to.set_nodelay(true)?;
        let mut buffer = vec![0; 64 << 10];
        let mut has_dropped_reply = false;
        loop {
            let read = from.read(&mut buffer);
            let link = self.await_unstalled_link();
            let len = match read {
                Ok(0) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                read => read?,
            };
            match link {
                LinkState::DropsReplies if is_reply => has_dropped_reply |= len > 0,
                LinkState::Closed => return Ok(()),
                _ if has_dropped_reply => return Ok(()),
                LinkState::Slow if len > 0 => thread::sleep(SLOW_LINK_DELAY),
                LinkState::Throttled => thread::sleep(Duration::from_micros(len as u64 / 20)),
                _ => {}
            }
            if !has_dropped_reply {
                to.write_all(&buffer[..len])?;
            }
        }
    }
}
