//! Sends a hundred thousand seeded random frames to a broker process. It must keep replying, and
//! its memory must stay bounded.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use fastrand::Rng;

use crate::client::{Client, HEADER_LEN, encode_name, encode_string_id, join};
use crate::launch::{broker_launcher, proc_status_kib, temp_dir};
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, encode_batch, encode_create_topic, encode_group_creation,
    encode_poll, encode_send, encode_topic_path, encoded_group_path, partition_selector,
};

const FRAMES_PER_CLIENT: usize = 25_000;
const CLIENTS: u64 = 4;
/// The number of frames that are pipelined before their replies are checked.
const PIPELINE_DEPTH: usize = 50;

fn pick<T: Clone>(random: &mut Rng, all: &[T]) -> T {
    all[random.usize(..all.len())].clone()
}

/// Returns valid requests to mutate, as operation, code and body.
fn valid_operations_codes_and_bodies() -> Vec<(u8, u32, Vec<u8>)> {
    let group = encoded_group_path();
    let ids = join([&[1, 4, 0, 0, 0, 0], &[1, 4, 0, 0, 0, 0]]);
    let options = join([&[2, 13, 0, 0, 0], b"enforce_fsync", &[3, 1, 0, 0, 0, 1]]);
    let offset = join([&ENCODED_CONSUMER, &encode_topic_path(), &[1, 0, 0, 0, 0]]);
    let named_topic = encode_create_topic("s", 4, "t", &options);
    let mut all = vec![
        (128, 0, encode_name("s")),
        (129, 0, join([&encode_string_id("s"), &encode_name("s")])),
        (130, 0, encode_string_id("s")),
        (131, 0, encode_string_id("s")),
        (132, 0, named_topic),
        (133, 0, join([&ids, &encode_name("orders"), &[]])),
        (134, 0, join([&encode_string_id("s"), &encode_string_id("t")])),
        (135, 0, join([&encode_string_id("s"), &encode_string_id("t")])),
        (136, 0, join([&ids, &1_u32.to_le_bytes()])),
        (137, 0, join([&ids, &1_u32.to_le_bytes()])),
        (138, 0, join([&ids, &0_u32.to_le_bytes(), &1_u32.to_le_bytes()])),
        (139, 0, encode_group_creation()),
        (140, 0, join([&ids, &[1, 4, 9, 0, 0, 0]])),
        (148, 0, group.clone()),
        (149, 0, group.clone()),
        (160, 0, encode_send(&partition_selector(0), 2, &encode_batch(&["a", "b"]))),
        (160, 0, encode_send(&[1, 0], 1, &encode_batch(&["c"]))),
        (161, 0, join([&offset, &0_u64.to_le_bytes(), &[1]])),
        (162, 0, join([&offset, &[1]])),
    ];
    let queries: [(u32, Vec<u8>); 16] = [
        (10, vec![]),
        (12, vec![]),
        (13, vec![1]),
        (20, vec![]),
        (21, vec![0; 4]),
        (22, vec![]),
        (31, ids[..6].to_vec()),
        (100, encode_poll(&ENCODED_CONSUMER, Some(0), PollFrom::Next, 10, true)),
        (100, encode_poll(&[2, 2, 1, b'g'], None, PollFrom::First, 9, true)),
        (102, join([&ids, &0_u32.to_le_bytes(), &[0]])),
        (120, offset),
        (200, ids[..6].to_vec()),
        (300, ids.clone()),
        (301, ids[..6].to_vec()),
        (600, group.clone()),
        (606, group),
    ];
    all.extend(queries.map(|(code, body)| (2, code, body)));
    all
}

