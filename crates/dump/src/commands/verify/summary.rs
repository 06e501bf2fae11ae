//! The totals that end the output of `verify`.

use std::io::{self, Write};

use schemars::JsonSchema;
use serde::Serialize;

use super::partition_report::PartitionReport;
use super::report::SegmentReport;
use crate::output::line_wrap::WrappedLine;
use crate::output::units::PluralizedCount;
use crate::session::Session;

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct VerifySummary {
    partitions: u64,
    segments: u64,
    /// Readable messages, in segments and journals.
    messages: u64,
    damaged_partitions: u64,
    accepted_losses: u64,
    bucket_only_offsets: u64,
}

impl VerifySummary {
    pub(super) fn add(&mut self, reports: &[SegmentReport], partition: &PartitionReport) {
        self.partitions += 1;
        self.segments += reports.len() as u64;
        self.messages += reports.iter().map(|it| it.messages).sum::<u64>();
        self.messages += partition.backlog.as_ref().map_or(0, |(_, it)| it.messages);
        self.damaged_partitions += u64::from(partition.is_damaged_with(reports));
        self.accepted_losses += partition.accepted_losses.len() as u64;
        let evicted =
            partition.bucket_only_offsets.end.saturating_sub(partition.bucket_only_offsets.start);
        self.bucket_only_offsets = self.bucket_only_offsets.saturating_add(evicted);
    }

    /// Prints the summary line. It avoids the words `clean`, `torn_tail` and `corrupt`, because
    /// scripts search the output for them to find the verdicts on files.
    pub(super) fn print(&self, session: &mut Session) -> io::Result<()> {
        let partitions = PluralizedCount(self.partitions, "partition");
        let segments = PluralizedCount(self.segments, "segment");
        let messages = PluralizedCount(self.messages, "message");
        let result = match (session.has_failed(), session.is_exit_code_zero()) {
            (true, _) => "incomplete",
            (_, true) => "passed",
            (_, false) => "failed",
        };
        let mut totals = format!("{partitions}, {segments}, {messages}");
        for (count, what) in [
            (self.damaged_partitions, "damaged partitions"),
            (self.accepted_losses, "accepted losses"),
            (self.bucket_only_offsets, "unchecked offsets in the bucket"),
        ] {
            if count > 0 {
                totals += &format!("; {what}: {count}");
            }
        }
        writeln!(session.out, "{}", WrappedLine(format!("summary   {result}"), totals))
    }
}
