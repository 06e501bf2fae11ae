//! Compares the speed of `checksum::xxh3` with the two XXH3-64 crates that it chooses from, by
//! input length. `SHORT_INPUT_BYTES_MAX` in `src/checksum.rs` is the length above which twox-hash
//! is faster.
//!
//! Run it with `cargo bench -p corelog-format --bench checksum`. The input is hot in the cache.
//! Each hash determines where the next input begins, so the benchmark measures latency. This
//! resembles frame verification, where a hash can overlap only with that of the next frame.

mod timing;

use std::cell::Cell;
use std::hint::black_box;
use std::time::Duration;

use timing::{BenchmarkCase, measure};

const INPUT_LENGTHS: [usize; 19] = [
    40, 48, 64, 100, 128, 144, 160, 192, 240, 241, 256, 384, 512, 1024, 2048, 4096, 16_384, 65_528,
    65_536,
];

type HashFn = fn(&[u8]) -> u64;

const IMPLEMENTATIONS: [(&str, HashFn); 3] = [
    ("checksum::xxh3", corelog_format::checksum::xxh3),
    ("xxhash-rust", xxhash_rust::xxh3::xxh3_64),
    ("twox-hash", twox_hash::XxHash3_64::oneshot),
];

fn main() {
    let input: Vec<u8> = (0..65_536 + 64).map(|i: u32| (i.wrapping_mul(31) >> 3) as u8).collect();
    for length in INPUT_LENGTHS {
        let cases = IMPLEMENTATIONS
            .iter()
            .map(|&(name, hash)| hash_benchmark_case(name, hash, &input, length));
        println!("{length} bytes");
        for measurement in measure(cases.collect(), Duration::from_micros(500)) {
            println!("  {:<14} {}", measurement.name, measurement.summary());
        }
    }
}

fn hash_benchmark_case<'a>(
    name: &str,
    hash: HashFn,
    input: &'a [u8],
    length: usize,
) -> BenchmarkCase<'a> {
    let last = Cell::new(0);
    let run = move || {
        let from = (last.get() & 7) as usize;
        last.set(hash(black_box(&input[from..from + length])));
    };
    BenchmarkCase { name: name.to_string(), bytes_per_call: length, run: Box::new(run) }
}
