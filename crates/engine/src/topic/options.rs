//! A topic's options: the effective values, and which of them were set explicitly.
//!
//! Creating a topic fills absent options with their defaults, and stores all values. An update
//! changes only the options that it names. The effective values are a [`TopicConfig`]. The explicit
//! values are kept separately, in the form in which they are reported to clients.

use std::time::Duration;

use corelog_format::{HeaderValue, OptionsBlock, OptionsBuilder};
use corelog_io::sort::VecMap;
use corelog_storage::{Policy, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};

use super::error::OptionError;
use super::option::{DURABILITY_PERSISTED, NO_LIMIT, OptionKeys, TopicOption};
use super::value::OptionValue;
use super::{PREALLOCATED_BYTES_PER_TOPIC_MAX, TopicConfig};

/// A size limit selects segments of this fraction of a partition's share. The partition then exceeds its
/// share by at most that fraction, because the limit does not count the active segment.
const SEGMENTS_PER_SIZE_LIMIT: u64 = 8;
/// The smallest segments that a size limit selects. Smaller ones would delay appends too often.
const SEGMENT_BYTES_FOR_LIMIT_MIN: u64 = 256 << 10;
/// The size of a small log's segments, unless the segment size is set.
const FIRST_SEGMENT_BYTES: u64 = 16 << 20;

/// The options of a topic, with defaults filled in for those that were not set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicOptions {
    config: TopicConfig,
    explicitly_set_values: ExplicitKindAndBytesByKey,
    legacy_retention: LegacyRetention,
}

/// Flags for the retention options of a topic that was created with on-disk format 1, in which they
/// deleted less data. Each option keeps that meaning until it is next updated, so that an upgrade
/// deletes nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LegacyRetention {
    /// Whether `message_expiry` has its format 1 meaning, in which only sealed segments expire.
    pub(crate) active_segment_never_expires: bool,
    /// Whether `max_topic_size` has its format 1 meaning, in which each partition keeps at least
    /// one segment plus 64 MiB.
    pub(crate) has_legacy_minimum_size: bool,
}

/// The explicitly set options: the type code and bytes of each value, by key. Options blocks are
/// encoded in this order.
type ExplicitKindAndBytesByKey = VecMap<&'static str, (u8, Box<[u8]>)>;

impl TopicOptions {
    fn without_explicit_values(config: TopicConfig) -> Self {
        TopicOptions {
            config,
            explicitly_set_values: ExplicitKindAndBytesByKey::new(),
            legacy_retention: LegacyRetention::default(),
        }
    }

    /// Resolves the options block for a new topic with `partitions` partitions. Values are
    /// converted to their canonical types. A size or duration of 0 is treated as absent.
    ///
    /// # Errors
    /// An [`OptionError`] for an unknown key, an invalid value or conflicting values.
    pub fn resolve(partitions: u32, block: &OptionsBlock<'_>) -> Result<Self, OptionError> {
        let config = TopicConfig { partitions, ..TopicConfig::default() };
        let mut options = TopicOptions::without_explicit_values(config);
        for (key, value) in block.iter() {
            let option = parse_key(key)?;
            let parsed =
                option.parse_value(value).ok_or_else(|| invalid_value_error(option, value))?;
            if parsed == OptionValue::ServerDefault {
                continue;
            }
            if options.is_set_by_alias(option) && options.config.get(option) != parsed {
                let allowed = "the same for both: persisted is enforce_fsync = true";
                let found = "contradictory values".to_owned();
                return Err(OptionError::Value {
                    key: "durability, enforce_fsync",
                    found,
                    allowed,
                });
            }
            options.config.set(option, parsed);
            options.record_explicitly_set_value(option, parsed.to_canonical(option));
        }
        options.config.check_cross_option_constraints()?;
        Ok(options)
    }

