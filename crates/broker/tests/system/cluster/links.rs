//! Proxies for the nodes' cluster ports, which can delay, throttle or cut the traffic.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use corelog_testkit::wait::until;

use crate::nodes::TestCluster;
use crate::nodes::leader_client::{RetryableError, payload_prefix, try_send};
use crate::nodes::segments::{LARGE_PAYLOAD_BYTES, await_message_in_segment};

/// The maximum length of a control message, such as a heartbeat. Anything longer is treated as a
/// batch.
const CONTROL_MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Clone, Default)]
pub(super) struct NetworkConditions {
    /// The added latency in each direction.
    pub(super) delay: Duration,
    /// The node, if any, whose incoming connections are each limited to about 2 MB/s.
    pub(super) throttled_node: Option<usize>,
    /// If set, the remaining byte budget for batches to the throttled node. Batches wait when it is
    /// used up.
    pub(super) throttle_budget_bytes: Option<usize>,
    /// Pairs of nodes that cannot reach each other.
    pub(super) disconnected_node_pairs: Vec<(usize, usize)>,
    /// Whether the proxy closes a connection as soon as it carries a large batch.
    pub(super) closes_connections_on_large_batches: bool,
    member_ids: Vec<u64>,
    connections_opened: usize,
}

impl NetworkConditions {
    /// Whether `len` bytes may pass to node `to` now.
    fn try_consume_throttle_budget(&mut self, to: usize, len: usize) -> bool {
        match &mut self.throttle_budget_bytes {
            Some(credit) if self.throttled_node == Some(to) && len > CONTROL_MESSAGE_BYTES_MAX => {
                credit.checked_sub(len).map(|rest| *credit = rest).is_some()
            }
            _ => true,
        }
    }

    fn is_link_disconnected(&self, dialler: u64, to: usize) -> bool {
        let from = self.member_ids.iter().position(|id| *id == dialler).unwrap_or(to);
        self.disconnected_node_pairs.contains(&(from, to))
            || self.disconnected_node_pairs.contains(&(to, from))
    }
}

pub(super) struct NetworkProxies(Arc<Mutex<NetworkConditions>>);

impl NetworkProxies {
    /// Forms a cluster of `count` nodes.
    pub(super) fn start_cluster_behind_proxies(
        nodes: &mut TestCluster,
        count: usize,
    ) -> NetworkProxies {
        let links = NetworkProxies(Arc::default());
        for node in 0..count {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            nodes.proxy_addresses.push(listener.local_addr().unwrap().to_string());
            let conditions = Arc::clone(&links.0);
            let target = nodes.peer_listen_address(node);
            spawn(move || {
                for client in listener.incoming().flatten() {
                    conditions.lock().unwrap().connections_opened += 1;
                    let conditions = Arc::clone(&conditions);
                    let target = target.clone();
                    spawn(move || proxy_connection(&client, &target, node, &conditions));
                }
            });
        }
        nodes.start_and_bootstrap(count);
        nodes.await_all_caught_up();
        let status = nodes.run_cluster_command(0, &["status"]).unwrap();
        let id = |proxy: &String| {
            let row = status.lines().find(|row| row.contains(&format!("{proxy} "))).unwrap();
            row[..12].trim().parse().unwrap()
        };
        links.change_conditions(|conditions| {
            conditions.member_ids = nodes.proxy_addresses.iter().map(id).collect()
        });
        links
    }

    pub(super) fn change_conditions(&self, change: impl FnOnce(&mut NetworkConditions)) {
        change(&mut self.0.lock().unwrap());
    }

    /// Sets whether a connection is closed as soon as it carries a large batch.
    pub(super) fn drop_large_batches(&self, drops: bool) {
        self.change_conditions(|it| it.closes_connections_on_large_batches = drops);
    }

    /// Cuts the leader's links, and has it store a send that it cannot commit. Returns that node.
    pub(super) fn isolate_leader_with_uncommitted_send(&self, nodes: &TestCluster) -> usize {
        const UNCOMMITTED_MESSAGE_NUMBER: u64 = 99;
        self.drop_large_batches(true);
        let payload = payload_prefix(UNCOMMITTED_MESSAGE_NUMBER) + &"x".repeat(LARGE_PAYLOAD_BYTES);
        let node = nodes.retry_on_leader(|leader| {
            let mut client = nodes.try_log_in(leader)?;
            // The leader's leadership lease is still valid just after its links are cut, so it accepts
            // and stores the send. It cannot commit it, and later closes the connection.
            let links = nodes.other_running_nodes(leader).iter().map(|to| (leader, *to)).collect();
            self.change_conditions(|it| it.disconnected_node_pairs = links);
            match try_send(&mut client, 0, &payload).unwrap_err() {
                RetryableError::ConnectionClosed => Ok(leader),
                refusal => {
                    self.change_conditions(|it| it.disconnected_node_pairs.clear());
                    Err(refusal)
                }
            }
        });
        await_message_in_segment(&nodes.data_dir(node), UNCOMMITTED_MESSAGE_NUMBER);
        node
    }

    /// Ends the faults of [`NetworkProxies::isolate_leader_with_uncommitted_send`].
    pub(super) fn reconnect_all(&self) {
        self.change_conditions(|it| {
            it.disconnected_node_pairs.clear();
            it.closes_connections_on_large_batches = false;
        });
    }

    pub(super) fn connections_opened(&self) -> usize {
        self.0.lock().unwrap().connections_opened
    }
}

fn proxy_connection(
    client: &TcpStream,
    target: &str,
    to: usize,
    conditions: &Mutex<NetworkConditions>,
) -> io::Result<()> {
    // A connection begins with eight magic bytes and the dialling node's id.
    let server = TcpStream::connect(target)?;
    let mut hello = [0; 16];
    client.peek(&mut hello)?;
    let dialler = u64::from_le_bytes(*hello.last_chunk().unwrap());
    std::thread::scope(|scope| {
        for (mut source, mut sink) in [(client, &server), (&server, client)] {
            let (queue, queued) = mpsc::sync_channel::<(Instant, Vec<u8>)>(16);
            scope.spawn(move || {
                let mut buffer = vec![0; 64 << 10];
                while let Ok(len @ 1..) = source.read(&mut buffer)
                    && queue.send((Instant::now(), buffer[..len].to_vec())).is_ok()
                {
                }
            });
            scope.spawn(move || {
                let _ = sink.set_nodelay(true);
                for (at, bytes) in queued {
                    let take_credit =
                        || conditions.lock().unwrap().try_consume_throttle_budget(to, bytes.len());
                    until("credit", take_credit, |is_taken| *is_taken);
                    let now = conditions.lock().unwrap().clone();
                    let micros =
                        if now.throttled_node == Some(to) { bytes.len() as u64 / 2 } else { 0 };
                    sleep(now.delay.saturating_sub(at.elapsed()) + Duration::from_micros(micros));
                    let is_dropped = now.closes_connections_on_large_batches
                        && bytes.len() > CONTROL_MESSAGE_BYTES_MAX;
                    if is_dropped
                        || now.is_link_disconnected(dialler, to)
                        || sink.write_all(&bytes).is_err()
                    {
                        break;
                    }
                }
                let _ = sink.shutdown(Shutdown::Both);
            });
        }
    });
    Ok(())
}
