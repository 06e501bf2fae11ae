//! Proxies for the nodes' cluster ports, which can delay, throttle or cut the traffic.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use corelog_testkit::wait::until;

use crate::nodes::Nodes;

/// The maximum length of a control message, such as a heartbeat. Anything longer is treated as a
/// batch.
const CONTROL_BYTES: usize = 4096;

#[derive(Clone, Default)]
pub(super) struct Conditions {
    /// The added latency in each direction.
    pub(super) delay: Duration,
    /// The node, if any, whose incoming connections are each limited to about 2 MB/s.
    pub(super) throttled: Option<usize>,
    /// If set, the remaining byte budget for batches to the throttled node. Batches wait when it is
    /// used up.
    pub(super) credit: Option<usize>,
    /// Pairs of nodes that cannot reach each other.
    pub(super) cut: Vec<(usize, usize)>,
    /// Whether the proxy closes a connection as soon as it carries a large batch.
    pub(super) drops_batches: bool,
    ids: Vec<u64>,
    connections: usize,
}

impl Conditions {
    /// Whether `len` bytes may pass to node `to` now.
    fn take_credit(&mut self, to: usize, len: usize) -> bool {
        match &mut self.credit {
            Some(credit) if self.throttled == Some(to) && len > CONTROL_BYTES => {
                credit.checked_sub(len).map(|rest| *credit = rest).is_some()
            }
            _ => true,
        }
    }

    fn is_cut(&self, dialler: u64, to: usize) -> bool {
        let from = self.ids.iter().position(|id| *id == dialler).unwrap_or(to);
        self.cut.contains(&(from, to)) || self.cut.contains(&(to, from))
    }
}

pub(super) struct Links(Arc<Mutex<Conditions>>);

impl Links {
    /// Forms a cluster of `count` nodes.
    pub(super) fn form(nodes: &mut Nodes, count: usize) -> Links {
        let links = Links(Arc::default());
        for node in 0..count {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            nodes.proxies.push(listener.local_addr().unwrap().to_string());
            let (conditions, target) = (Arc::clone(&links.0), nodes.peer(node));
            spawn(move || {
                for client in listener.incoming().flatten() {
                    conditions.lock().unwrap().connections += 1;
                    let (conditions, target) = (Arc::clone(&conditions), target.clone());
                    spawn(move || connect(&client, &target, node, &conditions));
                }
            });
        }
        nodes.form(count);
        nodes.settle();
        let status = nodes.command(0, &["status"]).unwrap();
        let id = |proxy: &String| {
            let row = status.lines().find(|row| row.contains(&format!("{proxy} "))).unwrap();
            row[..12].trim().parse().unwrap()
        };
        links.change(|conditions| conditions.ids = nodes.proxies.iter().map(id).collect());
        links
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Conditions)) {
        change(&mut self.0.lock().unwrap());
    }

    pub(super) fn connections(&self) -> usize {
        self.0.lock().unwrap().connections
    }
}

fn connect(
    client: &TcpStream,
    target: &str,
    to: usize,
    conditions: &Mutex<Conditions>,
) -> io::Result<()> {
    // A connection begins with eight magic bytes and the dialling node's id.
    let (server, mut hello) = (TcpStream::connect(target)?, [0; 16]);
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
                    let take_credit = || conditions.lock().unwrap().take_credit(to, bytes.len());
                    until("credit", take_credit, |is_taken| *is_taken);
                    let now = conditions.lock().unwrap().clone();
                    let micros = if now.throttled == Some(to) { bytes.len() as u64 / 2 } else { 0 };
                    sleep(now.delay.saturating_sub(at.elapsed()) + Duration::from_micros(micros));
                    let is_dropped = now.drops_batches && bytes.len() > CONTROL_BYTES;
                    if is_dropped || now.is_cut(dialler, to) || sink.write_all(&bytes).is_err() {
                        break;
                    }
                }
                let _ = sink.shutdown(Shutdown::Both);
            });
        }
    });
    Ok(())
}
