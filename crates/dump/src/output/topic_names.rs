//! The names of a topic and its stream, as text and as JSON fields.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// The names that the catalog has for a partition's stream and topic.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TopicNames {
    pub(crate) stream_name: String,
    pub(crate) topic_name: String,
    /// The names of the topic's consumer groups, by id.
    #[serde(skip)]
    pub(crate) groups: BTreeMap<u32, String>,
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