    /// Returns these options updated with `block`. Its values are stored as given, and other
    /// options are unchanged. A value that means "the server's default" changes the reported value,
    /// but not the effective one.
    ///
    /// # Errors
    /// As [`TopicOptions::resolve`], and for a key that is fixed at creation.
    pub fn patched(&self, block: &OptionsBlock<'_>) -> Result<Self, OptionError> {
        let mut options = self.clone();
        for (key, value) in block.iter() {
            let option = parse_key(key)?;
            if !option.is_updatable() {
                return Err(OptionError::Fixed { key: option.key() });
            }
            let parsed =
                option.parse_value(value).ok_or_else(|| invalid_value_error(option, value))?;
            if parsed != OptionValue::ServerDefault {
                options.legacy_retention.active_segment_never_expires &=
                    option != TopicOption::MessageExpiry;
                options.legacy_retention.has_legacy_minimum_size &=
                    option != TopicOption::MaxTopicSize;
                options.config.set(option, parsed);
            }
            options.record_explicitly_set_value(option, value);
        }
        options.config.check_cross_option_constraints()?;
        Ok(options)
    }

    /// Returns these options with the segment size that suits a size limit of `limit` bytes, unless the
    /// segment size was set explicitly.
    pub(crate) fn with_segments_for_limit(&self, limit: Option<u64>) -> Self {
        let mut options = self.clone();
        if !self.has_explicit_segment_size() {
            let share = limit.unwrap_or(u64::MAX) / u64::from(self.config.partitions.max(1));
            let bytes =
                (share / SEGMENTS_PER_SIZE_LIMIT).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
            options.config.segment_bytes = bytes / 4096 * 4096;
        }
        options
    }

    /// Like [`TopicOptions::with_segments_for_limit`], but only if `limit` is below the segment size.
    pub(crate) fn with_segments_within(&self, limit: Option<u64>) -> Self {
        match limit.is_some_and(|limit| limit < self.config.segment_bytes) {
            true => self.with_segments_for_limit(limit),
            false => self.clone(),
        }
    }

    /// Whether the size limit has selected smaller segments than the default.
    pub(crate) fn has_segments_for_limit(&self) -> bool {
        let selected =
            self.with_segments_for_limit(self.config.max_topic_size).config.segment_bytes;
        selected == self.config.segment_bytes && selected < TopicConfig::default().segment_bytes
    }

    /// Fails if a partition's share of `limit` is below the segment size, because the topic could not
    /// stay near that limit. For a single partition, [`OptionError::TopicSize`] reports that.
    pub(crate) fn check_share_of_limit(&self, limit: Option<u64>) -> Result<(), OptionError> {
        let partitions = self.config.partitions;
        let least = self.config.segment_bytes * u64::from(partitions);
        match limit.filter(|limit| partitions > 1 && *limit < least) {
            Some(limit) => Err(OptionError::LimitTooLow { limit, partitions, least }),
            None => Ok(()),
        }
    }

    /// Whether some size limit has selected the segment size.
    pub(crate) fn has_selected_segment_size(&self) -> bool {
        !self.has_explicit_segment_size() && self.config.segment_bytes < SEGMENT_BYTES_MAX
    }

    fn has_explicit_segment_size(&self) -> bool {
        self.explicitly_set_values.contains_key(TopicOption::SegmentSize.key())
    }

