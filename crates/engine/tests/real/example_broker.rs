//! Runs the broker of `examples/embed_tokio.rs` in a child process, and kills it.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::thread;

use corelog_testkit::wait::until;

use crate::support::*;

#[path = "../../examples/embed_tokio.rs"]
#[expect(dead_code, reason = "its main is that of a program of its own")]
mod embed_tokio;

const KILL_TEST: &str = "example_broker::every_acknowledged_request_survives_a_kill";

struct Broker {
    process: Child,
    address: String,
}

impl Broker {
    fn start(dir: &Path) -> Broker {
        let mut command = child_test_command(KILL_TEST, &[], dir);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.as_mut().unwrap()).lines();
        let address =
            lines.find_map(|line| Some(line.ok()?.split_once("listening on ")?.1.to_owned()));
        Broker { address: address.expect("it starts"), process }
    }

    fn connect(&self) -> Connection {
        Connection(BufReader::new(TcpStream::connect(&self.address).unwrap()))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn send(&mut self, request: &str) -> io::Result<()> {
        self.0.get_mut().write_all(format!("{request}\n").as_bytes())
    }

    /// Returns the lines of the next response.
    fn receive(&mut self) -> io::Result<Vec<String>> {
        let mut lines = Vec::<String>::new();
        while lines.last().is_none_or(|last| last.starts_with("MSG ")) {
            let mut line = String::new();
            self.0.read_line(&mut line)?;
            lines.push(line.strip_suffix('\n').ok_or(io::ErrorKind::UnexpectedEof)?.to_owned());
        }
        Ok(lines)
    }

    fn request(&mut self, request: &str) -> Vec<String> {
        self.send(request).and_then(|()| self.receive()).unwrap()
    }
}

#[test]
fn every_acknowledged_request_survives_a_kill() {
    if let Some(dir) = test_dir_if_child_process() {
        return embed_tokio::run(&dir, "127.0.0.1:0").unwrap();
    }
    let dir = fresh_dir("example_kill");
    let acknowledged = Mutex::new(BTreeMap::new());
    let count = || acknowledged.lock().unwrap().len();
    let mut start = 0;
    for run in 0..4 {
        let broker = Broker::start(&dir);
        let mut client = broker.connect();
        let stored = client.request("READ jobs 0 1000000");
        let expected: Vec<String> =
            acknowledged.lock().unwrap().range(start..).map(|(_, it)| String::clone(it)).collect();
        assert!(expected.iter().all(|line| stored.contains(line)), "run {run}");
        if run > 0 {
            assert!(stored[0].starts_with(&format!("MSG {start} ")), "{}", stored[0]);
            assert!(
                client.request("NEXT jobs me 0")[0].starts_with(&format!("MSG {} ", start + 3))
            );
        }
        let before = count();
        thread::scope(|scope| {
            for producer in 0..4 {
                let mut connection = broker.connect();
                let acknowledged = &acknowledged;
                scope.spawn(move || {
                    for number in 0.. {
                        let payload = format!("job {run}/{producer}/{number}");
                        let sent = connection.send(&format!("APPEND jobs {payload}"));
                        let Ok(response) = sent.and_then(|()| connection.receive()) else { return };
                        let offset: u64 = response[0].strip_prefix("OK ").unwrap().parse().unwrap();
                        let line = format!("MSG {offset} {payload}");
                        assert_eq!(acknowledged.lock().unwrap().insert(offset, line), None);
                    }
                });
            }
            // The scope owns the broker, so that a failure also ends the producers.
            let _broker = broker;
            until("some appends are acknowledged", count, |now| *now >= before + 40);
            start += 10;
            assert_eq!(client.request(&format!("COMMIT jobs me {}", start + 2)).len(), 1);
            assert_eq!(client.request(&format!("TRIM jobs {start}")), [format!("OK {start}")]);
        });
    }
}

#[test]
fn reads_wait_for_messages_and_bad_requests_get_an_error() {
    let broker = Broker::start(&fresh_dir("example_protocol"));
    let mut reader = broker.connect();
    let mut writer = broker.connect();
    assert_eq!(reader.request("WAIT a 0 1"), ["OK 0"]);
    reader.send("WAIT a 0 600000").unwrap();
    assert_eq!(writer.request("APPEND b other"), ["OK 0"]);
    assert_eq!(writer.request("APPEND a two words\r"), ["OK 0"]);
    assert_eq!(reader.receive().unwrap(), ["MSG 0 two words", "OK 1"]);
    for bad in ["", "APPEND", "READ a 1", "READ a x y", "TRIM a 2", "COMMIT a me 1", "FETCH c"] {
        assert!(writer.request(bad)[0].starts_with("ERR "), "{bad}");
    }
    assert_eq!(writer.request("END a"), ["OK 1"]);
}
