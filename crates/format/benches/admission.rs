//! Compares the speed of single-pass batch validation (`admit`) with plain reads of the same
//! memory.
//!
//! Run it with `cargo bench -p corelog-format --bench admission`. The hot cases reuse one cached
//! batch. The cold cases cycle through more memory than the last-level cache holds. Results are the
//! medians of interleaved rounds, with quartiles. The plain read folds all bytes as u64, and shows
//! the memory's peak throughput.

mod timing;

use std::cell::Cell;
use std::hint::black_box;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::{
    Batch, BatchBuilder, FormatError, HeaderValue, Message, UnverifiedBatch, admit, admit_with,
};
use timing::{BenchmarkCase, Measurement, measure};

/// The total size of the batches that a cold-cache benchmark cycles through. It must exceed the
/// last-level CPU cache.
const COLD_WORKING_SET_BYTES: usize = 256 * 1024 * 1024;

struct BatchShape {
    name: &'static str,
    message_count: u32,
    payload_bytes: usize,
    has_user_headers: bool,
}

const SHAPES: [BatchShape; 5] = [
    BatchShape {
        name: "1000 x 1 KB frames",
        message_count: 1000,
        payload_bytes: 1024 - 48,
        has_user_headers: false,
    },
    BatchShape {
        name: "1000 x 100 B frames",
        message_count: 1000,
        payload_bytes: 52,
        has_user_headers: false,
    },
    BatchShape {
        name: "1000 x 100 B payloads",
        message_count: 1000,
        payload_bytes: 100,
        has_user_headers: false,
    },
    BatchShape {
        name: "1000 x 1 KB + 2 headers",
        message_count: 1000,
        payload_bytes: 1000,
        has_user_headers: true,
    },
    BatchShape {
        name: "1 x 1 KB frame",
        message_count: 1,
        payload_bytes: 1024 - 48,
        has_user_headers: false,
    },
];

fn main() {
    for shape in &SHAPES {
        let batch = build_batch(shape);
        print_measurements(
            shape,
            "hot",
            &measure(benchmark_cases(&[&batch]), Duration::from_micros(500)),
        );
        let copies = (COLD_WORKING_SET_BYTES / batch.len()).clamp(1, 50_000);
        let cold: Vec<Vec<u8>> = vec![batch; copies];
        let cold: Vec<&Vec<u8>> = cold.iter().collect();
        print_measurements(
            shape,
            "cold",
            &measure(benchmark_cases(&cold), Duration::from_millis(1)),
        );
    }
}

fn build_batch(shape: &BatchShape) -> Vec<u8> {
    let payload: Vec<u8> = (0..shape.payload_bytes).map(|i| (i * 7) as u8).collect();
    let headers = [("trace", HeaderValue::Uint64(7)), ("source", HeaderValue::String("sensor-17"))];
    let headers = if shape.has_user_headers { &headers[..] } else { &[] };
    let mut builder = BatchBuilder::new();
    for i in 0..shape.message_count {
        let message = Message::new(&payload).id(u128::from(i)).origin_timestamp(u64::from(i));
        builder.push(message.headers(headers)).expect("the shapes fit into a batch");
    }
    builder.finish().expect("the shapes are not empty")
}

/// An operation to measure, which is called with one batch.
type BatchOperation = Box<dyn FnMut(&[u8])>;

/// Returns the benchmark cases for one shape. Each case cycles through `batches`.
fn benchmark_cases<'a>(batches: &[&'a Vec<u8>]) -> Vec<BenchmarkCase<'a>> {
    let mut scratch = Vec::new();
    let mut admit_reusing_scratch = move |bytes: &[u8]| {
        let admitted = admit_with(bytes, std::mem::take(&mut scratch)).expect("a good batch");
        scratch = admitted.into_scratch();
    };
    let operations: Vec<(&str, BatchOperation)> = vec![
        ("plain read", Box::new(|bytes| _ = black_box(read_all_bytes(bytes)))),
        ("admit", Box::new(|bytes| _ = black_box(admit(bytes).expect("a good batch")))),
        ("admit_with", Box::new(move |bytes| admit_reusing_scratch(bytes))),
        ("verify", Box::new(|bytes| verify_batch(bytes, UnverifiedBatch::verify))),
        ("verify_stored", Box::new(|bytes| verify_batch(bytes, UnverifiedBatch::verify_stored))),
        ("verify_layout", Box::new(|bytes| verify_batch(bytes, UnverifiedBatch::verify_layout))),
    ];
    // All cases share one cursor. Each call gets the least recently used batch, so no case benefits
    // from data that the previous case loaded into the cache.
    let cursor = Rc::new(Cell::new(0));
    let bytes = batches[0].len();
    operations
        .into_iter()
        .map(|(name, mut work)| {
            let batches = batches.to_vec();
            let cursor = Rc::clone(&cursor);
            let run = move || {
                let index = cursor.get();
                work(black_box(batches[index].as_slice()));
                cursor.set((index + 1) % batches.len());
            };
            BenchmarkCase { name: name.to_string(), bytes_per_call: bytes, run: Box::new(run) }
        })
        .collect()
}

fn verify_batch<'a>(
    bytes: &'a [u8],
    verify: impl Fn(UnverifiedBatch<'a>) -> Result<Batch<'a>, FormatError>,
) {
    black_box(UnverifiedBatch::new(bytes).and_then(verify).expect("a good batch"));
}

/// Reads every byte, in a loop that the compiler can vectorise.
fn read_all_bytes(bytes: &[u8]) -> u64 {
    let (words, _) = bytes.as_chunks::<8>();
    words.iter().fold(0, |all, word| all ^ u64::from_le_bytes(*word))
}

fn print_measurements(shape: &BatchShape, cache_state: &str, measurements: &[Measurement]) {
    println!("{}, {cache_state}, batch of {} bytes", shape.name, measurements[0].bytes_per_call);
    for case in measurements {
        let m_frames_per_s = f64::from(shape.message_count) * 1000.0 / case.median_ns;
        println!("  {:<14} {} {m_frames_per_s:>8.2} M frames/s", case.name, case.summary());
    }
}
