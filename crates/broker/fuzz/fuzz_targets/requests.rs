//! Sends arbitrary requests from a logged-in client to an in-process broker. The broker must reply
//! to each request or ignore it, and must keep the connection open.
//!
//! The input is a sequence of requests. Each has an operation (one byte), a code (two bytes), the
//! body's length (two bytes) and the body.
#![no_main]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use corelog_broker::{Broker, Config, RootPassword};
use libfuzzer_sys::fuzz_target;
use tempfile::TempDir;

const HEADER_BYTES: usize = 256;
const PASSWORD: &str = "iggy";

struct FuzzClient {
    _broker: Broker,
    _directory: TempDir,
    socket: TcpStream,
    request_number: u64,
    client_id: u128,
    /// Root's access token. It still works after an input has changed root's name or password.
    token: Vec<u8>,
}

static FUZZ_CLIENT: OnceLock<Mutex<FuzzClient>> = OnceLock::new();

fuzz_target!(|input: &[u8]| {
    let mut target = FUZZ_CLIENT.get_or_init(|| Mutex::new(FuzzClient::start())).lock().unwrap();
    target.ensure_logged_in();
    let mut rest = input;
    // Limits the disk space that one input can use.
    for _ in 0..16 {
        let Some((&[operation, c0, c1, l0, l1], behind)) = rest.split_first_chunk::<5>() else {
            break;
        };
        let code = u16::from_le_bytes([c0, c1]);
        let len = usize::from(u16::from_le_bytes([l0, l1])).min(behind.len());
        let (body, behind) = behind.split_at(len);
        target.send_and_ping(operation, u32::from(code), body);
        rest = behind;
    }
});

impl FuzzClient {
    fn start() -> FuzzClient {
        // The directory is not deleted when the fuzzer exits, so put it in Cargo's `target`
        // directory.
        let builds = concat!(env!("CARGO_MANIFEST_DIR"), "/target");
        std::fs::create_dir_all(builds).unwrap();
        let directory = tempfile::tempdir_in(builds).unwrap();
        let mut config = Config::new(directory.path().join("data"));
        config.listen = ([127, 0, 0, 1], 0).into();
        config.password = Some(RootPassword::new(PASSWORD).unwrap());
        config.shards = Some(1);
        // Inputs contain wrong passwords, which must not lock the client out.
        config.clients.failed_logins = u32::MAX;
        let broker = Broker::start(config).unwrap();
        let socket = TcpStream::connect(broker.listen()).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut target = FuzzClient {
            _broker: broker,
            _directory: directory,
            socket,
            request_number: 1,
            client_id: 1,
            token: Vec::new(),
        };
        target.log_in_with(format!("\x04iggy\x04{PASSWORD}").as_bytes());
        let name: Vec<u8> = (0..200).map(|at| b'a' + at % 23).collect();
        let reply = target.exchange(&target.frame(146, 0, &[&[200], &name[..], &[0; 8]].concat()));
        target.token = reply[HEADER_BYTES + 4..].to_vec();
        target
    }

    /// Sends a request that needs a session, and logs in again if it fails. An earlier fuzz input
    /// may have ended the session.
    fn ensure_logged_in(&mut self) {
        if self.exchange(&self.frame(2, 32, &[]))[216] != 0 {
            self.log_in_with(&self.token.clone());
        }
    }

    fn log_in_with(&mut self, secret: &[u8]) {
        let mut body = [&11_264_u32.to_le_bytes()[..], b"\x04fuzz\x011", secret].concat();
        body.extend_from_slice(&[0; 4]);
        self.client_id += 1;
        let reply = self.exchange(&self.frame(1, 0, &body));
        assert_eq!(reply[60], 8, "no login");
    }

    fn frame(&self, operation: u8, code: u32, body: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; HEADER_BYTES];
        frame[48..52].copy_from_slice(&((HEADER_BYTES + body.len()) as u32).to_le_bytes());
        frame[60] = 5;
        frame[128..144].copy_from_slice(&self.client_id.to_le_bytes());
        if operation != 1 {
            frame[168..176].copy_from_slice(&self.request_number.max(1).to_le_bytes());
            frame[184] = 1;
        }
        frame[176] = operation;
        frame[196..200].copy_from_slice(&code.to_le_bytes());
        frame.extend_from_slice(body);
        frame
    }

    /// Sends a request followed by a ping, and waits for the ping's reply.
    fn send_and_ping(&mut self, operation: u8, code: u32, body: &[u8]) {
        self.request_number += 1;
        let mut frames = self.frame(operation, code, body);
        let mut ping = self.frame(2, 1, &[]);
        let marker = (1 << 50) + self.request_number;
        ping[160..168].copy_from_slice(&marker.to_le_bytes());
        frames.extend(ping);
        let mut reply = self.exchange(&frames);
        while reply[192..200] != marker.to_le_bytes() {
            reply = self.receive();
        }
    }

    fn exchange(&mut self, frames: &[u8]) -> Vec<u8> {
        self.socket.write_all(frames).unwrap();
        self.receive()
    }

    fn receive(&mut self) -> Vec<u8> {
        let mut header = vec![0; HEADER_BYTES];
        self.socket.read_exact(&mut header).expect("the broker keeps responding");
        let size = u32::from_le_bytes(header[48..52].try_into().unwrap()) as usize;
        let mut body = vec![0; size - HEADER_BYTES];
        self.socket.read_exact(&mut body).expect("the reply is complete");
        [header, body].concat()
    }
}
