//! A typed update of the settings that can be changed on an existing topic.

use std::time::Duration;

use corelog_format::{Compression, OptionsBuilder};

use super::option::{NO_LIMIT, TopicOption};
use super::value::OptionValue;
use super::{OptionError, TopicConfig, TopicOptions, validate_expiry};

/// Changes for [`Catalog::alter_topic`](crate::streams::Catalog::alter_topic). Settings that are
/// not set here are unchanged. The other fields of [`TopicConfig`] are fixed at creation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use = "an update does nothing until it is passed to `Catalog::alter_topic`"]
pub struct TopicUpdate {
    pub(crate) name: Option<String>,
    message_expiry: Option<Option<Duration>>,
    max_topic_size: Option<Option<u64>>,
    compression_algorithm: Option<Compression>,
    /// Whether the size limit selects the segment size even if the current one is within it.
    selects_segment_size: bool,
}

impl TopicUpdate {
    /// An update that changes nothing.
    pub fn new() -> TopicUpdate {
        TopicUpdate::default()
    }

    /// Renames the topic.
    pub fn name(self, name: impl Into<String>) -> TopicUpdate {
        TopicUpdate { name: Some(name.into()), ..self }
    }

    /// Sets [`TopicConfig::message_expiry`]; `None` means never.
    pub fn message_expiry(self, expiry: impl Into<Option<Duration>>) -> TopicUpdate {
        TopicUpdate { message_expiry: Some(expiry.into()), ..self }
    }

    /// Sets [`TopicConfig::max_topic_size`], in bytes; `None` means unlimited. A limit below the
    /// segment size lowers that size, unless it was set explicitly. It then follows later limits too.
    pub fn max_topic_size(self, bytes: impl Into<Option<u64>>) -> TopicUpdate {
        TopicUpdate { max_topic_size: Some(bytes.into()), ..self }
    }

    /// Sets [`TopicConfig::compression_algorithm`].
    pub fn compression_algorithm(self, algorithm: Compression) -> TopicUpdate {
        TopicUpdate { compression_algorithm: Some(algorithm), ..self }
    }

    /// Like [`TopicUpdate::max_topic_size`], but always selects the segment size that suits the limit.
    pub(crate) fn size_limit_and_segments(self, bytes: Option<u64>) -> TopicUpdate {
        TopicUpdate { selects_segment_size: true, ..self.max_topic_size(bytes) }
    }

    /// Returns `current` with the segment size that it has after this update.
    pub(crate) fn resize_segments(
        &self,
        current: &TopicOptions,
    ) -> Result<TopicOptions, OptionError> {
        let options = match self.max_topic_size {
            Some(limit) if self.selects_segment_size || current.has_segments_for_limit() => {
                current.with_segments_for_limit(limit)
            }
            limit => current.with_segments_within(limit.flatten()),
        };
        if self.selects_segment_size || options.has_selected_segment_size() {
            options.check_share_of_limit(self.max_topic_size.flatten())?;
        }
        Ok(options)
    }

    /// Returns the equivalent options block for a topic with `current` settings. Values are
    /// validated here, as at creation, because in a block 0 would silently mean "unchanged".
    pub(crate) fn to_options_block(
        &self,
        current: &TopicConfig,
    ) -> Result<OptionsBuilder, OptionError> {
        let mut patch = OptionsBuilder::new();
        let mut set = |option: TopicOption, parsed: OptionValue| {
            patch.push(option.key(), parsed.to_canonical(option)).expect("three short options fit");
        };
        if let Some(expiry) = self.message_expiry {
            validate_expiry(expiry)?;
            let us = expiry.map_or(NO_LIMIT, |expiry| expiry.as_micros() as u64);
            set(TopicOption::MessageExpiry, OptionValue::Number(us));
        }
        if let Some(max_topic_size) = self.max_topic_size {
            TopicConfig { max_topic_size, ..current.clone() }.check_cross_option_constraints()?;
            set(TopicOption::MaxTopicSize, OptionValue::Number(max_topic_size.unwrap_or(NO_LIMIT)));
        }
        if let Some(algorithm) = self.compression_algorithm {
            set(TopicOption::CompressionAlgorithm, OptionValue::Compression(algorithm));
        }
        Ok(patch)
    }
}