/// Returns a randomly mutated valid request. The frame's size stays correct, because a wrong size
/// closes the connection, which other tests cover.
fn mutated_frame(
    random: &mut Rng,
    client: &Client,
    valid_requests: &[(u8, u32, Vec<u8>)],
) -> Vec<u8> {
    let (mut operation, mut code, mut body) = pick(random, valid_requests);
    if random.usize(..4) == 0 {
        operation = random.u8(..);
    }
    if random.usize(..8) == 0 {
        code = pick(random, &[0, 1, 41, 601, 201, 38, 11, 4711]);
    }
    // Valid changes are slow because they write to the disk, so truncate most of them to make them
    // invalid.
    if (128..160).contains(&operation) && random.usize(..40) != 0 {
        body.truncate(random.usize(..body.len().max(1)));
    }
    for _ in 0..random.usize(..4) {
        match random.usize(..5) {
            0 if !body.is_empty() => {
                let at = random.usize(..body.len());
                body[at] = pick(random, &[0, 1, 2, 4, 127, 128, 254, 255]);
            }
            1 if !body.is_empty() => body.truncate(random.usize(..body.len())),
            2 if body.len() >= 4 => {
                let at = random.usize(..body.len() - 3);
                let long = pick(random, &[0_u32, 1, 255, 1 << 16, 1 << 31, u32::MAX]);
                body[at..at + 4].copy_from_slice(&long.to_le_bytes());
            }
            3 => body.extend((0..random.usize(..200)).map(|at| at as u8)),
            _ => {}
        }
    }
    // Logins and logouts are rare, because otherwise most requests would be unauthenticated.
    if matches!(operation, 1 | 3) && random.usize(..50) != 0 {
        operation = 2;
    }
    let mut frame = client.encode_frame(operation, code, &body);
    // Use a new request number, and clear the checksum, because a mismatch would be refused before
    // the body is parsed.
    frame[168..176].copy_from_slice(&random.u64(..).to_le_bytes());
    frame[144..160].fill(0);
    if random.usize(..10) == 0 {
        let at = pick(random, &[0, 48 + 12, 61, 70, 128, 144, 160, 177, 184, 192, 200, 255]);
        frame[at] ^= random.u8(..);
    }
    frame
}

/// Sends groups of random frames, each followed by a ping, and reads replies until the ping's reply
/// arrives.
fn send_mutated_frames(client: &mut Client, seed: u64) {
    let mut random = Rng::with_seed(seed);
    let requests = valid_operations_codes_and_bodies();
    for run in 0..(FRAMES_PER_CLIENT / PIPELINE_DEPTH) as u64 {
        let mut bytes = Vec::new();
        for _ in 0..PIPELINE_DEPTH {
            bytes.extend(mutated_frame(&mut random, client, &requests));
        }
        let mut ping = client.encode_frame(2, 1, &[]);
        let marker = (1 << 40) + run;
        ping[160..168].copy_from_slice(&marker.to_le_bytes());
        bytes.extend(&ping);
        let mut out: TcpStream = client.socket();
        std::thread::scope(|scope| {
            scope.spawn(move || out.write_all(&bytes).unwrap());
            loop {
                let reply = client.try_receive();
                let reply = reply.unwrap_or_else(|e| panic!("seed {seed}, run {run}: {e}"));
                assert!(matches!(reply.frame_kind(), 8 | 13), "seed {seed}, run {run}: {reply:?}");
                if reply.header[192..200] == marker.to_le_bytes() {
                    break;
                }
            }
        });
        // Log in again after an eviction or a logout.
        if client.query(201, &[]).status() == 40 {
            client.log_in("iggy").expect_ok();
        }
    }
}

#[test]
fn the_broker_survives_a_hundred_thousand_mutated_frames() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).flags("--log-level error").start();
    let address = process.listen_address();
    let mut root = Client::connect_as_root(address);
    root.create_test_topic(2, &[]);
    let before = proc_status_kib(&process, "VmRSS");
    std::thread::scope(|scope| {
        for seed in 1..=CLIENTS {
            scope.spawn(move || {
                let mut client = Client::connect_as_root(address);
                send_mutated_frames(&mut client, seed);
            });
        }
    });
    let grown = proc_status_kib(&process, "VmRSS").saturating_sub(before);
    assert!(grown < 256 << 10, "{grown} KiB more than before");
    assert_eq!(root.query(1, &[]).status(), 0);
    root.log_in("iggy").expect_ok();
    assert_eq!(root.query(10, &[]).status(), 0);
    let log = process.terminate();
    assert!(!log.contains("panicked"), "{log}");
}

/// Many connections send random bytes instead of frames. The broker must close each one and keep
/// running.
#[test]
fn random_bytes_close_only_their_own_connection() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).start();
    let address = process.listen_address();
    let mut random = Rng::with_seed(7);
    for _ in 0..300 {
        let mut socket = TcpStream::connect(address).unwrap();
        let mut bytes: Vec<u8> = (0..random.usize(..2000)).map(|_| random.u8(..)).collect();
        if random.usize(..2) == 0 && bytes.len() >= HEADER_LEN {
            // Give the bytes a frame size near one of the limits, so that they may pass as a frame.
            let size =
                pick(&mut random, &[0_u32, 255, 256, 300, 1 << 20, 64 << 20, (64 << 20) + 1]);
            bytes[48..52].copy_from_slice(&size.to_le_bytes());
        }
        // The broker may close the connection before all bytes are sent.
        let _ = socket.write_all(&bytes);
        let _ = socket.shutdown(std::net::Shutdown::Write);
        let mut rest = Vec::new();
        match socket.read_to_end(&mut rest) {
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
        }
    }
    Client::connect_as_root(address);
    let log = process.terminate();
    assert!(!log.contains("panicked"), "{log}");
}
