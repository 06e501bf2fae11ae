//! Writes the time series as CSV, with one row per phase, round and interval. Column names include
//! their units.

use std::io::{self, Write};

use super::Report;
use crate::stats::mb_per_s;

const HEADER: &str = "phase,round,start_s,length_s,bytes,messages,operations,mb_per_s,\
                      messages_per_s,operations_per_s";

impl Report<'_> {
    /// Writes all rows, in the order in which the phases ran.
    pub(crate) fn write_csv(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{HEADER}")?;
        let rounds = self.results.phases.iter().flat_map(|phase| {
            phase.rounds.iter().enumerate().map(move |(number, round)| (phase.name, number, round))
        });
        let mut rounds: Vec<_> = rounds.collect();
        rounds.sort_by_key(|(_, _, round)| round.start_time_in_run);
        for (name, number, round) in rounds {
            for (begin, length, totals) in
                round.stats.throughput_series.intervals(round.stats.elapsed())
            {
                let seconds = length.as_secs_f64();
                writeln!(
                    out,
                    "{name},{number},{:.6},{seconds:.6},{},{},{},{:.3},{:.3},{:.3}",
                    (round.start_time_in_run + begin).as_secs_f64(),
                    totals.bytes,
                    totals.messages,
                    totals.operations,
                    mb_per_s(totals.bytes, length),
                    totals.messages as f64 / seconds,
                    totals.operations as f64 / seconds,
                )?;
            }
        }
        Ok(())
    }
}
