//! Replays recorded traffic between Apache Iggy's server and real clients, request by request. Each
//! reply must have the recorded command, status, operation and body, except for server-specific
//! fields (see `reply_fields`).

use std::collections::HashMap;

use corelog::machine::Runtime;

use crate::client::{Client, HEADER_LEN, Reply, encode_string_id, join};
use crate::recorded_traffic::{RequestReplyPair, load_exchanges, recorded_batches};
use crate::reply_fields::parse_reply_fields;
use crate::test_broker::TestBroker;

/// The recording omits some sends, so the test has to send those batches itself. This is the
/// connection id and the sequence number of the first recorded poll that reads them.
const CONNECTION_AND_SEQ_AFTER_RECORDING_GAP: (u64, u64) = (0, 45);

#[test]
fn every_recorded_request_gets_the_recorded_reply() {
    replay_recorded_traffic(Runtime::Glommio);
}

#[test]
fn recorded_requests_get_the_recorded_replies_on_the_ring_runtime() {
    replay_recorded_traffic(Runtime::Ring);
}

#[test]
fn recorded_requests_get_the_recorded_replies_without_io_uring() {
    let errno = rustix::io::Errno::NOSYS.raw_os_error();
    corelog_testkit::without_io_uring(errno, || replay_recorded_traffic(Runtime::Epoll));
}

fn replay_recorded_traffic(runtime: Runtime) {
    let broker = TestBroker::start_with(move |config| config.runtime = Some(runtime));
    let mut clients: HashMap<u64, Client> = HashMap::new();
    let mut compared = 0;
    for exchange in load_exchanges() {
        let client = clients.entry(exchange.connection_id).or_insert_with(|| broker.connect());
        if (exchange.connection_id, exchange.seq) == CONNECTION_AND_SEQ_AFTER_RECORDING_GAP {
            send_unrecorded_batches(broker.log_in());
        }
        client.send_raw(&exchange.request);
        let reply = client.receive();
        assert_reply_matches_recording(&exchange, &reply);
        compared += 1;
    }
    assert_eq!(compared, 86);
}

/// Sends the batches of partition 0 that the recording omits.
fn send_unrecorded_batches(mut client: Client) {
    for batch in recorded_batches().iter().skip(1) {
        let count = &batch[48..52];
        let topic = join([&encode_string_id("golden"), &encode_string_id("mixed")]);
        let metadata = join([&topic, &[2, 4, 0, 0, 0, 0], count]);
        let body = join([&(metadata.len() as u32).to_le_bytes(), &metadata, batch]);
        let reply = client.execute(160, &body);
        assert_eq!(reply.status(), 0, "{reply:?}");
    }
}

fn assert_reply_matches_recording(exchange: &RequestReplyPair, reply: &Reply) {
    let RequestReplyPair { connection_id: connection, seq, operation, query_code: code, .. } =
        exchange;
    let context = format!("connection {connection}, request {seq} ({operation}/{code})");
    let expected = Reply {
        header: exchange.reply[..HEADER_LEN].to_vec(),
        body: exchange.reply[HEADER_LEN..].to_vec(),
    };
    let of = |reply: &Reply| (reply.frame_kind(), reply.status(), reply.operation());
    assert_eq!(of(reply), of(&expected), "{context}");
    let fields = |reply: &Reply| parse_reply_fields(*operation, *code, &reply.body);
    for (ours, theirs) in fields(reply).iter().zip(&fields(&expected)) {
        assert_eq!(ours, theirs, "{context}");
    }
    assert_eq!(fields(reply).len(), fields(&expected).len(), "{context}");
}
