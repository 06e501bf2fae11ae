//! The configuration of a partition's log, and the resource limits that a shard's partitions share.

use std::path::PathBuf;
use std::time::Duration;

/// The smallest segment size that can be configured, in bytes.
pub const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// The largest segment size that can be configured, in bytes.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// The name of a marker by which an operator accepts the loss of a partition's files. If the marker
/// is placed in the partition's empty directory, the next opening succeeds without those files.
///
/// Opening a partition with the marker's path in place of its directory is the same as calling
/// `Partition::open_lost`.
pub const ACCEPT_LOSS: &str = corelog_format::ACCEPT_LOSS;

/// How one partition's log behaves. Fixed while the partition is open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// A segment that has reached this many bytes is sealed before the next batch; a batch is
    /// never split, so a sealed file is at most one batch longer.
    /// A multiple of 512 in 1 MiB..=1 GiB. Default 1 GiB.
    pub segment_bytes: u64,
    /// Whether every append is raised to `Ack::Durable`. Default false.
    pub enforce_fsync: bool,
    /// The number of buffered messages that triggers a write to the device. 1..=16,777,216. Default
    /// 1,024.
    pub messages_required_to_save: u32,
    /// The number of buffered bytes that triggers a write to the device. 1..=1 GiB. Default 1 MiB.
    pub size_of_messages_required_to_save: u64,
    /// Whether a segment's whole size is allocated when it is created, instead of in growing steps.
    /// Default false.
    pub preallocate_segments: bool,
    /// How long bytes stay buffered before their write is started. The delay is longer only if the
    /// device has reached its IOPS limit. Default 5 ms.
    pub flush_after: Duration,
    /// The spacing of index entries, in bytes of the log. The first batch that starts at or after
    /// each step gets an entry. 4 KiB..=1 GiB. Default 16 KiB.
    pub index_step: u64,
    /// Check both checksums of every batch that is read from the disk. Default true; false checks
    /// only the layout.
    pub verify_reads: bool,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            segment_bytes: SEGMENT_BYTES_MAX,
            enforce_fsync: false,
            messages_required_to_save: 1024,
            size_of_messages_required_to_save: 1 << 20,
            preallocate_segments: false,
            flush_after: Duration::from_millis(5),
            index_step: 16 << 10,
            verify_reads: true,
        }
    }
}

impl LogConfig {
    /// Checks that every option is within its limits, without touching any file. An error names the
    /// invalid option.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let within = |option, value: u64, min: u64, max: u64| {
            if (min..=max).contains(&value) {
                Ok(())
            } else {
                Err(ConfigError { option, value, min, max })
            }
        };
        within("segment_size", self.segment_bytes, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)?;
        if !self.segment_bytes.is_multiple_of(512) {
            let down = self.segment_bytes / 512 * 512;
            let option = "segment_size (a multiple of 512)";
            let value = self.segment_bytes;
            return Err(ConfigError { option, value, min: down, max: down + 512 });
        }
        let messages = u64::from(self.messages_required_to_save);
        within("messages_required_to_save", messages, 1, 16_777_216)?;
        let bytes = self.size_of_messages_required_to_save;
        within("size_of_messages_required_to_save", bytes, 1, 1 << 30)?;
        let flush_us = u64::try_from(self.flush_after.as_micros()).unwrap_or(u64::MAX);
        within("flush_after (microseconds)", flush_us, 1, 60_000_000)?;
        within("index_step", self.index_step, 4 << 10, 1 << 30)
    }

    /// Whether recovery takes a segment's length as evidence. Every writer of the segment must then
    /// sync an allocation before it writes there, so that no crash leaves the file too short, and
    /// sync the batches before it sets the exact length, so that no crash tears them below it.
    pub(crate) fn is_segment_length_evidence(&self) -> bool {
        self.enforce_fsync
    }
}

/// A partition's location on disk and its identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// An existing ancestor of `dir`. Missing directories between the two are created durably. If
    /// `root` equals `dir`, a missing directory is an error.
    pub root: PathBuf,
    /// The partition's directory.
    pub dir: PathBuf,
    /// The id that is stamped into every batch.
    pub partition_id: u32,
    /// A number that increases whenever the partition is purged or recreated. A directory of
    /// another incarnation is refused.
    pub incarnation: u64,
}

