//! The report of the `crash` command.

use std::io::{self, Write};

use corelog_cli::units::HumanBytes;

use super::CrashTestResults;
use crate::run::RunEndReason;
use crate::units::format_time;

impl CrashTestResults {
    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "{} processes killed{}, {} batches acknowledged when {}, none missing; {} \
             unacknowledged batches also survived",
            self.killed_processes,
            if self.end_reason == RunEndReason::Interrupted { " (interrupted)" } else { "" },
            self.acked_batches,
            self.answered_when,
            self.unacked_surviving_batches,
        )?;
        if self.journal {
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
}
