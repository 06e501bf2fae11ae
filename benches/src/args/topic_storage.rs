//! The flags that configure the topic's storage.

use clap::Args;

use super::units::DurationArg;
use crate::engine_adapter::TopicStorageOptions;
use crate::size::Size;

/// The topic's options. An option that is not given keeps the engine's default.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Topic options")]
pub(crate) struct TopicStorageArgs {
    /// Make every append durable before acknowledging it, regardless of --ack
    #[arg(long)]
    enforce_fsync: bool,

    /// Seal segments at this size: a multiple of 512 from 1MiB to 1GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_segment_size)]
    segment_size: Option<Size>,

    /// Start a write once this many messages are buffered
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16_777_216))]
    messages_required_to_save: Option<u32>,

    /// Start a write once this many bytes are buffered
    #[arg(long, value_name = "SIZE", value_parser = parse_write_threshold)]
    size_of_messages_required_to_save: Option<Size>,

    /// Start a write once data has been buffered for this long
    #[arg(long, value_name = "TIME", value_parser = parse_flush_after)]
    flush_after: Option<DurationArg>,

    /// Preallocate each segment in full when it is created
    #[arg(long)]
    preallocate: bool,

    /// Delete the oldest sealed segments while the topic exceeds this size
    #[arg(long, value_name = "SIZE")]
    retention_size: Option<Size>,

    /// Delete sealed segments older than this
    #[arg(long, value_name = "TIME")]
    retention_time: Option<DurationArg>,

    /// Serve polls without verifying checksums
    #[arg(long)]
    no_verify_reads: bool,
}

impl TopicStorageArgs {
    /// Returns the topic options that the flags select.
    pub(super) fn options(&self) -> TopicStorageOptions {
        TopicStorageOptions {
            enforce_fsync: self.enforce_fsync,
            preallocate_segments: self.preallocate,
            segment_bytes: self.segment_size.map(|size| size.0),
            messages_required_to_save: self.messages_required_to_save,
            size_of_messages_required_to_save: self
                .size_of_messages_required_to_save
                .map(|size| size.0),
            flush_after: self.flush_after.map(|time| time.0),
            max_topic_size: self.retention_size.map(|size| size.0),
            message_expiry: self.retention_time.map(|time| time.0),
            skips_read_verification: self.no_verify_reads,
        }
    }
}

fn parse_segment_size(text: &str) -> Result<Size, String> {
    let is_fit = |size: &Size| (1 << 20..=1 << 30).contains(&size.0) && size.0.is_multiple_of(512);
    let size = [Some(text.parse()?), Size::parse_like_fio(text)].into_iter().flatten().find(is_fit);
    size.ok_or_else(|| "expected a multiple of 512 from 1MiB to 1GiB".to_owned())
}

fn parse_write_threshold(text: &str) -> Result<Size, String> {
    let size: Size = text.parse()?;
    if (1..=1 << 30).contains(&size.0) {
        Ok(size)
    } else {
        Err("expected a size from 1 byte to 1GiB".to_owned())
    }
}

fn parse_flush_after(text: &str) -> Result<DurationArg, String> {
    let time: DurationArg = text.parse()?;
    if (1..=60_000_000).contains(&time.0.as_micros()) {
        return Ok(time);
    }
    Err("expected a duration from 1us to 60s".to_owned())
}
