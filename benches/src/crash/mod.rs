//! The crash test: a child process appends and is killed, and every acknowledged batch must
//! survive.
//!
//! The child (`child`) reports the acknowledged batches on its standard output. This process kills
//! it (`writer_process`), reopens the data directory and verifies every byte (`verification`).
//! Contents are generated from the seed, so the child need not report them. A kill loses data in
//! memory, but not data already passed to the device, so this tests the guarantee of
//! `Ack::Written`. `corelog-powercut` tests power cuts.

mod child;
mod report;
mod verification;
mod writer_process;

use std::path::Path;
use std::time::Instant;

use corelog_io::sim::Rng;
use schemars::JsonSchema;
use serde::Serialize;

use crate::content::{Content, random_in_range};
use crate::engine_adapter::engine::CorelogOpener;
use crate::engine_adapter::{Engine, EngineOpener, EngineRequirements};
use crate::interrupt::Interrupt;
use crate::latency::Latency;
use crate::live_throughput::LiveCounters;
use crate::phases::RoundContext;
use crate::phases::plan::SentBatchCounts;
use crate::report::ProgramJson;
use crate::report::schema::SchemaVersion;
use crate::run::kept_rounds::KeptRoundRecord;
use crate::run::{RunEndReason, Settings};
use crate::run_error::RunError;
use crate::work_dir::WorkDir;

pub(crate) use self::child::append_until_killed;
pub(crate) use self::verification::verify_recovered_data;
pub(crate) use self::writer_process::WriterProcess;

/// The totals of a crash test.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct CrashTestResults {
    schema: SchemaVersion<1>,
    program: ProgramJson,
    /// The acknowledgement level.
    answered_when: &'static str,
    /// A missing batch ends the command with exit status 1 and without a result.
    #[schemars(extend("const" = 0))]
    missing_batches: u64,
    journal: bool,
    /// Per shard. Null selects the default.
    journal_bytes: Option<usize>,
    /// The number of processes that were killed and whose data was verified.
    #[serde(rename = "killed")]
    pub(crate) killed_processes: u32,
    /// The number of acknowledged batches, over all processes.
    #[serde(rename = "answered_batches")]
    pub(crate) acked_batches: u64,
    /// The number of batches that survived without having been acknowledged, which is allowed.
    #[serde(rename = "unanswered_batches_found")]
    pub(crate) unacked_surviving_batches: u64,
    /// The number of batches that were copied from journals to segments after the kills.
    pub(crate) replayed_batches: u64,
    /// The total number of messages, and of bytes, that were read back and verified.
    #[serde(rename = "checked_messages")]
    pub(crate) verified_messages: u64,
    #[serde(rename = "checked_bytes")]
    pub(crate) verified_bytes: u64,
    /// The time taken to open the engine after each kill.
    #[serde(rename = "opening_us")]
    pub(crate) recovery_latency: Latency,
    #[serde(rename = "ended")]
    pub(crate) end_reason: RunEndReason,
}

/// Starts and kills `processes` processes that append up to `batches` batches each, and verifies
/// the data after each kill. Calls `on_process` with the zero-based number of each process as it
/// starts.
pub(crate) fn run_kill_and_verify_cycles(
    settings: &Settings,
    processes: u32,
    batches: u64,
    work_dir: &WorkDir,
    interrupt: &Interrupt,
    on_process: &mut dyn FnMut(u32),
) -> Result<CrashTestResults, RunError> {
    let content = Content::of(settings.seed, &settings.batch_sizes)?;
    let data =
        batches.saturating_mul(content.batch_len_mean()).saturating_mul(u64::from(processes));
    let flags_to_lower = Some("--lives, --batches");
    work_dir.need_space(data.saturating_add(settings.fixed_overhead_bytes(1)), flags_to_lower)?;
    let dir = work_dir.round_dir(0);
    let requirements =
        settings.engine_requirements(&content, usize::from(settings.in_flight_per_producer));
    let mut outcome = CrashTestResults {
        answered_when: settings.ack.name(),
        journal: settings.journal.is_some(),
        journal_bytes: settings.journal.and_then(|journal| journal.capacity_bytes),
        ..CrashTestResults::default()
    };
    // Open the engine once to create the topics, which the child expects to exist.
    match open_engine(&dir, requirements.clone(), interrupt) {
        Err(error) if error.is_interrupt() => {
            return Ok(CrashTestResults { end_reason: RunEndReason::Interrupted, ..outcome });
        }
        engine => engine?.close().map_err(close_error)?,
    }
    let mut rng = Rng::new(settings.seed);
    let mut sent = SentBatchCounts::empty(settings.producers, settings.partitions);
    let poll_bytes = settings.poll_bytes_max;
    let unwatched = LiveCounters::default();
    let context = RoundContext {
        content: &content,
        round: 0,
        poll_bytes_max: poll_bytes,
        interrupt,
        live_counters: &unwatched,
    };
    for process_number in 0..processes {
        on_process(process_number);
        let after = random_in_range(&mut rng, 1, batches.max(1) + 1);
        let writer = WriterProcess {
            settings,
            data_dir: &dir,
            round: 0,
            batches_to_send: batches,
            kill_after_acks: after,
        };
        match kill_and_verify(&writer, &requirements, context, &sent, &mut outcome) {
            // Keep the results verified before the interrupt.
            Err(error) if error.is_interrupt() => {
                outcome.end_reason = RunEndReason::Interrupted;
                break;
            }
            found => sent = found?,
        }
    }
    // Save the batch counts for a later `corelog-bench verify` only after a complete test. After an
    // interruption, the files hold batches that `sent` does not count.
    if work_dir.keeps() && outcome.end_reason == RunEndReason::Complete {
        KeptRoundRecord::new(settings, 0, sent).save(work_dir)?;
    }
    Ok(outcome)
}

/// Runs one process that continues after the batches in `sent`, kills it, and verifies its data.
/// Returns the counts of the batches that are now stored.
fn kill_and_verify(
    writer: &WriterProcess<'_>,
    requirements: &EngineRequirements,
    context: RoundContext<'_>,
    sent: &SentBatchCounts,
    outcome: &mut CrashTestResults,
) -> Result<SentBatchCounts, RunError> {
    let acked = writer.run_and_kill(sent, context.interrupt)?;
    let start = Instant::now();
    let requirements = EngineRequirements { allows_crash_recovery: true, ..requirements.clone() };
    let engine = open_engine(writer.data_dir, requirements, context.interrupt)?;
    let recovery_time = start.elapsed();
    let recovered = verify_recovered_data(&engine, context, &acked, writer.settings.partitions)?;
    let replayed = engine.replayed_batches();
    engine.close().map_err(close_error)?;
    outcome.killed_processes += 1;
    outcome.replayed_batches += replayed;
    outcome.recovery_latency.record(recovery_time);
    outcome.acked_batches += acked.total() - sent.total();
    outcome.unacked_surviving_batches += recovered.batch_counts.total() - acked.total();
    outcome.verified_messages += recovered.messages;
    outcome.verified_bytes += recovered.bytes;
    Ok(recovered.batch_counts)
}

fn open_engine(
    dir: &Path,
    requirements: EngineRequirements,
    interrupt: &Interrupt,
) -> Result<<CorelogOpener as EngineOpener>::Engine, RunError> {
    CorelogOpener
        .open(dir, requirements, interrupt)
        .map_err(|source| RunError::open_failed(dir, source))
}

fn close_error(source: crate::engine_adapter::EngineError) -> RunError {
    RunError::Engine { operation: "closing the engine".to_owned(), source }
}
