//! Takes a segment file written by Corelog or the reference server, appends its batches to a fresh
//! engine, polls everything back and compares every frame byte for byte.
//!
//! ```text
//! cargo run --release -p corelog --example replay -- FILE.log
//! ```
//!
//! The engine lives in a temporary directory below the working directory, so that it uses the same
//! file system. Exit code: 0 all frames are the same, 1 a difference, 2 usage or I/O.

use std::collections::VecDeque;
use std::error::Error;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use corelog::calls::Call;
use corelog::error::AppendError;
use corelog::format::{Expect, Step, UnverifiedBatch, scan};
use corelog::{Ack, Appended, Bytes, Client, Engine, PartitionId, Poll, TopicConfig};

/// The partition that the segment is replayed into.
const PARTITION: PartitionId = PartitionId::new(0, 0, 0);
/// The maximum number of bytes that one poll requests.
const POLL_BYTES: usize = 4 << 20;

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let (Some(path), None) = (arguments.next(), arguments.next()) else {
        eprintln!("usage: replay FILE.log");
        return ExitCode::from(2);
    };
    match std::fs::read(&path)
        .map_err(Box::from)
        .and_then(|segment| replay_and_list_differences(&segment))
    {
        Ok(differences) if differences.is_empty() => ExitCode::SUCCESS,
        Ok(differences) => {
            differences.iter().for_each(|difference| eprintln!("{difference}"));
            ExitCode::from(1)
        }
        Err(error) => {
            eprintln!("{}: {error}", path.display());
            ExitCode::from(2)
        }
    }
}

/// Appends the segment's batches, polls them back and returns the differences.
fn replay_and_list_differences(segment: &[u8]) -> Result<Vec<String>, Box<dyn Error>> {
    let source = SourceSegment::read(segment)?;
    let dir = tempfile::Builder::new().prefix(".replay-").tempdir_in(".")?;
    let engine = Engine::builder(dir.path()).shards(1).open()?;
    let client = engine.client();
    client.catalog().ensure_topic("replay", "segment", TopicConfig::default()).wait()?;

    let start = Instant::now();
    append(&client, &source.batches)?;
    client.flush(PARTITION, Ack::Durable).wait()?;
    let append_time = start.elapsed();
    let start = Instant::now();
    let stored = poll_all_batches(&client)?;
    let poll_time = start.elapsed();
    engine.close_blocking()?;

    let bytes = source.batches.iter().map(Bytes::len).sum();
    println!("{} batches, {} messages, {bytes} bytes", source.batches.len(), source.messages);
    if source.batches_with_renumbered_offsets > 0 {
        println!(
            "{} batches had other offset deltas than 0, 1, 2, ..: renumbered",
            source.batches_with_renumbered_offsets
        );
    }
    println!("append (until durable): {}", format_throughput(bytes, append_time));
    println!("poll: {}", format_throughput(bytes, poll_time));
    let differences = list_differences(&source, &stored)?;
    if differences.is_empty() {
        println!("every frame came back byte for byte");
    }
    Ok(differences)
}

/// The batches of a segment, as a producer would send them.
struct SourceSegment {
    batches: Vec<Bytes>,
    messages: u64,
    batches_with_renumbered_offsets: usize,
}

impl SourceSegment {
    fn read(segment: &[u8]) -> Result<SourceSegment, Box<dyn Error>> {
        let mut source =
            SourceSegment { batches: Vec::new(), messages: 0, batches_with_renumbered_offsets: 0 };
        let expect = Expect { time_may_go_back: true, ..Expect::default() };
        for step in scan(segment, segment.len() as u64, expect) {
            match step {
                Step::Batch { batch, findings, .. } => {
                    source.messages += u64::from(batch.header().message_count);
                    source.batches_with_renumbered_offsets +=
                        usize::from(findings.deltas_not_index);
                    source.batches.push(batch.to_appendable().into());
                }
                Step::Torn { at, why } | Step::Corrupt { at, why } => {
                    return Err(format!("damaged at byte {at}: {why}").into());
                }
                Step::End { .. } => break,
                Step::NeedBytes { .. } => unreachable!("the whole file is there"),
            }
        }
        if source.batches.is_empty() {
            return Err("there is no batch in it".into());
        }
        Ok(source)
    }
}

/// Appends in order, with as many batches in flight as the engine allows.
fn append(client: &Client, batches: &[Bytes]) -> Result<(), AppendError> {
    let mut producer = client.producer(PARTITION);
    let mut in_flight: VecDeque<Call<Appended, AppendError>> = VecDeque::new();
    for batch in batches {
        in_flight.push_back(producer.send(batch.clone(), Ack::Appended).wait()?);
    }
    in_flight.into_iter().try_for_each(|call| call.wait().map(drop))
}

/// Returns all stored batches.
fn poll_all_batches(client: &Client) -> Result<Vec<Vec<u8>>, Box<dyn Error>> {
    let mut stored = Vec::new();
    let mut next = 0;
    loop {
        let records = client.poll(PARTITION, Poll::offset(next).max_bytes(POLL_BYTES)).wait()?;
        if records.is_empty() {
            return Ok(stored);
        }
        for batch in records.batches() {
            stored.push(batch?.bytes().to_vec());
        }
        next = records.next_offset();
    }
}

/// Describes the differences between the sent and the stored batches. Stops after about ten.
fn list_differences(
    source: &SourceSegment,
    stored: &[Vec<u8>],
) -> Result<Vec<String>, Box<dyn Error>> {
    let mut differences = Vec::new();
    if stored.len() != source.batches.len() {
        differences.push(format!(
            "{} batches went in, {} came out",
            source.batches.len(),
            stored.len()
        ));
    }
    let mut offset = 0;
    for (number, (sent, got)) in source.batches.iter().zip(stored).enumerate() {
        let sent = UnverifiedBatch::new(sent)?.verify()?;
        let got = UnverifiedBatch::new(got)?.verify()?;
        if got.header().base_offset != offset {
            let found = got.header().base_offset;
            differences.push(format!("batch {number} has offset {found}, not {offset}"));
        }
        if sent.header().origin_timestamp != got.header().origin_timestamp {
            differences.push(format!("batch {number} has another origin timestamp"));
        }
        offset += u64::from(sent.header().message_count);
        let frames = sent.frames().zip(got.frames());
        let first = { frames }.position(|(sent, got)| sent.bytes() != got.bytes());
        if let Some(frame) = first {
            differences.push(format!("batch {number}, frame {frame} came back changed"));
        }
        if sent.frames().len() != got.frames().len() {
            differences.push(format!("batch {number} has another number of frames"));
        }
        if differences.len() >= 10 {
            break;
        }
    }
    Ok(differences)
}

fn format_throughput(bytes: usize, time: Duration) -> String {
    let seconds = time.as_secs_f64();
    format!("{:.0} MB/s ({:.1} ms)", bytes as f64 / 1e6 / seconds, seconds * 1e3)
}