    /// Returns the update that raises this topic's limits to those of `wanted`. Fails if `wanted`
    /// differs in any other way. A setting that has its default value there is not compared.
    pub(crate) fn update_to_match(&self, wanted: &Self) -> Result<super::TopicUpdate, OptionError> {
        let stored = &self.config;
        let default = TopicConfig::default();
        macro_rules! differs {
            ($field:ident) => {
                wanted.config.$field != default.$field && wanted.config.$field != stored.$field
            };
        }
        macro_rules! compare_fixed {
            ($($field:ident),*) => {{
                // Exhaustive, so that a new field cannot be forgotten.
                let TopicConfig {
                    partitions: _, compression_algorithm: _, message_expiry: _, max_topic_size: _,
                    segment_bytes: _, $($field: _),*
                } = default;
                [$((stringify!($field), differs!($field))),*]
            }};
        }
        let fixed = compare_fixed!(
            enforce_fsync,
            messages_required_to_save,
            size_of_messages_required_to_save,
            preallocate_segments,
            flush_after,
            index_step,
            verify_reads
        );
        let is_persisted = self.persisted_offsets() == Some(true);
        let others = [
            // A segment size that a size limit has selected is not a setting.
            ("segment_bytes", wanted.has_explicit_segment_size() && differs!(segment_bytes)),
            (
                TopicOption::ConsumerOffsetDurability.key(),
                wanted.persisted_offsets().is_some_and(|it| it != is_persisted),
            ),
        ];
        if let Some((key, _)) = fixed.into_iter().chain(others).find(|(_, differs)| *differs) {
            return Err(OptionError::Fixed { key });
        }
        let conflict = |key, remedy| Err(OptionError::Differs { key, remedy });
        if differs!(partitions) {
            return conflict("partitions", "`Catalog::add_partitions` or `remove_partitions`");
        }
        if differs!(compression_algorithm) {
            return conflict("compression_algorithm", "`Catalog::alter_topic`");
        }
        let mut update = super::TopicUpdate::new();
        let TopicConfig { max_topic_size, message_expiry, .. } = wanted.config;
        if differs!(max_topic_size) {
            if stored.max_topic_size.is_none_or(|it| Some(it) > max_topic_size) {
                return conflict(
                    "max_topic_size",
                    "`Topic::set_max_bytes`, which deletes messages",
                );
            }
            update = update.max_topic_size(max_topic_size);
        }
        if differs!(message_expiry) {
            if stored.message_expiry.is_none_or(|it| Some(it) > message_expiry) {
                return conflict("message_expiry", "`Topic::set_max_age`, which deletes messages");
            }
            update = update.message_expiry(message_expiry);
        }
        Ok(update)
    }

    /// The effective values.
    pub fn config(&self) -> &TopicConfig {
        &self.config
    }

    /// The values that were set explicitly, as an encoded options block, sorted by key.
    pub fn explicit(&self) -> Vec<u8> {
        let values = self.explicitly_set_values.iter();
        encode_options_block(
            values.map(|(key, (code, bytes))| (*key, HeaderValue::from_parts(*code, bytes))),
        )
    }

    /// The defaults of all options that were not set explicitly, as an encoded options block,
    /// sorted by key.
    pub fn derived(&self) -> Vec<u8> {
        self.blocks(OptionKeys::EnforceFsync).1
    }

    /// Returns two encoded options blocks: the explicitly set values, and the defaults of all other
    /// options. `keys` selects the option keys under which durability is reported.
    pub fn blocks(&self, keys: OptionKeys) -> (Vec<u8>, Vec<u8>) {
        let mut explicit = VecMap::new();
        let mut derived = VecMap::new();
        for option in keys.options() {
            let key = option.key();
            match self.explicitly_set_values.get(key) {
                Some((code, bytes)) => explicit.insert(key, HeaderValue::from_parts(*code, bytes)),
                None if self.is_set_by_alias(option) => {
                    explicit.insert(key, self.config.get(option).to_canonical(option))
                }
                None if option == TopicOption::SegmentSize => {
                    derived.insert(key, self.config.get(option).to_canonical(option))
                }
                None => derived.insert(key, option.default_value()),
            };
        }
        (encode_options_block(explicit.into_iter()), encode_options_block(derived.into_iter()))
    }

    /// Whether `consumer_offset_durability` is `persisted`; `None` if it was not given.
    pub(crate) fn persisted_offsets(&self) -> Option<bool> {
        let (_, value) =
            self.explicitly_set_values.get(TopicOption::ConsumerOffsetDurability.key())?;
        Some(**value == *DURABILITY_PERSISTED.as_bytes())
    }

