//! Proxies in front of the nodes' cluster ports, which delay, throttle or cut what passes.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use crate::nodes::Nodes;

#[derive(Clone, Default)]
pub(super) struct Conditions {
    /// In each direction.
    pub(super) delay: Duration,
    /// Each connection to this node carries about 2 MB/s.
    pub(super) throttled: Option<usize>,
    /// Pairs of nodes that cannot reach each other.
    pub(super) cut: Vec<(usize, usize)>,
    ids: Vec<u64>,
}

pub(super) struct Links {
    conditions: Arc<Mutex<Conditions>>,
    addresses: Vec<String>,
}

impl Links {
    /// Forms a cluster of `count` nodes that node 0 leads.
    pub(super) fn form(nodes: &mut Nodes, count: usize) -> Links {
        let mut links = Links { conditions: Arc::default(), addresses: Vec::new() };
        for node in 0..count {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            links.addresses.push(listener.local_addr().unwrap().to_string());
            let (conditions, target) = (Arc::clone(&links.conditions), nodes.peer(node));
            spawn(move || {
                for client in listener.incoming().flatten() {
                    let (conditions, target) = (Arc::clone(&conditions), target.clone());
                    spawn(move || connect(&client, &target, node, &conditions));
                }
            });
            links.start(nodes, node);
            nodes.command(0, &["init"]).unwrap();
            let status = nodes.command(0, &["add", &links.addresses[node]]).unwrap();
            let row = status.lines().find(|row| row.contains(&links.addresses[node])).unwrap();
            links.change(|conditions| conditions.ids.push(row[..12].parse().unwrap()));
        }
        nodes.settle();
        links
    }

    pub(super) fn start(&self, nodes: &mut Nodes, node: usize) {
        let (peer, options) = (nodes.peer(node), nodes.options.clone());
        let cluster = [
            "--cluster-listen",
            &peer,
            "--cluster-secret-file",
            "secret",
            "--cluster-advertise",
            &self.addresses[node],
        ];
        nodes.start_with(node, &[&cluster, &options[..]].concat());
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Conditions)) {
        change(&mut self.conditions.lock().unwrap());
    }
}

fn connect(
    client: &TcpStream,
    target: &str,
    to: usize,
    conditions: &Mutex<Conditions>,
) -> io::Result<()> {
    // The magic and the dialler's id.
    let (server, mut hello) = (TcpStream::connect(target)?, [0; 16]);
    client.peek(&mut hello)?;
    let dialler = u64::from_le_bytes(*hello.last_chunk().unwrap());
    let from = conditions.lock().unwrap().ids.iter().position(|id| *id == dialler).unwrap_or(to);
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
                    let now = conditions.lock().unwrap().clone();
                    sleep(now.delay.saturating_sub(at.elapsed()));
                    if now.throttled == Some(to) {
                        sleep(Duration::from_micros(bytes.len() as u64 / 2));
                    }
                    if now.cut.contains(&(from.min(to), from.max(to)))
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
