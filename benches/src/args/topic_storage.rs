//! The flags that configure the topic's storage.

use clap::Args;

use super::units::DurationArg;
use crate::engine_adapter::TopicStorageOptions;
use crate::size::Size;

/// The topic's options. An option that is not given keeps the engine's default.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Topic options")]
pub(crate) struct TopicStorageArgs {
    /// Seal segments at this size: a multiple of 512 from 1MiB to 1GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_segment_size)]
    segment_size: Option<Size>,

    /// Delete the oldest sealed segments while the topic exceeds this size
    #[arg(long, value_name = "SIZE")]
    retention_size: Option<Size>,

    /// Delete sealed segments older than this
    #[arg(long, value_name = "TIME")]
    retention_time: Option<DurationArg>,
}

impl TopicStorageArgs {
    /// Returns the topic options that the flags select.
    pub(super) fn options(&self) -> TopicStorageOptions {
        TopicStorageOptions {
            segment_bytes: self.segment_size.map(|size| size.0),
            max_topic_size: self.retention_size.map(|size| size.0),
            message_expiry: self.retention_time.map(|time| time.0),
        }
    }
}

pub(super) fn parse_segment_size(text: &str) -> Result<Size, String> {
    let is_fit = |size: &Size| (1 << 20..=1 << 30).contains(&size.0) && size.0.is_multiple_of(512);
    let size = [Some(text.parse()?), Size::parse_like_fio(text)].into_iter().flatten().find(is_fit);
    size.ok_or_else(|| "expected a multiple of 512 from 1MiB to 1GiB".to_owned())
}
