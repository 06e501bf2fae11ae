//! The builder's options for the journal.

use corelog_format::{JOURNAL_BYTES_MAX, JOURNAL_BYTES_MIN};

use super::EngineBuilder;
use crate::lifecycle::journals::JournalSettings;
use crate::limits::InvalidLimit;
use crate::machine::Resources;

/// The default size of each journal.
const DEFAULT_JOURNAL_BYTES: usize = 256 << 20;

/// When the journals are created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalMode {
    Off,
    OnDemand,
    /// At startup, in their full size.
    Allocated,
}

impl EngineBuilder {
    /// Whether partitions stay writable after a journal was lost. This is for a [state
    /// machine](Self::state_machine), whose embedder restores the lost batches from its own log,
    /// such as Raft's.
    pub fn accept_journal_loss(mut self, accept: bool) -> Self {
        self.partition_open_settings.accept_journal_loss = accept;
        self
    }

    /// With true, allocates each shard's journal in full at startup, and gives a new partition its
    /// directory on first use. With false, no journal is used. By default, the journal is
    /// [created on demand](Self::journal_on_demand).
    ///
    /// A journal takes the batches below 64 KiB of all the shard's partitions in one synced write.
    /// They reach their segments later, many at a time. It takes durable batches, and others while
    /// that is cheaper for the device. Acknowledgements give the same guarantees as without it.
    ///
    /// It may be turned on or off at any start, because every start replays the journals that it
    /// finds. A replica can use it only as a [state machine](Self::state_machine).
    pub fn journal(mut self, journal: bool) -> Self {
        self.journal_mode = if journal { JournalMode::Allocated } else { JournalMode::Off };
        self
    }

    /// Whether a small [journal](Self::journal) is created once the load benefits from it, and grows
    /// with that load. No effect after `journal(true)` or on a [replica](Self::replica). Default
    /// true.
    ///
    /// So that other programs can read the files, a partition's batches are copied to its segment on
    /// a flush and when its traffic stops. The journals take at most a sixteenth of the free space.
    /// On a [state machine](Self::state_machine), a flush with `Ack::Durable` does not copy them.
    pub fn journal_on_demand(mut self, on_demand: bool) -> Self {
        if self.journal_mode != JournalMode::Allocated {
            self.journal_mode = if on_demand { JournalMode::OnDemand } else { JournalMode::Off };
        }
        self
    }

    /// The size to which each shard's journal grows, from 256 KiB to 4 GiB, rounded down to 4 KiB. It
    /// takes up to that much disk space and memory. More partitions need more for the same speed.
    /// Default 256 MiB, or less so that all journals take at most an eighth of the memory.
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
        let min = JOURNAL_BYTES_MIN as usize;
        let max = JOURNAL_BYTES_MAX as usize;
        let default = (resources.memory_bytes / 8 / shards).clamp(min, DEFAULT_JOURNAL_BYTES);
        let value = self.journal_bytes.unwrap_or(default);
        if !(min..=max).contains(&value) {
            let allowed = format!("a value from {min} (256 KiB) to {max} (4 GiB)");
            return Err(InvalidLimit { option: "journal_bytes", value, allowed });
        }
        if self.journal_mode == JournalMode::Allocated && self.is_replica {
            let allowed = "either `journal` or `replica`".to_owned();
            return Err(InvalidLimit { option: "journal_bytes", value, allowed });
        }
        let bytes = corelog_io::align_down(value as u64);
        let settings = JournalSettings {
            file_bytes: bytes,
            unjournaled_partitions_max: self.unjournaled_partitions_max,
            is_created_on_demand: self.journal_mode == JournalMode::OnDemand,
        };
        Ok((self.journal_mode != JournalMode::Off && !self.is_replica).then_some(settings))
    }
}
