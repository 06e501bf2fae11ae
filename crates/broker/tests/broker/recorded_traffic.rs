//! Recorded traffic between Apache Iggy's server and real clients.

use std::path::{Path, PathBuf};

/// One request and its reply.
pub(crate) struct RequestReplyPair {
    pub(crate) connection_id: u64,
    pub(crate) seq: u64,
    pub(crate) operation: u8,
    pub(crate) query_code: u32,
    pub(crate) request: Vec<u8>,
    pub(crate) reply: Vec<u8>,
}

fn crate_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// All exchanges, in order.
pub(crate) fn load_exchanges() -> Vec<RequestReplyPair> {
    let text = std::fs::read_to_string(crate_path("tests/vectors/exchanges.jsonl")).unwrap();
    text.lines().map(parse_exchange).collect()
}

fn parse_exchange(line: &str) -> RequestReplyPair {
    let value: serde_json::Value = serde_json::from_str(line).unwrap();
    let number = |key: &str| value[key].as_u64().unwrap_or(0);
    let bytes = |key: &str| unhex(value[key].as_str().unwrap());
    RequestReplyPair {
        connection_id: number("connection"),
        seq: number("seq"),
        operation: number("operation") as u8,
        query_code: number("code") as u32,
        request: bytes("request"),
        reply: bytes("reply"),
    }
}

fn unhex(text: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(digits).collect()
}

/// The batches of partition 0, as they were stored.
pub(crate) fn recorded_batches() -> Vec<Vec<u8>> {
    let log = "../format/tests/vectors/iggy-0.11/partition-0/00000000000000000000.log";
    let log = std::fs::read(crate_path(log)).unwrap();
    let mut rest = &log[..];
    let mut batches = Vec::new();
    while !rest.is_empty() {
        let len = u64::from_le_bytes(rest[32..40].try_into().unwrap()) as usize;
        let (batch, remaining) = rest.split_at(len);
        batches.push(batch.to_vec());
        rest = remaining;
    }
    batches
}
