//! Records what the files of a round contain when they are kept with `--keep`. The `verify` command
//! uses these records to check the files later without the engine, for example after a power cut.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use corelog_cli::units::HumanBytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::content::{Content, Sizes};
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::phases::RoundContext;
use crate::phases::phase_stats::PhaseStats;
use crate::phases::plan::SentBatchCounts;
use crate::phases::segment_verification::{self, TopicToVerify, topic_dir};
use crate::report::ProgramJson;
use crate::report::schema::SchemaVersion;
use crate::run::{RunEndReason, Settings};
use crate::run_error::RunError;
use crate::stats::mb_per_s;
use crate::work_dir::WorkDir;

/// The expected contents of one kept round's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptRoundRecord {
    schema: u64,
    pub(crate) round: u32,
    seed: u64,
    /// The bounds of a half-open range, like `message_bytes`.
    batch_messages: (u32, u32),
    message_bytes: (usize, usize),
    /// Only the contents with 0 headers and 100 % entropy can be generated, and so verified.
    user_headers: u16,
    entropy_percent: u8,
    has_retention: bool,
    #[serde(rename = "batches")]
    sent: SentBatchCounts,
}

/// The number of partitions that are read concurrently.
const READER_THREADS: u32 = 2;

/// The version of the record's file format.
const RECORD_VERSION: u64 = 1;

impl KeptRoundRecord {
    pub(crate) fn new(settings: &Settings, round: u32, sent: SentBatchCounts) -> KeptRoundRecord {
        let Sizes { messages, payload } = &settings.batch_sizes;
        KeptRoundRecord {
            schema: RECORD_VERSION,
            round,
            seed: settings.seed,
            batch_messages: (messages.start, messages.end),
            message_bytes: (payload.start, payload.end),
            user_headers: 0,
            entropy_percent: 100,
            has_retention: settings.log.has_retention(),
            sent,
        }
    }

    fn batch_sizes(&self) -> Sizes {
        let KeptRoundRecord { batch_messages: messages, message_bytes: payload, .. } = *self;
        Sizes { messages: messages.0..messages.1, payload: payload.0..payload.1 }
    }

    /// Writes the record and syncs it, because it must survive a power cut.
    pub(crate) fn save(&self, work_dir: &WorkDir) -> Result<(), RunError> {
        let path = work_dir.contents_dir()?.join(format!("round-{}.json", self.round));
        let failed = |source| file_error("writing", &path, source);
        fs::write(&path, format!("{:#}\n", json!(self))).map_err(failed)?;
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
            let record = fs::read(&path).and_then(|text| KeptRoundRecord::parse(&text));
            all.push(record.map_err(|source| file_error("reading", &path, source))?);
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
        let content = Content::of(self.seed, &self.batch_sizes())?;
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

    /// Fails unless `text` is a valid record of the current version.
    fn parse(text: &[u8]) -> io::Result<KeptRoundRecord> {
        let record: KeptRoundRecord = serde_json::from_slice(text)?;
        if (record.schema, record.user_headers, record.entropy_percent) != (RECORD_VERSION, 0, 100)
        {
            return Err(io::Error::other("only the version that kept these files can verify them"));
        }
        let Sizes { messages, payload } = record.batch_sizes();
        if messages.start == 0
            || messages.is_empty()
            || payload.is_empty()
            || !record.sent.is_valid()
        {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(record)
    }
}

/// A round whose files were read completely and matched the data that was sent.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct VerifiedRound {
    round: u32,
    messages: u64,
    /// The size of the segment files.
    bytes: u64,
    seconds: f64,
    mb_per_s: f64,
}

impl VerifiedRound {
    /// Writes a one-line summary.
    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let VerifiedRound { round, messages, bytes, mb_per_s, .. } = self;
        writeln!(
            out,
            "round {round}: {messages} messages ({}) match what was sent, batch and message \
             checksums are valid; {mb_per_s:.0} MB/s",
            HumanBytes(*bytes),
        )
    }
}

/// The results of the `verify` command.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct VerifyResults {
    schema: SchemaVersion<1>,
    program: ProgramJson,
    #[serde(rename = "ended")]
    pub(crate) end_reason: RunEndReason,
    rounds: Vec<VerifiedRound>,
    /// A byte that differs, or is missing, ends the command with exit status 1 and without a result.
    #[schemars(extend("const" = 0))]
    differing_bytes: u64,
    checked_messages: u64,
    checked_bytes: u64,
}

impl VerifyResults {
    /// Adds a verified round and returns its entry.
    pub(crate) fn add(&mut self, round: u32, stats: &PhaseStats) -> &VerifiedRound {
        let PhaseStats { messages, bytes, .. } = *stats;
        self.checked_messages += messages;
        self.checked_bytes += bytes;
        let seconds = stats.elapsed().as_secs_f64();
        let mb_per_s = mb_per_s(bytes, stats.elapsed());
        self.rounds.push(VerifiedRound { round, messages, bytes, seconds, mb_per_s });
        self.rounds.last().expect("one was added")
    }
}

fn file_error(operation_name: &str, path: &Path, source: io::Error) -> RunError {
    RunError::Engine {
        operation: format!("{operation_name} {}", path.display()),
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
        let batch_sizes = Sizes { messages: 1..9, payload: 0..100 };
        let settings = Settings { seed: u64::MAX, batch_sizes, ..Settings::for_tests() };
        let json = json!({
            "schema": 1, "round": 3, "seed": u64::MAX, "batch_messages": [1, 9], "message_bytes": [0, 100],
            "user_headers": 0, "entropy_percent": 100, "has_retention": false,
            "batches": [[0, 0], [0, 0], [0, 77]],
        });
        let record = KeptRoundRecord::new(&settings, 3, sent);
        assert_eq!(json!(record), json);
        assert_eq!(KeptRoundRecord::parse(json.to_string().as_bytes()).unwrap(), record);
        for (pointer, value) in [
            ("/schema", json!(2)),
            ("/batch_messages/0", json!(0)),
            ("/batch_messages/1", json!(1)),
            ("/message_bytes", json!([5, 5])),
            ("/batches/0", json!([1])),
            ("/batches/0/0", json!(-1)),
            ("/batches", json!([])),
            ("/user_headers", json!(2)),
            ("/entropy_percent", json!(50)),
        ] {
            let mut wrong = json.clone();
            *wrong.pointer_mut(pointer).unwrap() = value;
            assert!(KeptRoundRecord::parse(wrong.to_string().as_bytes()).is_err(), "{pointer}");
        }
    }
}
