//! One run of a seed: a sequence of processes on one disk, each of which crashes or finishes its
//! work.

use std::cell::Cell;
use std::fmt;
use std::panic::resume_unwind;
use std::path::Path;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use corelog_format::names::Entry;
use corelog_io::sim::{Event, Fault, Rng};
use corelog_io::{Clock, IoOp, Platform, Spawn};
use corelog_storage::Ack;

use crate::actors::{
    ActorSet, clear_faults, inject_recovery_faults, next_batch, read_and_check_whole_log,
    record_append, record_append_outcome, reopen, trim_exactly,
};
use crate::batches::ProducerBatch;
use crate::coverage_probes::{CoverageCounts, Probe};
use crate::engine::{Engine, check_failure_has_injected_cause};
use crate::file_damage;
use crate::handle::AppendOutcome;
use crate::idle_checks;
use crate::injected_faults::InjectedFaults;
use crate::journal_damage;
use crate::journals;
use crate::oracle::Crash;
use crate::params::Params;
use crate::purge;
use crate::replica;
use crate::simulation::{RunSettings, catch_violation};
use crate::unreported_recovery;
use crate::world::World;

/// The virtual time within which every outstanding request must complete after all faults have
/// ended.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of failed disk operations in a failure report.
const REPORTED_DISK_FAILURES_MAX: usize = 8;

/// The limit on consecutive failed attempts to open a partition. Faults are lifted after the first
/// few.
const OPEN_ATTEMPTS_MAX: usize = 100;

/// What a seed exercises.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scenario {
    /// Ordinary partitions: appends, polls, retention and stored offsets.
    #[default]
    Storage,
    /// One replica: stamped appends, truncations, resets, the visible end and snapshots.
    Replica,
    /// Like `Storage`, with journals that wrap around, fill up, fail, get damaged and are
    /// reconfigured between processes.
    Journal,
    /// A partition with a faulty object store, and restores from it.
    Tier,
    /// An ordinary partition that is truncated and restarted, mostly with a journal.
    Truncation,
}

impl Scenario {
    /// Runs one seed, after `prepare` has run on the simulation's thread.
    ///
    /// # Errors
    /// The first violated guarantee, or the first panic of storage, shard or the simulated disk, with
    /// the last `events` events before it.
    pub fn run_with_thread_setup(
        self,
        prepare: impl FnOnce() + Send + 'static,
        seed: u64,
        events: usize,
    ) -> Result<Report, Box<Failure>> {
        // Each seed needs its own thread to be reproducible. A crashed shard stays registered as
        // its thread's current shard (`transport/current.rs`), which would affect wake-ups in the
        // next run.
        let simulation = move || {
            prepare();
            let settings = RunSettings { scenario: self, seed, events };
            match self {
                Scenario::Storage | Scenario::Journal => run_on_this_thread(settings),
                Scenario::Replica => replica::run(settings),
                Scenario::Tier => crate::tier::run(settings),
                Scenario::Truncation => crate::truncation::run(settings),
            }
        };
        thread::spawn(simulation).join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// The result of a successful run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// A hash of all events. The same seed gives the same hash.
    pub history_hash: u64,
    /// The number of events.
    pub event_count: u64,
    /// Rare states that were reached.
    pub probes: CoverageCounts,
}

/// A violated guarantee, with the information needed to reproduce it.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The scenario of the run.
    pub scenario: Scenario,
    /// The seed of the run.
    pub seed: u64,
    /// A description of the violation.
    pub violation: String,
    /// The last events before the failure.
    pub history: String,
    /// The run's parameters.
    pub params: String,
    /// A hash of all events up to the failure.
    pub history_hash: u64,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure { seed, violation, history, params, .. } = self;
        writeln!(f, "{params}\n\nlast events:\n{history}")?;
        writeln!(f, "seed {seed}: {violation}")?;
        let flag = match self.scenario {
            Scenario::Storage => "",
            Scenario::Replica => " --replica",
            Scenario::Journal => " --journal",
            Scenario::Tier => " --tier",
            Scenario::Truncation => " --truncate",
        };
        write!(f, "replay: cargo run --release -p corelog-sim --{flag} --seed {seed}")
    }
}

impl std::error::Error for Failure {}

