//! The report of the `crash` command.

use std::io::{self, Write};

use corelog_cli::units::HumanBytes;
use serde_json::{Value, json};

use super::CrashTestResults;
use crate::report::{SCHEMA_VERSION, build_info_json, end_reason_name, percentiles_json};
use crate::run::{RunEndReason, Settings};
use crate::units::format_time;

impl CrashTestResults {
    pub(crate) fn print(&self, settings: &Settings, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "{} processes killed{}, {} batches acknowledged when {}, none missing; {} \
             unacknowledged batches also survived",
            self.killed_processes,
            if self.end_reason == RunEndReason::Interrupted { " (interrupted)" } else { "" },
            self.acked_batches,
            settings.ack.name(),
            self.unacked_surviving_batches,
        )?;
        if settings.journal.is_some() {
            writeln!(out, "{} batches replayed from the journal", self.replayed_batches)?;
        }
        writeln!(
            out,
            "{} messages ({}) read back and verified; startup p50 {}, max {}",
            self.verified_messages,
            HumanBytes(self.verified_bytes),
            format_time(self.recovery_latency.percentile_us(50.0)),
            format_time(self.recovery_latency.max_us()),
        )
    }

    pub(crate) fn to_json(&self, settings: &Settings) -> Value {
        json!({
            "schema": SCHEMA_VERSION,
            "program": build_info_json(),
            "ended": end_reason_name(self.end_reason),
            "killed": self.killed_processes,
            "answered_batches": self.acked_batches,
            "answered_when": settings.ack.name(),
            "unanswered_batches_found": self.unacked_surviving_batches,
            "missing_batches": 0,
            "journal": settings.journal.is_some(),
            "journal_bytes": settings.journal.and_then(|journal| journal.capacity_bytes),
            "replayed_batches": self.replayed_batches,
            "checked_messages": self.verified_messages,
            "checked_bytes": self.verified_bytes,
            "opening_us": percentiles_json(&self.recovery_latency),
        })
    }
}
