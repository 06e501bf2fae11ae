//! The names of a topic and its stream, as text and as JSON fields.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Serialize, Serializer};

/// The names that the catalog has for a partition's stream and topic.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct TopicNames {
    /// Present if the catalog has it.
    pub(crate) stream_name: String,
    /// Present if the catalog has it.
    pub(crate) topic_name: String,
    /// The names of the topic's consumer groups, by id.
    #[serde(skip)]
    pub(crate) groups: BTreeMap<u32, String>,
}

impl TopicNames {
    /// Returns ` (stream/topic)`, or nothing if the names are unknown.
    pub(crate) fn in_parentheses(names: Option<&TopicNames>) -> String {
        names.map(|names| format!(" ({names})")).unwrap_or_default()
    }
}

/// `stream/topic`. A name that is not one plain word is quoted and escaped.
impl fmt::Display for TopicNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (separator, name) in [("", &self.stream_name), ("/", &self.topic_name)] {
            match name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)) {
                true => write!(f, "{separator}{name}")?,
                false => write!(f, "{separator}{name:?}")?,
            }
        }
        Ok(())
    }
}

/// Serialises shared names, for which serde needs a feature.
pub(crate) fn serialize_shared<S: Serializer>(
    names: &Option<Arc<TopicNames>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    names.as_deref().serialize(serializer)
}
