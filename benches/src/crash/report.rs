//! What `crash` says.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::Outcome;
use crate::report::{SCHEMA, ended_name, percentiles, program};
use crate::run::{Ended, Settings};
use crate::size;
use crate::units::time;

impl Outcome {
    /// For people.
    pub(crate) fn print(&self, settings: &Settings, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "{} processes killed{}, {} batches acknowledged when {}, none missing; {} \
             unacknowledged batches also survived",
            self.lives,
            if self.ended == Ended::Interrupted { " (interrupted)" } else { "" },
            self.acked,
            settings.promise(),
            self.beyond,
        )?;
        if settings.journal.is_some() {
            writeln!(out, "{} batches replayed from the journal", self.replayed)?;
        }
        writeln!(
            out,
            "{} messages ({}) read back and verified; startup p50 {}, max {}",
            self.messages,
            size::human(self.bytes),
            time(self.opening.percentile_us(50.0)),
            time(self.opening.max_us()),
        )
    }

    /// For scripts.
    pub(crate) fn to_json(&self, settings: &Settings) -> Value {
        json!({
            "schema": SCHEMA,
            "program": program(),
            "ended": ended_name(self.ended),
            "killed": self.lives,
            "answered_batches": self.acked,
            "answered_when": settings.promise(),
            "unanswered_batches_found": self.beyond,
            "missing_batches": 0,
            "journal": settings.journal.is_some(),
            "journal_bytes": settings.journal.and_then(|journal| journal.bytes),
            "replayed_batches": self.replayed,
            "checked_messages": self.messages,
            "checked_bytes": self.bytes,
            "opening_us": percentiles(&self.opening),
        })
    }
}
