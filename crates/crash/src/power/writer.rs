//! The process whose power is cut. It appends to an engine on the recorded device, and prints its
//! submissions and acknowledgements to standard output.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use corelog::calls::Call;
use corelog::error::AppendError;
use corelog::{Ack, Appended, Client, EngineBuilder, PartitionId, Poll};
use corelog_io::sim::Rng;

use super::plan::WorkloadPlan;
use crate::batch_generator::BatchKey;
use crate::changes::{SimulatedOperator, read_snapshot};
use crate::checker::small_engine_builder;
use crate::ledger::Event;
use crate::setup::JournalStats;
use crate::topics::create_topic;

/// Performs the runs of `plan` in the data directory `dir`, which must not exist yet.
///
/// # Errors
/// The engine returned an error, although the device is healthy.
pub fn run_workload(plan: &WorkloadPlan, dir: &Path) -> Result<(), String> {
    for (run_number, duration) in plan.run_durations.iter().enumerate() {
        Event::EngineOpening.print();
        let builder = plan.setup(run_number).apply(small_engine_builder(dir, plan.shards));
        let builder =
            plan.sync_method(run_number).into_iter().fold(builder, EngineBuilder::sync_method);
        let engine = builder.open().map_err(|error| error.to_string())?;
        let client = engine.client();
        if run_number == 0 {
            for (config, topic) in plan.topics.iter().zip(0..) {
                let created = create_topic(&client, 0, topic, config.clone());
                created.map_err(|error| error.to_string())?;
            }
        }
        if plan.makes_admin_changes {
            Event::SnapshotReadAfterStartup(read_snapshot(&client, plan.generator)?).print();
        }
        Event::EngineOpened.print();
        let killed = run_number + 1 == plan.run_durations.len() && !plan.ends_cleanly;
        // A run that is to be killed must not end by itself, so give it an hour. The harness kills
        // it long before.
        let end = Instant::now() + if killed { Duration::from_secs(3600) } else { *duration };
        run_producers_until(plan, &client, run_number as u32, end)?;
        drop(client);
        Event::EngineClosing.print();
        engine.close_blocking().map_err(|error| error.to_string())?;
        Event::EngineClosed.print();
    }
    Ok(())
}

/// Appends from all producers until `end`.
fn run_producers_until(
    plan: &WorkloadPlan,
    client: &Client,
    run_number: u32,
    end: Instant,
) -> Result<(), String> {
    let should_stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (partition, enforce_fsync) in plan.partitions_with_fsync_flag() {
            for number in 0..plan.producers {
                let producer = Producer {
                    plan,
                    client,
                    partition,
                    enforce_fsync,
                    id: number,
                    in_flight: VecDeque::new(),
                };
                threads.push(scope.spawn(move || producer.run(run_number, end)));
            }
        }
        if plan.uses_journal {
            scope.spawn(|| {
                JournalStats::report_periodically(client, || should_stop.load(Ordering::Relaxed))
            });
        }
        if plan.makes_admin_changes {
            let operator = SimulatedOperator::new(client, plan.generator, run_number);
            threads.push(scope.spawn(move || operator.run(|| Instant::now() >= end)));
        }
        let ended =
            threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a panic")?);
        should_stop.store(true, Ordering::Relaxed);
        ended
    })
}

struct Producer<'a> {
    plan: &'a WorkloadPlan,
    client: &'a Client,
    partition: PartitionId,
    enforce_fsync: bool,
    id: u32,
    in_flight: VecDeque<(BatchKey, Ack, Call<Appended, AppendError>)>,
}

impl Producer<'_> {
    fn run(mut self, run_number: u32, end: Instant) -> Result<(), String> {
        let partition = self.partition;
        let words =
            [self.plan.generator.seed(), 2, u64::from(run_number), u64::from(partition.topic)];
        let mut random = Rng::from_words(&words);
        random = Rng::from_words(&[
            random.next_u64(),
            u64::from(partition.partition),
            u64::from(self.id),
        ]);
        for nth in 0.. {
            if Instant::now() >= end {
                break;
            }
            let key = BatchKey::new(self.id, run_number, nth);
            let level = self.plan.random_level(&mut random);
            let batch = self.plan.generator.batch(partition, key);
            Event::AppendSubmitted { partition, key, level }.print();
            self.in_flight.push_back((key, level, self.client.append(partition, batch, level)));
            while self.in_flight.len() >= self.plan.max_in_flight {
                self.await_oldest_response()?;
            }
            thread::sleep(self.plan.pause_between_appends());
            if random.once_in(50) {
                self.record_watermarks(&mut random)?;
            }
        }
        while !self.in_flight.is_empty() {
            self.await_oldest_response()?;
        }
        Ok(())
    }

    /// Waits for the response to the oldest append in flight, and records it in the ledger.
    fn await_oldest_response(&mut self) -> Result<(), String> {
        let Some((key, level, call)) = self.in_flight.pop_front() else { return Ok(()) };
        let partition = self.partition;
        match call.wait() {
            Ok(appended) => Event::AppendAcked { partition, key, level, appended }.print(),
            Err(AppendError::Busy) => Event::Refused { partition, key }.print(),
            Err(error) => return Err(format!("{partition}: {error}")),
        }
        Ok(())
    }

    /// Flushes the partition and records its watermarks. In an `enforce_fsync` topic it sometimes
    /// polls the log's end instead, which proves durability too.
    fn record_watermarks(&mut self, random: &mut Rng) -> Result<(), String> {
        let describe = |error: &dyn std::error::Error| format!("{}: {error}", self.partition);
        let partition = self.partition;
        let client = self.client;
        if self.enforce_fsync && random.once_in(2) {
            let marks = client.watermarks(partition).wait().map_err(|error| describe(&error))?;
            let Some(last) = marks.durable().checked_sub(1) else { return Ok(()) };
            let records = client.poll(partition, Poll::offset(last)).wait();
            let end = records.map_err(|error| describe(&error))?.next_offset();
            Event::PollServed { partition, end_offset: end }.print();
        } else {
            let level = random.pick(&[Ack::Written, Ack::Durable]);
            client.flush(partition, level).wait().map_err(|error| describe(&error))?;
            let marks = client.watermarks(partition).wait().map_err(|error| describe(&error))?;
            for (level, end) in [(Ack::Written, marks.written()), (Ack::Durable, marks.durable())] {
                Event::AckLevelReached { partition, end_offset: end, level }.print();
            }
        }
        Ok(())
    }
}