fn run_on_this_thread(settings: RunSettings) -> Result<Report, Box<Failure>> {
    let mut rng = Rng::new(settings.seed);
    let params = match settings.scenario {
        Scenario::Journal => Params::random_journaled(&mut rng.fork()),
        _ => Params::random(&mut rng.fork()),
    };
    let world = World::new(settings, rng.next_u64(), params);
    let result = catch_violation(|| {
        run_processes(&world, &mut rng);
        Ok(())
    });
    let trace = world.take_disk_trace();
    let result = world.take_failure().map_or(result, Err);
    // The most recent failed disk operations often explain a failure, and the actors do not log them.
    let failed = Vec::from_iter(trace.iter().filter(|event| event.errno.is_some()));
    world.outcome(result, || format!("{:#?}", world.params)).map_err(|mut failure| {
        for event in &failed[failed.len().saturating_sub(REPORTED_DISK_FAILURES_MAX)..] {
            failure.history += &format!("disk: {event:?}\n");
        }
        failure
    })
}

fn run_processes(world: &Rc<World>, rng: &mut Rng) {
    for number in 0..world.params.processes {
        world.log_event(&format!("life {number} begins"));
        *world.injected_faults.borrow_mut() = InjectedFaults::from_params(&world.params);
        run_process_and_crash(world, &mut rng.fork());
        if world.has_failed() {
            return;
        }
    }
    world.log_event("the last life begins");
    *world.injected_faults.borrow_mut() = InjectedFaults::from_params(&world.params);
    let mut last = rng.fork();
    let ended = world.sim.run_until_halt(u64::MAX / 2, async {
        world.run_until_failure(run_final_fault_free_process(world, &mut last)).await
    });
    assert!(ended.is_some(), "the last process never crashes");
}

/// The point at which a process ends.
enum CrashPoint {
    AfterWorkload,
    /// After the given number of task polls.
    AfterTaskPolls(u64),
    /// When the n-th operation of a given kind on a matching file begins.
    AtDiskOperation(Fault),
}

impl CrashPoint {
    /// Chooses the end of a process with journals. Such a process takes more steps to start, and
    /// can also crash in a journal operation.
    fn random_journaled(rng: &mut Rng) -> Self {
        let ops = [
            (IoOp::Write, ".journal", 100),
            (IoOp::Write, ".journal", 200),
            (IoOp::Sync, ".journal", 60),
            (IoOp::Remove, ".journal", 3),
            (IoOp::Sync, ".log", 20),
        ];
        let (op, file, max_nth) = rng.pick(&ops);
        match rng.below(8) {
            0..3 => CrashPoint::random(rng),
            3 | 4 => CrashPoint::AfterTaskPolls(rng.between(200, 8_000)),
            _ => CrashPoint::AtDiskOperation(
                Fault::halt().of(op).on(file).from_nth(rng.between(1, max_nth)),
            ),
        }
    }

    fn random(rng: &mut Rng) -> Self {
        match rng.below(8) {
            0 | 1 => CrashPoint::AfterWorkload,
            2..5 => CrashPoint::AfterTaskPolls(rng.between(1, 200)),
            5 => CrashPoint::AfterTaskPolls(rng.between(1, 20_000)),
            _ => {
                let ops = [
                    (IoOp::Write, ".log", 100),
                    (IoOp::Write, "manifest", 3),
                    (IoOp::Sync, ".log", 20),
                    (IoOp::SyncDir, "/", 8),
                    (IoOp::SetLen, ".log", 3),
                    (IoOp::Allocate, ".log", 6),
                    (IoOp::Open, ".log", 8),
                    (IoOp::Open, ".index", 4),
                    (IoOp::Remove, ".log", 3),
                    (IoOp::Write, "consumer_offsets", 6),
                    (IoOp::Rename, "consumer_offsets", 1),
                    (IoOp::Rename, "trash", 1),
                ];
                let (op, file, max_nth) = rng.pick(&ops);
                let nth = rng.between(1, max_nth);
                CrashPoint::AtDiskOperation(Fault::halt().of(op).on(file).from_nth(nth))
            }
        }
    }
}

