//! Another process appends and is killed: what it was answered for must be there.
//!
//! The child (`child`) says on its standard output which batches were answered; this process kills
//! it (`appender`), opens what it left, and reads every byte of it (`check`). Contents come from the
//! seed, so the child need not say what it sent. A kill takes what was in memory; it does not take
//! what the device was given, so this is about `written`. Power cuts are `corelog-powercut`'s.

mod appender;
mod check;
mod child;
mod report;

use std::path::Path;
use std::time::Instant;

use corelog_io::sim::Rng;

use crate::content::{Content, draw_in};
use crate::engine_adapter::engine::CorelogOpener;
use crate::engine_adapter::{Engine, EngineOpener, EngineRequirements};
use crate::interrupt::Interrupt;
use crate::latency::Latency;
use crate::live::LiveCounters;
use crate::phases::RoundContext;
use crate::phases::plan::SentCounts;
use crate::place::Place;
use crate::run::kept_rounds::KeptRoundRecord;
use crate::run::{RunEndReason, Settings};
use crate::run_error::RunError;

pub(crate) use self::appender::{KilledProcess, WriterProcess};
pub(crate) use self::check::check;
pub(crate) use self::child::{ChildArgs, append_until_killed};

/// What the killed processes left.
#[derive(Debug)]
pub(crate) struct CrashOutcome {
    /// Processes that were killed and whose data was checked.
    pub(crate) killed_processes: u32,
    /// Batches that were answered, of all of them.
    pub(crate) acked: u64,
    /// Batches that are there and were not answered: they may be.
    pub(crate) unacked_survivors: u64,
    /// Batches that were copied from journals to segments after the kills.
    pub(crate) replayed: u64,
    /// All that was read and compared.
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// Opening after each kill.
    pub(crate) recovery_latency: Latency,
    pub(crate) ended: RunEndReason,
}

/// Kills `lives` processes that append up to `batches` batches each, and checks after each kill.
/// `note` is called as each begins, with its number from 0.
pub(crate) fn run(
    settings: &Settings,
    processes: u32,
    batches: u64,
    work_dir: &Place,
    interrupt: &Interrupt,
    on_process: &mut dyn FnMut(u32),
) -> Result<CrashOutcome, RunError> {
    let content = Content::of(settings.seed, &settings.sizes)?;
    let data =
        batches.saturating_mul(content.batch_len_mean()).saturating_mul(u64::from(processes));
    let lower = Some("--lives, --batches");
    work_dir.need_space(data.saturating_add(settings.fixed_space(1)), lower)?;
    let dir = work_dir.round_dir(0);
    let demand = settings.engine_requirements(&content, usize::from(settings.in_flight));
    let mut outcome = CrashOutcome {
        killed_processes: 0,
        acked: 0,
        unacked_survivors: 0,
        replayed: 0,
        messages: 0,
        bytes: 0,
        recovery_latency: Latency::default(),
        ended: RunEndReason::Complete,
    };
    // Creates the topics, which the child expects.
    match open(&dir, demand.clone(), interrupt) {
        Err(error) if error.is_interrupt() => {
            return Ok(CrashOutcome { ended: RunEndReason::Interrupted, ..outcome });
        }
        engine => engine?.close().map_err(close_error)?,
    }
    let mut rng = Rng::new(settings.seed);
    let mut sent = SentCounts::empty(settings.producers, settings.partitions);
    let (poll_bytes, unwatched) = (settings.poll_bytes, LiveCounters::default());
    let context =
        RoundContext { content: &content, round: 0, poll_bytes, interrupt, live: &unwatched };
    for process_number in 0..processes {
        on_process(process_number);
        let after = draw_in(&mut rng, 1, batches.max(1) + 1);
        let appender = WriterProcess { settings, data: &dir, round: 0, batches, kill_after: after };
        match kill_and_verify(&appender, &demand, context, &sent, &mut outcome) {
            // What was checked until then counts.
            Err(error) if error.is_interrupt() => {
                outcome.ended = RunEndReason::Interrupted;
                break;
            }
            found => sent = found?,
        }
    }
    // After an interruption, the files hold batches that `sent` does not count.
    if work_dir.keeps() && outcome.ended == RunEndReason::Complete {
        let (seed, sizes) = (settings.seed, settings.sizes.clone());
        KeptRoundRecord { round: 0, seed, sizes, has_retention: false, sent }.save(work_dir)?;
    }
    Ok(outcome)
}

/// One process: runs it behind what was `sent`, kills it, and reads what it left. What is there now.
fn kill_and_verify(
    appender: &WriterProcess<'_>,
    demand: &EngineRequirements,
    context: RoundContext<'_>,
    sent: &SentCounts,
    outcome: &mut CrashOutcome,
) -> Result<SentCounts, RunError> {
    let KilledProcess { acked } = appender.run_and_kill(sent, context.interrupt)?;
    let start = Instant::now();
    let demand = EngineRequirements { after_kill: true, ..demand.clone() };
    let engine = open(appender.data, demand, context.interrupt)?;
    let recovery_time = start.elapsed();
    let found = check(&engine, context, &acked, appender.settings.partitions)?;
    let replayed = engine.replayed_batches();
    engine.close().map_err(close_error)?;
    outcome.killed_processes += 1;
    outcome.replayed += replayed;
    outcome.recovery_latency.record(recovery_time);
    outcome.acked += acked.total() - sent.total();
    outcome.unacked_survivors += found.sent.total() - acked.total();
    outcome.messages += found.messages;
    outcome.bytes += found.bytes;
    Ok(found.sent)
}

fn open(
    dir: &Path,
    demand: EngineRequirements,
    interrupt: &Interrupt,
) -> Result<<CorelogOpener as EngineOpener>::Engine, RunError> {
    CorelogOpener.open(dir, demand, interrupt).map_err(|source| RunError::open_failed(dir, source))
}

fn close_error(source: crate::engine_adapter::EngineError) -> RunError {
    RunError::Engine { doing: "closing the engine".to_owned(), source }
}
