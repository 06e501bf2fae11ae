//! Measures a cold scan through a `Reader`, with no option set, against a `Client` that sends each
//! poll before it reads the messages of the previous one.

use std::hint::black_box;
use std::iter::repeat_n;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use corelog::{Ack, Engine, Poll, Record, Topic};
use corelog_bench::micro::{self, Failed, Options, Ratio, Row, Run, Sample, Table, Unit};
use corelog_format::checksum::xxh3;

/// The messages per batch, and the bytes of each.
const SHAPES: [(usize, usize); 4] = [(1000, 1000), (100, 1000), (10, 200), (1, 50_000)];

pub(crate) fn main() -> ExitCode {
    micro::main::<Options>("scan", env!("CARGO_TARGET_TMPDIR"), measure)
}

fn measure(run: &Run<'_>, _: &Options) -> Result<Vec<Table>, Failed> {
    let mut table = Table::new("cold scans: messages per batch, bytes");
    for &(messages, bytes) in &SHAPES[..run.pick(SHAPES.len(), 1)] {
        let dir = run.fresh_dir(0)?;
        let batches = run.pick(1 << 30, 1 << 20) / (messages * bytes);
        fill(&dir, batches, messages, bytes)?;
        let rate = |scan| messages_per_s(&dir, batches * messages, scan);
        for round in run.rounds() {
            let (client, reader) = run.pair(round, || rate(scan_client), || rate(scan_reader))?;
            let new = |row: Row| row.unit(Unit::PerS).beside("client", Ratio::Times).reach("1 x");
            let sample = Sample { engine: reader, beside: Some(client), cpu: None };
            table.row(&format!("{messages}, {bytes}: messages"), new).add(sample);
        }
    }
    Ok(vec![table])
}

fn fill(dir: &Path, batches: usize, messages: usize, bytes: usize) -> Result<(), Failed> {
    let engine = Engine::open(dir)?;
    let log = engine.topic("bench", "log")?.with_ack(Ack::Appended);
    let payload = vec![7_u8; bytes];
    for _ in 0..batches {
        log.append_all(repeat_n(&payload, messages)).wait()?;
    }
    Ok(engine.close_blocking()?)
}

/// Reads the first `count` messages of a topic.
type Scan = fn(&Engine, &Topic, usize) -> Result<(), Failed>;

fn messages_per_s(dir: &Path, count: usize, scan: Scan) -> Result<f64, Failed> {
    let engine = Engine::open(dir)?;
    let log = engine.topic("bench", "log")?;
    let began = Instant::now();
    scan(&engine, &log, count)?;
    let rate = count as f64 / began.elapsed().as_secs_f64();
    engine.close_blocking()?;
    Ok(rate)
}

fn scan_reader(_: &Engine, log: &Topic, count: usize) -> Result<(), Failed> {
    let mut reader = log.read(..);
    for _ in 0..count {
        read_payload(&reader.next().expect("the log has that many messages")?);
    }
    Ok(())
}

fn scan_client(engine: &Engine, log: &Topic, count: usize) -> Result<(), Failed> {
    let client = engine.client();
    let partition = log.id()?;
    let mut call = Some(client.poll(partition, Poll::first()));
    while let Some(polling) = call {
        let records = polling.wait()?;
        let next = records.next_offset();
        call = (next < count as u64).then(|| client.poll(partition, Poll::offset(next)));
        for record in records {
            read_payload(&record?);
        }
    }
    Ok(())
}

fn read_payload(record: &Record) {
    black_box(xxh3(record.payload()));
}