/// Runs one process, crashes it, and injects the damage that occurs between processes.
fn run_process_and_crash(world: &Rc<World>, rng: &mut Rng) {
    let end = if world.params.uses_journals {
        CrashPoint::random_journaled(rng)
    } else {
        CrashPoint::random(rng)
    };
    let steps = match &end {
        CrashPoint::AfterTaskPolls(steps) => *steps,
        // A safety limit for a process that never finishes. `RESPONSE_TIMEOUT` normally expires
        // first.
        _ => 5_000_000,
    };
    let halt = match end {
        CrashPoint::AtDiskOperation(fault) => Some(world.sim.disk().inject(fault)),
        _ => None,
    };
    world.actors_should_stop.set(false);
    let opened = Cell::new(false);
    let mut inner = rng.fork();
    let ended = world.sim.run_until_halt(steps, async {
        world.run_until_failure(run_process(world, &opened, &mut inner)).await
    });
    if world.has_failed() {
        return;
    }
    let now_us = world.sim.clock().now_us();
    let crash = if rng.chance(1, 2) { Crash::Kill } else { Crash::PowerCut };
    let how = if ended.is_some() { "in order" } else { "in the middle" };
    world.log_event(&format!("the life ends {how}, then {crash:?}"));
    if ended.is_none() {
        record_crash_coverage(world, opened.get());
    }
    world.record_coverage(if crash == Crash::Kill { Probe::Kill } else { Probe::PowerCut });
    world.end_process(crash == Crash::PowerCut, rng.next_u64());
    let is_unknown = |path: &Path| Entry::classify(path).is_none();
    for path in world.sim.disk().files().iter().filter(|path| path.starts_with("/streams")) {
        assert!(
            !path.strip_prefix("/").is_ok_and(is_unknown),
            "the format does not define {path:?}"
        );
    }
    if let Some(halt) = halt {
        world.sim.disk().lift(halt);
    }
    for (partition, part) in world.partitions.iter().enumerate() {
        if part.handle.take().is_none() && world.faults().may_lose_manifests {
            part.oracle.borrow_mut().allow_loss_of_exact_start();
        }
        part.is_reopening.set(false);
        part.is_blocked_by_journal_loss.set(false);
        unreported_recovery::record_possibility(world, partition);
        let mut oracle = part.oracle.borrow_mut();
        if world.is_fault_free() {
            oracle.mark_old_offsets_durable(now_us);
        }
        world
            .record_coverage_if(part.incarnation.get() > oracle.incarnation(), Probe::CrashInPurge);
        oracle.record_crash(crash);
    }
    clear_faults(world);
    world.take_disk_trace();
    if world.params.faults.index_damage {
        file_damage::corrupt_indexes(world, rng);
    }
    if world.params.faults.bit_flips && rng.chance(1, 2) {
        file_damage::flip_log_bit(world, rng.index(world.partitions.len()), rng);
    }
    if world.params.faults.journal_damage && rng.chance(3, 4) {
        journal_damage::damage_journal(world, rng);
    }
    world.update_highest_clock_us();
    if rng.chance(1, 2) {
        world.sim.clock().step(rng.below(4_000_000) as i64 - 2_000_000);
    }
    let used = world.sim.disk().buffers().used();
    let read = world.sim.disk().read_bytes_held();
    if used != 0 || read != 0 {
        world.fail(format!("{used} bytes of buffers and {read} of reads outlive their process"));
    }
}

/// Counts a coverage probe for each kind of operation that was in flight at a crash.
fn record_crash_coverage(world: &World, opened: bool) {
    world.record_coverage_if(!opened, Probe::CrashInOpen);
    let trace = world.sim.disk().trace();
    let in_flight = |op: IoOp, file: &str| {
        let is = |event: &&Event| {
            event.ended.is_none() && event.op == op && event.path.to_string_lossy().contains(file)
        };
        trace.iter().filter(is).count()
    };
    for (op, file, count_min, probe) in [
        (IoOp::Write, ".log", 1, Probe::CrashInWrite),
        (IoOp::Write, ".log", 2, Probe::CrashInTwoWrites),
        (IoOp::Sync, ".log", 1, Probe::CrashInSync),
        (IoOp::Write, "manifest", 1, Probe::CrashInManifest),
        (IoOp::SetLen, ".log", 1, Probe::CrashInFileTruncation),
        (IoOp::Remove, ".log", 1, Probe::CrashInRemoval),
        (IoOp::Write, "consumer_offsets", 1, Probe::CrashInOffsetsWrite),
        (IoOp::SyncDir, "/", 1, Probe::CrashInDirSync),
        (IoOp::Allocate, ".log", 1, Probe::CrashInAllocation),
        (IoOp::Write, ".journal", 1, Probe::CrashInJournalWrite),
        (IoOp::Sync, ".journal", 1, Probe::CrashInJournalSync),
    ] {
        world.record_coverage_if(in_flight(op, file) >= count_min, probe);
    }
    world.record_coverage_if(
        world.journal_state.is_replacing_old_files.take(),
        Probe::CrashInReplacement,
    );
}