/// An option is out of range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{option} = {value} is not allowed: choose a value from {min} to {max}")]
pub struct ConfigError {
    /// The option's name.
    pub option: &'static str,
    /// The rejected value.
    pub value: u64,
    /// The smallest allowed value.
    pub min: u64,
    /// The largest allowed value.
    pub max: u64,
}

/// The resource limits that all partitions of one shard share. They are fixed at startup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedLimits {
    /// The size of the read cache, in bytes. It holds recently written buffers, and data that was
    /// read or read ahead from files. Each of the two kinds is guaranteed half of it. Default 32
    /// MiB.
    pub cache_bytes: usize,
    /// The maximum number of files that are kept open for reading segments. A sixteenth as many
    /// are kept open for commits. Default 256.
    pub open_files: usize,
    /// The maximum number of open files of active segments. If more partitions are being appended
    /// to, a partition without I/O in flight closes its file, and reopens it for its next append.
    /// Default 1,024.
    pub active_files: usize,
    /// The largest single write, in bytes: a power of two, at least 4 KiB. Default 1 MiB.
    pub write_bytes: usize,
    /// The maximum number of writes in flight for one partition. Default 8.
    pub writes_in_flight: usize,
    /// The limit on the bytes of writes in flight. A write starts only below this limit, however
    /// fast the device is. Hung writes do not count. Default 8 MiB.
    pub flying_bytes: usize,
    /// The largest single read for a poll, in bytes: a power of two, at least 4 KiB. A longer batch
    /// or index step is still read whole. While reads queue for the device, a read of which one
    /// poll returns every batch may be twice as large. Default 1 MiB.
    pub read_bytes: usize,
    /// The bytes that are read ahead of one sequential reader; 0 disables read-ahead. All readers
    /// together use at most half of `cache_bytes`. Default 4 MiB.
    pub read_ahead_bytes: usize,
    /// The bytes of buffers that polls may hold while they wait for further reads. Above this
    /// limit, a poll returns the messages that it already has. Default 32 MiB.
    pub held_bytes: usize,
    /// The maximum number of consumers and groups with a stored offset in one partition, at most
    /// 1,048,573. Default 10,000.
    pub consumers: usize,
    /// The maximum number of indexes of sealed segments in memory, across all partitions.
    /// Default 64.
    pub loaded_indexes: usize,
}

impl Default for SharedLimits {
    fn default() -> Self {
        SharedLimits {
            cache_bytes: 32 << 20,
            open_files: 256,
            active_files: 1024,
            write_bytes: 1 << 20,
            writes_in_flight: 8,
            flying_bytes: 8 << 20,
            read_bytes: 1 << 20,
            read_ahead_bytes: 4 << 20,
            held_bytes: 32 << 20,
            consumers: 10_000,
            loaded_indexes: 64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_outside_its_range_is_rejected_with_an_error_that_names_the_option() {
        type OptionSetter = fn(&mut LogConfig, u64);
        let options: &[(&str, OptionSetter, u64, u64)] = &[
            ("segment_size", |c, v| c.segment_bytes = v, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            (
                "messages_required_to_save",
                |c, v| c.messages_required_to_save = u32::try_from(v).unwrap(),
                1,
                16_777_216,
            ),
            (
                "size_of_messages_required_to_save",
                |c, v| c.size_of_messages_required_to_save = v,
                1,
                1 << 30,
            ),
            ("flush_after", |c, v| c.flush_after = Duration::from_micros(v), 1, 60_000_000),
            ("index_step", |c, v| c.index_step = v, 4096, 1 << 30),
        ];
        for (name, set, min, max) in options {
            for (value, is_valid) in
                [(min - 1, false), (*min, true), (*max, true), (max + 1, false), (0, false)]
            {
                let mut config = LogConfig::default();
                set(&mut config, value);
                let result = config.validate();
                assert_eq!(result.is_ok(), is_valid, "{name} = {value}");
                if let Err(error) = result {
                    assert!(error.to_string().starts_with(name), "{error}");
                }
            }
        }
    }

    #[test]
    fn a_segment_size_that_is_not_a_multiple_of_512_is_refused() {
        let config = LogConfig { segment_bytes: SEGMENT_BYTES_MIN + 1, ..LogConfig::default() };
        assert!(config.validate().unwrap_err().to_string().contains("multiple of 512"));
    }
}
