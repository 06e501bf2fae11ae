//! Measures long polls: the CPU that 1,000 of them use while no message arrives, and the cost of
//! waking them.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::calls::Call;
use corelog::error::PollError;
use corelog::{Ack, Client, Poll, Records, TopicConfig};
use corelog_bench::micro::{
    self, Failed, Options, Ratio, Row, Run, Sample, Table, Unit, partition, process,
};

/// The number of waiting polls.
const WAITING_POLLS: u32 = 1000;
/// The polls' timeout, which is longer than the benchmark takes.
const POLL_TIMEOUT: Duration = Duration::from_secs(3600);

pub(crate) fn main() -> ExitCode {
    micro::main::<Options>("waits", env!("CARGO_TARGET_TMPDIR"), measure)
}

fn measure(run: &Run<'_>, _: &Options) -> Result<Vec<Table>, Failed> {
    let polls = run.pick(WAITING_POLLS, 20);
    let window = run.pick(Duration::from_secs(2), Duration::from_millis(20));
    let batch = micro::batches(1, 1000)?.remove(0);
    let mut table = Table::new(format!("{polls} polls that wait"));
    let engine = micro::engine(&run.fresh_dir(0)?).open()?;
    let client = engine.client();
    let catalog = client.catalog();
    catalog.create_stream("bench").wait()?;
    catalog
        .create_topic(0, "each", TopicConfig { partitions: polls, ..TopicConfig::default() })
        .wait()?;
    catalog.create_topic(0, "one", TopicConfig::default()).wait()?;
    let mut end = [0, 0];
    for _ in run.rounds() {
        for (topic, partitions, label) in
            [(0, polls, "one a partition"), (1, 1, "all on one partition")]
        {
            let without = idle_cpu_percent(window);
            let calls =
                start_waiting_polls(&client, topic, partitions, polls, end[topic as usize])?;
            let with = idle_cpu_percent(window);
            let new = |row: Row| row.unit(Unit::Number).beside("% with none", Ratio::None);
            let name = format!("{label}: CPU while nothing comes, % of one core");
            let sample = Sample { engine: with, beside: Some(without), cpu: None };
            table.row(&name, new).add(sample);
            let (took, cpu) =
                measure_wakeup_elapsed_ms_and_cpu_us(&client, topic, partitions, calls, &batch)?;
            end[topic as usize] += 1;
            let sample = |engine| Sample { engine, beside: None, cpu: None };
            let name = format!("{label}: from the first append to the last answer");
            table.row(&name, |row: Row| row.unit(Unit::Ms)).add(sample(took));
            let name = format!("{label}: process CPU for it, a poll");
            table.row(&name, |row: Row| row.unit(Unit::Us)).add(sample(cpu / f64::from(polls)));
        }
    }
    engine.close_blocking()?;
    Ok(vec![table])
}

/// Returns the CPU usage of the idle process over `window`, in percent of one core.
fn idle_cpu_percent(window: Duration) -> f64 {
    thread::sleep(window / 10);
    let before = process::cpu_time();
    thread::sleep(window);
    (process::cpu_time() - before).as_secs_f64() / window.as_secs_f64() * 100.0
}

type WaitingPolls = Vec<Call<Records, PollError>>;

/// Starts `polls` polls that wait at offset `end_offset`, spread round-robin over the partitions.
fn start_waiting_polls(
    client: &Client,
    topic: u32,
    partitions: u32,
    polls: u32,
    end_offset: u64,
) -> Result<WaitingPolls, Failed> {
    let start_poll = |number| {
        let poll = Poll::offset(end_offset).max_wait(POLL_TIMEOUT);
        client.poll(partition(topic, number % partitions), poll)
    };
    let calls: WaitingPolls = (0..polls).map(start_poll).collect();
    match calls.iter().find_map(Call::refusal) {
        Some(error) => Err(format!("a poll was refused: {error}").into()),
        None => Ok(calls),
    }
}

/// Appends one batch to each partition and waits for all polls. Returns the elapsed milliseconds
/// and the microseconds of CPU time.
fn measure_wakeup_elapsed_ms_and_cpu_us(
    client: &Client,
    topic: u32,
    partitions: u32,
    calls: WaitingPolls,
    batch: &Bytes,
) -> Result<(f64, f64), Failed> {
    let start = Instant::now();
    let cpu = process::cpu_time();
    let append = |number| client.append(partition(topic, number), batch.clone(), Ack::Appended);
    let appends: Vec<_> = (0..partitions).map(append).collect();
    for call in calls {
        let records = call.wait()?;
        if records.messages() != 1 {
            return Err(format!("{} messages instead of one", records.messages()).into());
        }
    }
    let took = start.elapsed();
    let cpu = process::cpu_time() - cpu;
    for append in appends {
        append.wait()?;
    }
    Ok((took.as_secs_f64() * 1e3, cpu.as_secs_f64() * 1e6))
}