/// The body of a process: opens the partitions, runs the actors, winds down, checks everything
/// against the oracle, and sometimes closes.
async fn run_process(world: &Rc<World>, opened: &Cell<bool>, rng: &mut Rng) {
    let engine = start_engine(world, rng);
    inject_recovery_faults(world, rng);
    if rng.chance(1, 2) {
        purge::empty_trash(world).await;
    }
    engine
        .journals
        .load_batches_for_replay(world, world.params.uses_journals && rng.chance(1, 2))
        .await;
    if !open_all_partitions(world, &engine).await {
        return;
    }
    opened.set(true);
    if world.partitions.iter().any(|part| part.is_blocked_by_journal_loss.get()) {
        return check_read_only_after_journal_loss(world, &engine, rng).await;
    }
    replace_journals(world, &engine, rng).await;
    for partition in 0..world.partitions.len() {
        if rng.chance(3, 4) {
            read_and_check_whole_log(world, partition, rng).await;
        }
    }
    let actors = ActorSet::spawn_all(world, &engine, rng);
    let max_duration_us =
        world.params.partitions.iter().map(|p| p.appends * (p.max_pause_us + 300)).max();
    let mut remaining_us = max_duration_us.unwrap_or(0).min(3_000_000);
    // Operators and readers never finish by themselves, so the wait has a time limit.
    while actors.running_count() > 0 && remaining_us > 0 {
        let step = remaining_us.min(5_000);
        world.sleep_us(step).await;
        remaining_us -= step;
    }
    if !stop_actors_and_check_liveness(world, &engine, &actors, rng).await {
        return;
    }
    for partition in 0..world.partitions.len() {
        read_and_check_whole_log(world, partition, rng).await;
        if world.has_exact_trims && rng.chance(1, 4) {
            let end = world.oracle(partition).known_end_offset();
            trim_exactly(world, partition, end).await;
        }
    }
    idle_checks::check_idle_state(world, &engine).await;
    if rng.chance(1, 2) {
        close_all_partitions(world, &engine).await;
    }
}

fn start_engine(world: &Rc<World>, rng: &mut Rng) -> Rc<Engine> {
    let setup = world.params.random_process_setup(rng);
    if world.params.uses_journals {
        world.log_event(&format!("{setup:?}"));
    }
    Engine::start(world, setup)
}

/// Starts replacing the journals in the background. Most processes wait briefly for it to finish.
async fn replace_journals(world: &Rc<World>, engine: &Rc<Engine>, rng: &mut Rng) {
    if engine.journals.are_old_files_replaced() {
        return;
    }
    let task_world = Rc::clone(world);
    let task_engine = Rc::clone(engine);
    let fork = rng.fork();
    world
        .platform()
        .spawn()
        .spawn(async move { task_engine.journals.replace_when_drained(&task_world, fork).await });
    for _ in 0..if rng.chance(3, 4) { 40 } else { 0 } {
        if !engine.journals.are_old_files_replaced() {
            world.sleep_us(5_000).await;
        }
    }
}

/// The body of a process that starts with a damaged journal, without the operator's consent to
/// continue despite lost batches. Checks that the affected partitions are read-only.
async fn check_read_only_after_journal_loss(world: &Rc<World>, engine: &Engine, rng: &mut Rng) {
    for (partition, part) in world.partitions.iter().enumerate() {
        read_and_check_whole_log(world, partition, rng).await;
        let Some(handle) =
            world.handle(partition).filter(|_| part.is_blocked_by_journal_loss.get())
        else {
            continue;
        };
        let batch = ProducerBatch::random(
            u32::MAX.into(),
            world.params.partition(partition).batch_sizes,
            rng,
        );
        match handle.append(batch.bytes, Ack::Durable).await {
            AppendOutcome::Poisoned(_) => world.record_coverage(Probe::RefusedAfterJournalLoss),
            AppendOutcome::Busy => {}
            other => {
                world.fail(format!("partition {partition} is in doubt, but answers {other:?}"))
            }
        }
    }
    if rng.chance(1, 2) {
        close_all_partitions(world, engine).await;
    }
}

