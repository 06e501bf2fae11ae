//! Counts how often this process copies a message's bytes: from the producer's socket to the
//! device, and from the log to the consumer's socket. The kernel's copies to and from sockets are
//! not counted. The client runs in the same process, but makes its copies outside the counted
//! section.

#[path = "../../../../benches/tests/copies/interpose.rs"]
mod interpose;

use corelog::machine::Runtime;
use corelog::{BatchBuilder, Message};

use crate::client::{Client, join};
use crate::messages::{PollFrom, encode_send, encode_topic_path, partition_selector, poll_body};
use crate::test_broker::TestBroker;

/// The allowed deviation from the expected copies per byte. A few bytes are copied twice: up to 4
/// KiB of a batch that are read from the socket together with the request header, and up to 4 KiB
/// at the end of a disk write that are kept for the next write.
const COPIES_PER_BYTE_TOLERANCE: f64 = 0.1;

/// Each workload's messages per batch (of 1,000 bytes each), number of batches, and expected copies
/// per byte. Batches of one message have no expectation, because how often their block is rewritten
/// depends on the disk.
const BATCH_SIZES_COUNTS_AND_EXPECTED_COPIES: [(u32, usize, Option<f64>); 3] =
    [(1000, 24, Some(1.0)), (100, 100, Some(1.0)), (1, 300, None)];

// Runs in its own process, because copies are counted per process and are recognised by their
// payload bytes. Other tests move uninitialised memory that may still hold such bytes, which would
// be counted too.
#[test]
fn the_broker_copies_message_bytes_once_for_a_send_and_not_at_all_for_a_poll() {
    let name = "copies::the_broker_copies_message_bytes_once_for_a_send_and_not_at_all_for_a_poll";
    if !corelog_testkit::process::isolate_test_and_check_is_child(name) {
        return;
    }
    interpose::assert_copy_counting_works();
    for runtime in [Runtime::Glommio, Runtime::Ring] {
        for (messages, batches, expected) in BATCH_SIZES_COUNTS_AND_EXPECTED_COPIES {
            let broker = TestBroker::start_with(move |config| {
                config.runtime = Some(runtime);
                config.metrics = Some("127.0.0.1:0".parse().unwrap());
            });
            let mut client = broker.log_in();
            // With two shards, some partitions belong to the connection's shard, and the others
            // need cross-shard requests.
            client.create_test_topic(4, &[]);
            let what = format!("{messages} a batch on {runtime}");
            let (bytes, copied) = measure_sent_and_copied_bytes(&mut client, messages, batches);
            // While the disk is congested, the log copies unwritten bytes into larger buffers.
            // Subtract those bytes, because their number depends on the machine. The storage
            // crate's tests check an upper bound for them on a simulated disk.
            let carried = broker.http().metric("corelog_log_carried_bytes_total");
            let copies = (copied as f64 - carried) / bytes as f64;
            println!("{what}: {copies:.3} copies in, besides {carried} carried bytes");
            if let Some(expected) = expected {
                assert!(
                    (copies - expected).abs() < COPIES_PER_BYTE_TOLERANCE,
                    "{what}: {copies:.3} copies of a byte"
                );
            }
            let (polled, copied) = measure_polled_and_copied_bytes(&mut client, messages);
            assert!(polled * 10 > bytes * 9, "{what}: {polled} of {bytes} bytes were polled");
            assert_eq!(copied, 0, "{what}: copied on the way out");
        }
    }
}

/// Sends to all partitions in turn and flushes them. Returns the bytes sent and the bytes copied.
fn measure_sent_and_copied_bytes(client: &mut Client, messages: u32, batches: usize) -> (u64, u64) {
    let payload = vec![interpose::PAYLOAD_FILL_BYTE; 1000];
    let mut batch = BatchBuilder::new();
    for _ in 0..messages {
        batch.push(Message::new(&payload)).unwrap();
    }
    let batch = batch.finish().unwrap().to_vec();
    let frame = |to: usize| {
        let body = encode_send(&partition_selector(to as u32 % 4), messages, &batch);
        client.encode_frame(160, 0, &body)
    };
    let frames: Vec<_> = (0..batches).map(frame).collect();
    let flush = |partition: u32| {
        client.encode_frame(2, 102, &join([&encode_topic_path(), &partition.to_le_bytes(), &[0]]))
    };
    let flushes: Vec<_> = (0..4).map(flush).collect();
    let ((), copied) = interpose::count_copied_bytes(|| {
        for frame in frames.iter().chain(&flushes) {
            client.send_raw(frame);
            assert_eq!(client.receive().status(), 0);
        }
    });
    (batch.len() as u64 * batches as u64, copied)
}

/// Polls all partitions to their end. Returns the bytes received and the bytes copied.
fn measure_polled_and_copied_bytes(client: &mut Client, messages: u32) -> (u64, u64) {
    interpose::count_copied_bytes(|| {
        let mut bytes = 0;
        for partition in 0..4 {
            let mut offset = 0;
            loop {
                let from = PollFrom::Offset(offset);
                let poll = poll_body(partition, from, messages);
                let reply = client.query(100, &poll);
                assert_eq!(reply.status(), 0);
                if reply.body.len() <= 16 {
                    break;
                }
                bytes += reply.body.len() as u64;
                offset += u64::from(messages);
            }
        }
        bytes
    })
}
