//! What a partition knows of its topic's consumer groups.

use std::sync::Arc;

/// A consumer group of a partition's topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSettings {
    /// The group's id.
    pub id: u32,
    /// The group's name, for error messages.
    pub name: Arc<str>,
    /// Where it holds retention without a stored offset.
    pub hold: InitialHold,
}

/// The partitions in which a group keeps retention from deleting anything until it has stored an
/// offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InitialHold {
    /// No partition, as for the groups that releases up to 0.1.6 created.
    Nowhere,
    /// Every partition, including those that are added later.
    Everywhere,
    /// These partitions, of which there is at least one.
    Partitions(Arc<[u32]>),
}

impl InitialHold {
    /// Whether the group holds retention in `partition`.
    pub fn covers(&self, partition: u32) -> bool {
        match self {
            InitialHold::Nowhere => false,
            InitialHold::Everywhere => true,
            InitialHold::Partitions(partitions) => partitions.contains(&partition),
        }
    }
}
