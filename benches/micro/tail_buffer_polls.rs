//! Measures how many zero-copy polls of 64 KiB per second one core serves from the tail buffer.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use corelog::{Ack, Limits, Poll, Records, TopicConfig};
use corelog_bench::micro::{
    self, Cpu, Failed, OneShard, Options, Row, Run, Sample, Table, Unit, partition,
};
use corelog_bench::outstanding::Outstanding;

/// The byte limit of a poll. A batch of 15 messages of 4 KiB is slightly smaller.
const POLL_BYTES: usize = 64 << 10;
const MESSAGES_PER_BATCH: u32 = 15;
/// The number of batches, which are polled round-robin. They total 4 MiB, far less than the engine
/// keeps in memory.
const STORED_BATCH_COUNT: u64 = 64;
/// The number of polls that a thread outside the shard keeps in flight.
const POLLS_IN_FLIGHT: usize = 32;

pub(crate) fn main() -> ExitCode {
    micro::main::<Options>("memory", env!("CARGO_TARGET_TMPDIR"), measure)
}

fn measure(run: &Run<'_>, _: &Options) -> Result<Vec<Table>, Failed> {
    let engine = OneShard::open(&run.fresh_dir(0)?, Limits::default(), &run.interrupt)?;
    engine.topic(0, TopicConfig::default())?;
    let batch = micro::batches(MESSAGES_PER_BATCH, 4 << 10)?.remove(0);
    for _ in 0..STORED_BATCH_COUNT {
        run.interrupt.awaited(engine.client().append(
            partition(0, 0),
            batch.clone(),
            Ack::Written,
        ))??;
    }
    let time = run.pick(Duration::from_millis(500), Duration::from_millis(20));
    let mut table = Table::new("poll of the memory tail, 64 KiB, no copy");
    for _ in run.rounds() {
        let mut add = |label, goal, (per_s, cpu): (f64, Cpu)| {
            table.row(label, |row: Row| row.unit(Unit::PerS).reach(goal)).add(Sample {
                engine: per_s,
                beside: None,
                cpu: Some(cpu),
            });
        };
        add("on the shard", "500,000 /s", measure_poll_rate_on_shard(&engine, time)?);
        add(
            "from another thread, 1 at a time",
            "",
            measure_poll_rate_from_this_thread(run, &engine, time, 1)?,
        );
        let many = measure_poll_rate_from_this_thread(run, &engine, time, POLLS_IN_FLIGHT)?;
        add("from another thread, 32 outstanding", "", many);
    }
    let read = engine.stats(partition(0, 0))?.disk_read_bytes;
    let copied = engine.copied()?;
    if read > 0 || copied > 0 {
        return Err(
            format!("{read} bytes from the disk, {copied} copies for lack of leases").into()
        );
    }
    engine.close()?;
    Ok(vec![table])
}

/// Returns the request for poll number `number`.
fn nth_poll_request(number: u64) -> Poll {
    Poll::offset(number % STORED_BATCH_COUNT * u64::from(MESSAGES_PER_BATCH)).max_bytes(POLL_BYTES)
}

/// Checks that a poll returned exactly one batch's messages.
fn check_message_count(records: &Records) -> Result<(), Failed> {
    match records.messages() {
        MESSAGES_PER_BATCH => Ok(()),
        other => Err(format!("{other} messages instead of {MESSAGES_PER_BATCH}").into()),
    }
}

/// Makes one poll after another on the shard. Yields regularly, as code on a shard must.
fn measure_poll_rate_on_shard(engine: &OneShard, time: Duration) -> Result<(f64, Cpu), Failed> {
    engine.metered(|| {
        engine.on_shard(move |shard| async move {
            let start = Instant::now();
            let mut polls = 0;
            while start.elapsed() < time {
                for _ in 0..64 {
                    let records = shard.poll(partition(0, 0), nth_poll_request(polls)).await?;
                    check_message_count(&records)?;
                    polls += 1;
                }
                shard.yield_now().await;
            }
            Ok(polls as f64 / start.elapsed().as_secs_f64())
        })
    })
}

/// Polls from the calling thread, with `outstanding` polls in flight.
fn measure_poll_rate_from_this_thread(
    run: &Run<'_>,
    engine: &OneShard,
    time: Duration,
    outstanding: usize,
) -> Result<(f64, Cpu), Failed> {
    engine.metered(|| {
        let mut calls = Outstanding::on_this_thread();
        let start = Instant::now();
        let mut begun = 0;
        let mut polls = 0;
        while start.elapsed() < time {
            while calls.in_flight() < outstanding {
                let call = engine.client().poll(partition(0, 0), nth_poll_request(begun));
                begun += 1;
                if let Some(records) = calls.push(call) {
                    drop(records?);
                    polls += 1;
                }
            }
            if let Some(records) = calls.wait_any(&run.interrupt)? {
                let records = records?;
                check_message_count(&records)?;
                polls += 1;
            }
        }
        let per_s = polls as f64 / start.elapsed().as_secs_f64();
        while calls.wait_any(&run.interrupt).map_err(|_| "stopped")?.is_some() {}
        Ok(per_s)
    })
}
