//! Records what the files of a round contain when they are kept with `--keep`. The `verify` command
//! uses these records to check the files later without the engine, for example after a power cut.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_cli::units::HumanBytes;
use serde_json::{Value, json};

use crate::content::{Content, Sizes};
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::phases::RoundContext;
use crate::phases::phase_stats::PhaseStats;
use crate::phases::plan::SentBatchCounts;
use crate::phases::segment_verification::{self, TopicToVerify, topic_dir};
use crate::report::{self, build_info_json, end_reason_name};
use crate::run::RunEndReason;
use crate::run_error::RunError;
use crate::stats::mb_per_s;
use crate::work_dir::WorkDir;

/// The expected contents of one kept round's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeptRoundRecord {
    pub(crate) round: u32,
    pub(crate) seed: u64,
    pub(crate) batch_sizes: Sizes,
    pub(crate) has_retention: bool,
    pub(crate) sent: SentBatchCounts,
}

/// The number of partitions that are read concurrently.
const READER_THREADS: u32 = 2;

/// The version of the record's file format.
const RECORD_VERSION: u64 = 1;

impl KeptRoundRecord {
    /// Writes the record and syncs it, because it must survive a power cut.
    pub(crate) fn save(&self, work_dir: &WorkDir) -> Result<(), RunError> {
        let path = work_dir.contents_dir()?.join(format!("round-{}.json", self.round));
        let failed = |source| file_error("writing", &path, source);
        fs::write(&path, format!("{:#}\n", self.to_json())).map_err(failed)?;
        fs::File::open(&path).and_then(|file| file.sync_all()).map_err(failed)?;
        Ok(work_dir.settle()?)
    }

    /// Loads the records of all rounds that were kept in a directory, ordered by round.
    pub(crate) fn load_all(work_dir: &WorkDir) -> Result<Vec<KeptRoundRecord>, RunError> {
        let dir = work_dir.path().join("contents");
        let mut all = Vec::new();
        if !dir.exists() {
            return Ok(all);
        }
        for entry in fs::read_dir(&dir).map_err(|source| file_error("reading", &dir, source))? {
            let path = entry.map_err(|source| file_error("reading", &dir, source))?.path();
            let text = fs::read(&path).map_err(|source| file_error("reading", &path, source))?;
            let record =
                serde_json::from_slice(&text).ok().as_ref().and_then(KeptRoundRecord::from_json);
            let invalid = || io::Error::from(io::ErrorKind::InvalidData);
            all.push(record.ok_or_else(|| file_error("reading", &path, invalid()))?);
        }
        all.sort_by_key(|record| record.round);
        Ok(all)
    }

    /// Reads the round's files, and checks every byte.
    pub(crate) fn verify_kept_files(
        &self,
        work_dir: &WorkDir,
        interrupt: &Interrupt,
        live: &LiveCounters,
    ) -> Result<PhaseStats, RunError> {
        let content = Content::of(self.seed, &self.batch_sizes)?;
        let context = RoundContext {
            content: &content,
            round: self.round,
            poll_bytes_max: 1,
            interrupt,
            live_counters: live,
        };
        let topic = TopicToVerify {
            dir: &topic_dir(&work_dir.round_dir(self.round), 0, 0),
            partitions: self.sent.partition_count(),
            reader_threads: READER_THREADS,
            sent: Some(&self.sent),
            producers: self.sent.producer_count(),
            has_retention: self.has_retention,
        };
        segment_verification::verify_segment_files(context, topic)
    }

    fn to_json(&self) -> Value {
        let partitions = 0..self.sent.partition_count();
        let sent: Vec<&[u32]> = partitions.map(|one| self.sent.counts_by_producer(one)).collect();
        json!({
            "schema": RECORD_VERSION,
            "round": self.round,
            "seed": self.seed,
            "batch_messages": [self.batch_sizes.messages.start, self.batch_sizes.messages.end],
            "message_bytes": [self.batch_sizes.payload.start, self.batch_sizes.payload.end],
            "user_headers": 0,
            "entropy_percent": 100,
            "has_retention": self.has_retention,
            "batches": sent,
        })
    }