/// Opens all partitions, one at a time and before any actor starts. Returns false if one cannot be
/// opened.
async fn open_all_partitions(world: &World, engine: &Engine) -> bool {
    for partition in 0..world.partitions.len() {
        let mut tries = 0;
        while let Err(error) = engine.open_partition(world, partition).await {
            if !check_failure_has_injected_cause(world, partition, "open", &error) {
                return false;
            }
            tries += 1;
            if tries == 5 {
                clear_faults(world);
            }
            if tries == OPEN_ATTEMPTS_MAX {
                world.fail(format!("partition {partition} does not open: {error:?}"));
                return false;
            }
            world.sleep_us(5_000).await;
        }
    }
    true
}

/// Lifts all faults and stops new requests. Checks that outstanding requests complete in bounded
/// time, and that appends then succeed. Returns false if the run has failed.
async fn stop_actors_and_check_liveness(
    world: &Rc<World>,
    engine: &Rc<Engine>,
    actors: &ActorSet,
    rng: &mut Rng,
) -> bool {
    world.actors_should_stop.set(true);
    if world.params.uses_journals && rng.chance(3, 4) {
        // Long enough for a full journal to stall, and for drains to be retried.
        world.sleep_us(5_000_000).await;
        engine.journals.record_stall_coverage(world).await;
    }
    clear_faults(world);
    let all = async {
        while actors.running_count() > 0 {
            world.sleep_us(1_000).await;
        }
    };
    if world.timeout(RESPONSE_TIMEOUT, all).await.is_none() {
        let left = actors.running_count();
        world.fail(format!("{left} actors wait for an answer {RESPONSE_TIMEOUT:?} after the end"));
        return false;
    }
    for partition in 0..world.partitions.len() {
        let works = append_until_success(world, engine, partition, rng);
        if world.timeout(RESPONSE_TIMEOUT, works).await.is_none() {
            world.fail(format!("partition {partition}: no append in {RESPONSE_TIMEOUT:?}"));
            return false;
        }
    }
    engine.journals.check_usable_after_faults(world).await;
    !world.has_failed()
}

/// Retries a durable append until it succeeds. Reopens the partition only if it is poisoned or
/// closed.
async fn append_until_success(
    world: &Rc<World>,
    engine: &Rc<Engine>,
    partition: usize,
    rng: &mut Rng,
) {
    while !world.has_failed() {
        let Some(handle) = world.handle(partition) else {
            reopen(world, engine, partition).await;
            continue;
        };
        let batch = next_batch(world, partition, rng);
        let (batch_number, bytes) = record_append(world, partition, batch, Ack::Durable);
        let outcome = handle.append(bytes, Ack::Durable).await;
        record_append_outcome(world, partition, batch_number, outcome.clone());
        match outcome {
            AppendOutcome::Ok(_) => return,
            AppendOutcome::Poisoned(_) => reopen(world, engine, partition).await,
            AppendOutcome::Busy => world.sleep_us(1_000).await,
            // An operation that failed just before the faults ended may still deliver its error.
            _ => world.sleep_us(100_000).await,
        }
    }
}

async fn close_all_partitions(world: &World, engine: &Engine) {
    for partition in 0..world.partitions.len() {
        engine.close_partition(world, partition).await;
    }
    engine.shut_down(world).await;
}

/// Runs a final process without faults. All guaranteed data must be present, and appends and closes
/// must succeed.
async fn run_final_fault_free_process(world: &Rc<World>, rng: &mut Rng) {
    let engine = start_engine(world, rng);
    world.actors_should_stop.set(true);
    engine.journals.load_batches_for_replay(world, true).await;
    if !open_all_partitions(world, &engine).await {
        return;
    }
    replace_journals(world, &engine, rng).await;
    for partition in 0..world.partitions.len() {
        read_and_check_whole_log(world, partition, rng).await;
        append_until_success(world, &engine, partition, rng).await;
        read_and_check_whole_log(world, partition, rng).await;
    }
    engine.journals.check_usable_after_faults(world).await;
    close_all_partitions(world, &engine).await;
    let mut files = journals::journal_numbers_on_disk(world).into_iter();
    if let Some(number) = files.find(|number| !journal_damage::is_journal_empty(world, *number)) {
        world.fail(format!("journal {number} is not empty after a clean close"));
    }
    world.platform().spawn().yield_now().await;
}
