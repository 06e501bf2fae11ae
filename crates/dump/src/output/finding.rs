//! The findings that the reports on segments, partitions and journals list.

use schemars::JsonSchema;
use serde::Serialize;

/// An anomaly that is not damage in the messages.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Finding {
    /// A stable identifier.
    #[serde(rename = "finding")]
    pub(crate) kind: &'static str,
    #[serde(flatten)]
    pub(crate) batch: Option<BatchPosition>,
    /// A human-readable description.
    pub(crate) detail: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct BatchPosition {
    /// The file position, if the finding concerns one batch.
    pub(crate) position: u64,
    /// The offset of that batch.
    pub(crate) offset: u64,
}

impl Finding {
    pub(crate) fn new(kind: &'static str, detail: impl Into<String>) -> Finding {
        Finding { kind, batch: None, detail: detail.into() }
    }
}