    /// Whether `option` was set explicitly under its alias. `durability` and `enforce_fsync` are
    /// two keys for one setting.
    fn is_set_by_alias(&self, option: TopicOption) -> bool {
        let alias = match option {
            TopicOption::Durability => TopicOption::EnforceFsync,
            TopicOption::EnforceFsync => TopicOption::Durability,
            _ => return false,
        };
        self.explicitly_set_values.contains_key(alias.key())
    }

    /// Returns the engine-wide `policy` with this topic's settings applied.
    pub(crate) fn apply_to_policy(&self, mut policy: Policy) -> Policy {
        let size =
            self.config.max_topic_size.filter(|_| !self.legacy_retention.has_legacy_minimum_size);
        policy.sealed_bytes = size.map(|bytes| bytes / u64::from(self.config.partitions.max(1)));
        let is_fixed = self.has_explicit_segment_size()
            || self.config.preallocate_segments
            || self.legacy_retention != LegacyRetention::default();
        let mut segment_bytes = self.config.segment_bytes;
        if let Some(share) = policy.sealed_bytes
            && !is_fixed
            && self.has_selected_segment_size()
        {
            // The stored size has a higher minimum, and does not follow the number of partitions.
            let bytes = (share / SEGMENTS_PER_SIZE_LIMIT).max(SEGMENT_BYTES_FOR_LIMIT_MIN);
            segment_bytes = segment_bytes.min(bytes);
        }
        policy.segment_bytes = Some(segment_bytes);
        policy.first_segment_bytes = (!is_fixed).then_some(FIRST_SEGMENT_BYTES);
        policy.roll_by_age = !self.legacy_retention.active_segment_never_expires;
        policy.durable_offsets = self.persisted_offsets() == Some(true);
        policy
    }

    pub(crate) fn legacy_retention(&self) -> LegacyRetention {
        self.legacy_retention
    }

    pub(crate) fn with_legacy_retention(self, legacy: LegacyRetention) -> Self {
        TopicOptions { legacy_retention: legacy, ..self }
    }

    /// Rebuilds the options from their stored form. `explicit` is a block from
    /// [`TopicOptions::explicit`]. Returns `None` if it contains an unknown key.
    pub(crate) fn from_stored(config: TopicConfig, explicit: &OptionsBlock<'_>) -> Option<Self> {
        let mut options = TopicOptions::without_explicit_values(config);
        for (key, value) in explicit.iter() {
            options.record_explicitly_set_value(TopicOption::from_key(key)?, value);
        }
        Some(options)
    }

    pub(crate) fn set_partition_count(&mut self, partitions: u32) {
        self.config.partitions = partitions;
    }

    fn record_explicitly_set_value(&mut self, option: TopicOption, value: HeaderValue<'_>) {
        let mut field = Vec::new();
        value.encode(&mut field).expect("decoded and canonical values can be encoded");
        // Strip the header of the encoding `[kind: 1][length: 4][data]`.
        let data = field.split_off(5).into_boxed_slice();
        self.explicitly_set_values.insert(option.key(), (value.code(), data));
    }
}

/// Values that differ from their defaults count as explicitly set.
impl From<TopicConfig> for TopicOptions {
    fn from(config: TopicConfig) -> Self {
        let defaults = TopicConfig::default();
        let mut options = TopicOptions::without_explicit_values(config);
        for option in OptionKeys::EnforceFsync.options() {
            let value = options.config.get(option);
            if value != defaults.get(option) {
                options.record_explicitly_set_value(option, value.to_canonical(option));
            }
        }
        options
    }
}

