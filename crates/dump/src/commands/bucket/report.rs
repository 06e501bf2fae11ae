//! The report on one partition in a bucket, as JSON and as text.

use std::fmt::{self, Display};

use schemars::JsonSchema;
use serde::Serialize;

use crate::commands::verify::partition_report::OffsetRange;
use crate::output::line_wrap::WrappedLine;
use crate::output::units::HumanBytes;

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct RemotePartitionReport {
    pub(super) stream: u32,
    pub(super) topic: u32,
    pub(super) partition: u32,
    pub(super) incarnation: u64,
    /// `corrupt` if there are faults; otherwise `clean` if the objects were downloaded and
    /// verified, or `listed` if not.
    #[schemars(extend("enum" = ["clean", "listed", "corrupt"]))]
    pub(super) verdict: &'static str,
    pub(super) first_offset: u64,
    pub(super) next_offset: u64,
    pub(super) segment_count: usize,
    pub(super) bytes: u64,
    pub(super) consumer_offsets: usize,
    /// Objects that the manifest does not list: uploads in progress, and garbage.
    pub(super) unlisted_objects: usize,
    pub(super) faults: Vec<ObjectFault>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) segments: Option<Vec<RemoteSegmentReport>>,
    /// Offsets that a repair has recorded as lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) gaps: Vec<OffsetRange>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) kept: Vec<DivergedManifest>,
}

/// The manifest of a diverging history of the partition, which `tier take-over` has set aside.
#[derive(Serialize, JsonSchema)]
pub(super) struct DivergedManifest {
    pub(super) key: String,
    pub(super) first_offset: u64,
    pub(super) next_offset: u64,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ObjectFault {
    pub(super) key: String,
    pub(super) detail: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct RemoteSegmentReport {
    pub(super) key: String,
    pub(super) first_offset: u64,
    pub(super) next_offset: u64,
    pub(super) bytes: u64,
    pub(super) last_timestamp: u64,
}

impl Display for RemotePartitionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RemotePartitionReport { stream, topic, partition, incarnation, verdict, .. } = self;
        let RemotePartitionReport { first_offset, next_offset, segment_count, .. } = self;
        let subject = format!(
            "{verdict:<9} stream {stream}, topic {topic}, partition {partition} (incarnation \
             {incarnation})"
        );
        let mut details = format!(
            "first offset {first_offset}, next offset {next_offset}, {segment_count} segments, {}",
            HumanBytes(self.bytes)
        );
        if self.unlisted_objects > 0 {
            details += &format!(", {} unlisted objects", self.unlisted_objects);
        }
        writeln!(f, "{}", WrappedLine(subject, details))?;
        for RemoteSegmentReport { key, first_offset, next_offset, bytes, .. } in
            self.segments.iter().flatten()
        {
            let last = next_offset - 1;
            let bytes = HumanBytes(*bytes);
            writeln!(f, "          {key}: offsets {first_offset} to {last}, {bytes}")?;
        }
        self.gaps.iter().try_for_each(|gap| writeln!(f, "          {gap} are recorded as lost"))?;
        for DivergedManifest { key, first_offset, next_offset } in &self.kept {
            writeln!(
                f,
                "          {key} keeps another history: first offset {first_offset}, next offset {next_offset}"
            )?;
        }
        self.faults
            .iter()
            .try_for_each(|fault| writeln!(f, "          {} {}", fault.key, fault.detail))
    }
}
