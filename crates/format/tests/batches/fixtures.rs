//! Test batches, and helpers that damage them. The field offsets are deliberately hard-coded, so
//! that the tests notice if the library's layout changes.

use corelog_format::checksum::xxh3;
use corelog_format::{BatchBuilder, HeaderValue, Message, admit};
use corelog_io::sim::Rng;

/// The position of frame 1 in the small batch. It follows the batch header and frame 0, which has a
/// 48-byte header, 17 bytes of payload and 28 bytes of user headers.
pub(crate) const SECOND_FRAME_START: usize = 349;

/// Returns a batch of two messages, the first with typed headers. It is small enough for tests that
/// flip every bit.
pub(crate) fn small_batch() -> Vec<u8> {
    let headers = [("k", HeaderValue::Uint16(7)), ("s", HeaderValue::String("text"))];
    let mut builder = BatchBuilder::new();
    let hello = Message::new(b"hello, all of you").id(1).origin_timestamp(1_700_000_000_000_250);
    let world = Message::new(b"world!").id(2).origin_timestamp(1_700_000_000_000_000);
    builder.push(hello.headers(&headers)).expect("it fits");
    builder.push(world).expect("it fits");
    builder.finish().expect("two messages")
}

/// Returns a batch of 1 to `messages_max` random messages, with empty, short or long payloads and
/// up to two user headers.
pub(crate) fn random_batch(random: &mut Rng, messages_max: u64) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for _ in 0..=random.below(messages_max) {
        let length = match random.below(4) {
            0 => 0,
            1 => random.below(64),
            2 => random.below(600),
            _ => random.below(3000),
        };
        let payload = random.bytes(length as usize);
        let number = HeaderValue::Int64(random.next_u64() as i64);
        let headers = [("number", number), ("raw", HeaderValue::Raw(&[9; 20]))];
        let id = u128::from(random.below(3)) * u128::from(random.next_u64());
        let headers = &headers[..random.below(3) as usize];
        let origin = 1_700_000_000_000_000 + random.below(4_000_000_000);
        let message = Message::new(&payload).id(id).origin_timestamp(origin).headers(headers);
        builder.push(message).expect("it fits");
    }
    builder.finish().expect("at least one message")
}

/// Stamps `batch` with a partition, offset and time, as the engine does on append.
pub(crate) fn stamp_batch(mut batch: Vec<u8>, partition: u64, offset: u64, time: u64) -> Vec<u8> {
    let header = admit(&batch).expect("a good batch").stamp(partition, offset, time);
    batch[..256].copy_from_slice(&header);
    batch
}

/// Returns the start position of each frame that fits in the batch, according to the frames' length
/// fields.
pub(crate) fn frame_starts(batch: &[u8]) -> Vec<usize> {
    let mut starts = Vec::new();
    let mut at = 256;
    while let Some(end) = frame_end(batch, at) {
        starts.push(at);
        at = end;
    }
    starts
}

fn frame_end(batch: &[u8], at: usize) -> Option<usize> {
    let header = batch.get(at..at + 48)?;
    let end = at as u64 + 48 + u64::from(u32_at(header, 32)) + u64::from(u32_at(header, 36));
    (end <= batch.len() as u64).then_some(end as usize)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

/// Recomputes the batch checksum and the checksums of all frames that fit, so that a modified batch
/// reaches the later checks.
pub(crate) fn recompute_checksums(batch: &mut [u8]) {
    if batch.len() < 256 {
        return;
    }
    let starts = frame_starts(batch);
    let mut covered = [&batch[..40], &batch[48..52]].concat();
    for start in starts {
        let end = frame_end(batch, start).expect("it fitted before");
        let sum = xxh3(&batch[start + 8..end]);
        put_u64(batch, start, sum);
        covered.extend_from_slice(&sum.to_le_bytes());
    }
    put_u64(batch, 40, xxh3(&covered));
}