impl TopicConfig {
    fn get(&self, option: TopicOption) -> OptionValue {
        match option {
            TopicOption::CompressionAlgorithm => {
                OptionValue::Compression(self.compression_algorithm)
            }
            TopicOption::MessageExpiry => {
                let us = self.message_expiry.map_or(NO_LIMIT, |expiry| expiry.as_micros() as u64);
                OptionValue::Number(us)
            }
            TopicOption::MaxTopicSize => {
                OptionValue::Number(self.max_topic_size.unwrap_or(NO_LIMIT))
            }
            TopicOption::SegmentSize => OptionValue::Number(self.segment_bytes),
            TopicOption::EnforceFsync | TopicOption::Durability => {
                OptionValue::Flag(self.enforce_fsync)
            }
            TopicOption::ConsumerOffsetDurability => OptionValue::ServerDefault,
            TopicOption::MessagesRequiredToSave => {
                OptionValue::Number(self.messages_required_to_save.into())
            }
            TopicOption::SizeOfMessagesRequiredToSave => {
                OptionValue::Number(self.size_of_messages_required_to_save)
            }
            TopicOption::PreallocateSegments => OptionValue::Flag(self.preallocate_segments),
        }
    }

    fn set(&mut self, option: TopicOption, parsed: OptionValue) {
        let limit = |number| (number != NO_LIMIT).then_some(number);
        match (option, parsed) {
            (TopicOption::CompressionAlgorithm, OptionValue::Compression(algorithm)) => {
                self.compression_algorithm = algorithm;
            }
            (TopicOption::MessageExpiry, OptionValue::Number(us)) => {
                self.message_expiry = limit(us).map(Duration::from_micros);
            }
            (TopicOption::MaxTopicSize, OptionValue::Number(bytes)) => {
                self.max_topic_size = limit(bytes);
            }
            (TopicOption::SegmentSize, OptionValue::Number(bytes)) => self.segment_bytes = bytes,
            (TopicOption::EnforceFsync | TopicOption::Durability, OptionValue::Flag(flag)) => {
                self.enforce_fsync = flag
            }
            // This option is stored only among the explicit values, because the public
            // `TopicConfig` cannot gain a field.
            (TopicOption::ConsumerOffsetDurability, _) => {}
            (TopicOption::MessagesRequiredToSave, OptionValue::Number(messages)) => {
                self.messages_required_to_save =
                    u32::try_from(messages).expect("checked against its maximum");
            }
            (TopicOption::SizeOfMessagesRequiredToSave, OptionValue::Number(bytes)) => {
                self.size_of_messages_required_to_save = bytes;
            }
            (TopicOption::PreallocateSegments, OptionValue::Flag(flag)) => {
                self.preallocate_segments = flag;
            }
            (option, parsed) => unreachable!("{} does not mean {parsed:?}", option.key()),
        }
    }

    pub(crate) fn check_cross_option_constraints(&self) -> Result<(), OptionError> {
        let segment_size = self.segment_bytes;
        if let Some(max_topic_size) = self.max_topic_size
            && max_topic_size < segment_size
        {
            return Err(OptionError::TopicSize { max_topic_size, segment_size });
        }
        let partitions = self.partitions;
        let reserved = segment_size.saturating_mul(partitions.into());
        if self.preallocate_segments && reserved > PREALLOCATED_BYTES_PER_TOPIC_MAX {
            return Err(OptionError::Preallocation { segment_size, partitions });
        }
        Ok(())
    }
}

fn parse_key(key: &str) -> Result<TopicOption, OptionError> {
    TopicOption::from_key(key).ok_or_else(|| OptionError::Unknown { key: key.to_owned() })
}

fn invalid_value_error(option: TopicOption, value: HeaderValue<'_>) -> OptionError {
    let key = option.key();
    let allowed = option.allowed_values_description();
    OptionError::Value { key, found: format!("{value:?}"), allowed }
}

fn encode_options_block<'a>(
    values: impl Iterator<Item = (&'static str, HeaderValue<'a>)>,
) -> Vec<u8> {
    let mut block = OptionsBuilder::new();
    for (key, value) in values {
        block.push(key, value).expect("a few keys of known length");
    }
    block.block().bytes().to_vec()
}
