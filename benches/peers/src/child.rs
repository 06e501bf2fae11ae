//! The child process, which measures one log once: it opens the log, runs all producers, syncs,
//! closes, and reads the data back.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde_json::json;

use crate::BoxError;
use crate::args::ChildArgs;
use crate::logs::{self, Log};
use crate::producer::{self, Timings, histogram};
use crate::resource_usage::{UsageSnapshot, allocated_bytes, peak_resident_bytes};
use crate::workload::{ReadBackChecker, Workload};

/// Runs the measurement and prints its results as JSON.
pub(crate) fn measure_log_once(args: &ChildArgs) -> Result<(), BoxError> {
    // Do not outlive the parent process.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let workload = args.class.workload(args.size);
    std::fs::create_dir_all(&args.dir)?;
    let before_open = args
        .log
        .zero_fills_on_open(args.class)
        .then(|| (UsageSnapshot::now(&args.dir), Instant::now()));
    let log = logs::open(args.log, args.class, workload, &args.dir)?;
    let before =
        before_open.map_or_else(|| UsageSnapshot::now(&args.dir), |(counters, _)| counters);
    let producers = run_producers(log.as_ref(), workload)?;
    let used = before.usage_until(UsageSnapshot::now(&args.dir));
    let begun = producers.iter().map(|one| one.started_at).min().expect("at least one producer");
    let ended = producers.iter().map(|one| one.ended_at).max().expect("at least one producer");
    let elapsed = ended - before_open.map_or(begun, |(_, at)| at);
    let synced = Instant::now();
    let has_sync = log.sync_if_supported()?;
    let until_durable = has_sync.then(|| elapsed + synced.elapsed());
    let device = before.usage_until(UsageSnapshot::now(&args.dir)).device_bytes_written;
    let peak = peak_resident_bytes();
    let journal_laps = match workload.journal_bytes {
        Some(_) => log.journal_wraparounds()?,
        None => None,
    };
    log.close()?;
    let on_disk = allocated_bytes(&args.dir);
    let compared = match args.append_only {
        true => None,
        false => logs::read_and_verify(
            args.log,
            args.class,
            workload,
            &args.dir,
            ReadBackChecker::new(workload),
        )?,
    };
    let mut nanos = histogram();
    for producer in &producers {
        nanos.add(&producer.latency_nanos)?;
    }
    let us = |percent| nanos.value_at_quantile(percent) as f64 / 1e3;
    let payload = workload.payload_bytes() as f64;
    let rate =
        |time: Duration| workload.payload_bytes_after_warm_up() as f64 / 1e6 / time.as_secs_f64();
    println!(
        "{}",
        json!({
            "log": args.log.name(),
            "class": args.class.to_string(),
            "payload_bytes": workload.payload_bytes(),
            "batches": workload.batches_per_producer * u64::from(workload.producers),
            "compared_bytes": compared,
            "mb_per_s": rate(elapsed),
            "mb_per_s_until_durable": until_durable.map(rate),
            "p50_us": us(0.5),
            "p99_us": us(0.99),
            "disk_bytes_a_payload_byte": on_disk as f64 / payload,
            "device_bytes_a_payload_byte": device.map(|bytes| bytes as f64 / payload),
            "cpu_s_per_gb": used.cpu_s / (payload / 1e9),
            "peak_memory_bytes": peak,
            "journal_laps": journal_laps,
        })
    );
    Ok(())
}

/// Runs all producers at once, each on its own thread.
fn run_producers(log: &dyn Log, workload: Workload) -> Result<Vec<Timings>, BoxError> {
    if let Some(timings) = log.run_producer_on_log_thread(workload)? {
        return Ok(vec![timings]);
    }
    let warm = Barrier::new(workload.producers as usize);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..workload.producers)
            .map(|producer| {
                let warm = &warm;
                scope.spawn(move || run_producer(log, workload, producer, warm))
            })
            .collect();
        threads.into_iter().map(|one| one.join().expect("a producer panicked")).collect()
    })
}

fn run_producer(
    log: &dyn Log,
    workload: Workload,
    producer: u32,
    warm: &Barrier,
) -> Result<Timings, BoxError> {
    let warmed_up = || {
        warm.wait();
        log.wait_for_in_flight()
    };
    let append =
        async |sequence_id, first, records: &[&[u8]]| log.append(sequence_id, first, records);
    let timings = block_on(producer::run_timed_appends(workload, producer, warmed_up, append))?;
    log.wait_for_in_flight()?;
    Ok(Timings { ended_at: Instant::now(), ..timings })
}
