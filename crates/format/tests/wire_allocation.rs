//! Checks that decoding allocates nothing, whatever lengths the input declares.

mod counting;

use std::hint::black_box;

use corelog_format::{
    Consumer, HeaderValue, Identifier, Name, OptionalPartition, OptionsBlock, OptionsBuilder,
    Partitioning, PollingStrategy, UserHeaders, UserHeadersBuilder,
};
use counting::measure_allocations;

/// Runs every decoder on `bytes`, and iterates over any headers and options found.
fn run_every_decoder(bytes: &[u8]) {
    let _ = black_box(Name::decode(bytes));
    let _ = black_box(Identifier::decode(bytes));
    let _ = black_box(Consumer::decode(bytes));
    let _ = black_box(OptionalPartition::decode(bytes));
    let _ = black_box(Partitioning::decode(bytes));
    let _ = black_box(PollingStrategy::decode(bytes));
    if let Ok(headers) = UserHeaders::decode_structure(bytes) {
        assert_eq!(headers.iter().all(|header| header.is_ok()), UserHeaders::decode(bytes).is_ok());
        black_box(headers.untyped().count());
    }
    if let Ok(block) = OptionsBlock::decode(bytes) {
        assert_eq!(block.iter().count(), block.len());
    }
}

#[test]
fn decoding_allocates_nothing() {
    let mut options = OptionsBuilder::new();
    for index in 0..1024 {
        options.push(&format!("key {index}"), HeaderValue::Int64(index)).expect("a good entry");
    }
    let mut full = Vec::new();
    options.block().encode(&mut full);
    assert_eq!(OptionsBlock::decode(&full).expect("a good block").len(), 1024);
    let repeated = [&full[..full.len() / 2], &full[..]].concat();

    let inputs: [&[u8]; 8] = [
        &[],
        &full,
        &full[..full.len() - 1],
        &repeated,
        &[2, 1, 0, 0, 0, b'k', 2, 255, 255, 255, 255],
        &[2, 255, 255, 255, 127, b'k'],
        &[2, 255, b'x'],
        &[3, 255, 1],
    ];
    for bytes in inputs {
        let count = measure_allocations(|| run_every_decoder(bytes)).count;
        assert_eq!(count, 0, "{} bytes: {:?}", bytes.len(), &bytes[..bytes.len().min(16)]);
    }
}

#[test]
fn a_cleared_builder_reuses_its_allocation() {
    let mut builder = UserHeadersBuilder::new();
    let mut fill = || {
        builder.clear();
        for key in ["trace", "tenant", "content-type"] {
            builder.push(key, HeaderValue::Uint128(1)).expect("a good header");
        }
    };
    fill();
    assert_eq!(measure_allocations(fill).count, 0);
}
