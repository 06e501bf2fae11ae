//! The builder's options for the journal.

use corelog_format::{JOURNAL_BYTES_MAX, JOURNAL_BYTES_MIN};

use super::EngineBuilder;
use crate::lifecycle::journals::JournalSettings;
use crate::limits::InvalidLimit;
use crate::machine::Resources;

/// The default size of each journal.
const DEFAULT_JOURNAL_BYTES: usize = 256 << 20;

impl EngineBuilder {
    /// Whether partitions stay writable after a journal was lost. This is for a [state
    /// machine](Self::state_machine), whose embedder restores the lost batches from its own log,
    /// such as Raft's.
    pub fn accept_journal_loss(mut self, accept: bool) -> Self {
        self.partition_open_settings.accept_journal_loss = accept;
        self
    }

    /// Gives each shard a journal, which takes the small batches of all its partitions in one write
    /// and one sync. They reach their segments later, many at a time, so they are written twice.
    /// Default false.
    ///
    /// The journal takes batches below 64 KiB while that is cheaper for the device than writing
    /// them to their segments, or as [`Self::journal_above`] describes. Acknowledgements give the
    /// same guarantees as without it. A new partition gets its directory on first use.
    ///
    /// It may be turned on or off at any start, because every start replays the journals that it
    /// finds. Older releases refuse the directory until it has been opened without the journal. A
    /// replica can use it only as a [state machine](Self::state_machine).
    pub fn journal(mut self, journal: bool) -> Self {
        self.is_journal_enabled = journal;
        self
    }

    /// Allocates the [journal](Self::journal) only when journalling small batches first becomes
    /// cheaper for the device than writing them to their segments, and uses it only while that
    /// remains true. No effect with `journal(true)` or on a [replica](Self::replica). Default
    /// false.
    ///
    /// So that other programs can read the files, directories are created immediately, and a
    /// partition's batches are copied to its segment on a flush and when its traffic stops. The
    /// journals take at most a sixteenth of the free space. On a [state
    /// machine](Self::state_machine), a flush with `Ack::Durable` does not copy them.
    pub fn journal_on_demand(mut self, on_demand: bool) -> Self {
        self.journal_on_demand = on_demand;
        self
    }

    /// The size of each shard's journal, from 256 KiB to 4 GiB, rounded down to 4 KiB. It takes that much
    /// disk space and up to that much memory. More partitions need more for the same speed. Default
    /// 256 MiB, or less so that all journals take at most an eighth of the memory.
    pub fn journal_bytes(mut self, bytes: usize) -> Self {
        self.journal_bytes = Some(bytes);
        self
    }

    /// A shard uses its journal while more than this number of its partitions receive small
    /// batches. What counts as small depends on the acknowledgement level: below 64 KiB at
    /// `Durable`, an average below 16 KiB at `Written`, and an average below 8 KiB at `Appended`.
    /// With 0, the journal takes every batch that fits. By default the threshold is 8, and the
    /// journal also takes batches whenever that is cheaper for the device.
    pub fn journal_above(mut self, partitions: usize) -> Self {
        self.unjournaled_partitions_max = Some(partitions);
        self
    }

    pub(super) fn journal_settings(
        &self,
        resources: &Resources,
        shards: usize,
    ) -> Result<Option<JournalSettings>, InvalidLimit> {
        let (min, max) = (JOURNAL_BYTES_MIN as usize, JOURNAL_BYTES_MAX as usize);
        let default = (resources.memory_bytes / 8 / shards).clamp(min, DEFAULT_JOURNAL_BYTES);
        let value = self.journal_bytes.unwrap_or(default);
        if !(min..=max).contains(&value) {
            let allowed = format!("a value from {min} (256 KiB) to {max} (4 GiB)");
            return Err(InvalidLimit { option: "journal_bytes", value, allowed });
        }
        if self.is_journal_enabled && self.is_replica {
            let allowed = "either `journal` or `replica`".to_owned();
            return Err(InvalidLimit { option: "journal_bytes", value, allowed });
        }
        let bytes = corelog_io::align_down(value as u64);
        let is_automatic = self.journal_on_demand && !self.is_journal_enabled && !self.is_replica;
        let settings = JournalSettings {
            file_bytes: bytes,
            unjournaled_partitions_max: self.unjournaled_partitions_max,
            is_created_on_demand: is_automatic,
        };
        Ok((self.is_journal_enabled || is_automatic).then_some(settings))
    }
}