    /// Returns None if `json` is not a valid record of the current version.
    fn from_json(json: &Value) -> Option<KeptRoundRecord> {
        let number = |pointer: &str| json.pointer(pointer).and_then(Value::as_u64);
        if number("/schema")? != RECORD_VERSION {
            return None;
        }
        let u32_at = |pointer: &str| number(pointer).and_then(|number| u32::try_from(number).ok());
        let usize_at =
            |pointer: &str| number(pointer).and_then(|number| usize::try_from(number).ok());
        let row = |row: &Value| -> Option<Vec<u32>> {
            let batches = row.as_array()?.iter();
            batches.map(|one| one.as_u64().and_then(|one| u32::try_from(one).ok())).collect()
        };
        let rows = json.get("batches")?.as_array()?.iter().map(row).collect::<Option<Vec<_>>>()?;
        let messages = u32_at("/batch_messages/0")?..u32_at("/batch_messages/1")?;
        let payload = usize_at("/message_bytes/0")?..usize_at("/message_bytes/1")?;
        if messages.start == 0 || messages.is_empty() || payload.is_empty() {
            return None;
        }
        if number("/user_headers")? != 0 || number("/entropy_percent")? != 100 {
            return None;
        }
        Some(KeptRoundRecord {
            round: u32_at("/round")?,
            seed: number("/seed")?,
            batch_sizes: Sizes { messages, payload },
            has_retention: json.get("has_retention")?.as_bool()?,
            sent: SentBatchCounts::from_rows(rows)?,
        })
    }
}

/// A round whose files were read completely and matched the data that was sent.
#[derive(Debug, Clone)]
pub(crate) struct VerifiedRound {
    round: u32,
    messages: u64,
    bytes: u64,
    elapsed: Duration,
}

impl VerifiedRound {
    /// Writes a one-line summary.
    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let VerifiedRound { round, messages, bytes, elapsed } = self;
        writeln!(
            out,
            "round {round}: {messages} messages ({}) match what was sent, batch and message \
             checksums are valid; {:.0} MB/s",
            HumanBytes(*bytes),
            mb_per_s(*bytes, *elapsed),
        )
    }
}

/// The results of the `verify` command.
#[derive(Debug)]
pub(crate) struct VerifyResults {
    rounds: Vec<VerifiedRound>,
    pub(crate) end_reason: RunEndReason,
}

impl VerifyResults {
    pub(crate) fn empty() -> VerifyResults {
        VerifyResults { rounds: Vec::new(), end_reason: RunEndReason::Complete }
    }

    /// Adds a verified round and returns its entry.
    pub(crate) fn add(&mut self, round: u32, stats: &PhaseStats) -> &VerifiedRound {
        let PhaseStats { messages, bytes, .. } = *stats;
        self.rounds.push(VerifiedRound { round, messages, bytes, elapsed: stats.elapsed() });
        self.rounds.last().expect("one was added")
    }

    /// Returns the `--json` output of `verify`.
    pub(crate) fn to_json(&self) -> Value {
        let round = |one: &VerifiedRound| {
            json!({
                "round": one.round,
                "messages": one.messages,
                "bytes": one.bytes,
                "seconds": one.elapsed.as_secs_f64(),
                "mb_per_s": mb_per_s(one.bytes, one.elapsed),
            })
        };
        let sum = |of: fn(&VerifiedRound) -> u64| self.rounds.iter().map(of).sum::<u64>();
        json!({
            "schema": report::SCHEMA_VERSION,
            "program": build_info_json(),
            "ended": end_reason_name(self.end_reason),
            "rounds": self.rounds.iter().map(round).collect::<Vec<_>>(),
            // Always 0, because a mismatch makes the command fail without a result.
            "differing_bytes": 0,
            "checked_messages": sum(|one| one.messages),
            "checked_bytes": sum(|one| one.bytes),
        })
    }
}

fn file_error(operation_name: &str, path: &Path, source: io::Error) -> RunError {
    RunError::Engine {
        operation: format!("{operation_name} {}", PathBuf::from(path).display()),
        source: source.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_round_trips_through_json_and_invalid_ones_are_rejected() {
        let mut sent = SentBatchCounts::empty(2, 3);
        sent.raise_count_to(1, 2, 77);
        let sizes = Sizes { messages: 1..9, payload: 0..100 };
        let record = KeptRoundRecord {
            round: 3,
            seed: u64::MAX,
            batch_sizes: sizes,
            has_retention: true,
            sent,
        };
        let json = record.to_json();
        assert_eq!(KeptRoundRecord::from_json(&json), Some(record));
        for (pointer, value) in [
            ("/schema", json!(2)),
            ("/batch_messages/0", json!(0)),
            ("/batch_messages/1", json!(1)),
            ("/message_bytes", json!([5, 5])),
            ("/batches/0", json!([1])),
            ("/batches/0/0", json!(-1)),
            ("/batches", json!([])),
            ("/user_headers", json!(70_000)),
            ("/entropy_percent", json!(101)),
        ] {
            let mut wrong = json.clone();
            *wrong.pointer_mut(pointer).unwrap() = value;
            assert_eq!(KeptRoundRecord::from_json(&wrong), None, "{pointer}");
        }
    }
}
