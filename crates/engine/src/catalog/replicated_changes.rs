//! Builds plans from rows that another node has planned or exported. Does no I/O.

use std::collections::HashSet;
use std::sync::Arc;

use corelog_io::sort;
use corelog_shard::PartitionId;

use super::plan::{DirectoryCreation, PartitionIncarnation};
use super::row::Row;
use super::{
    CatalogError, CatalogModel, ChangeError, ChangePlan, EndedIncarnation, remote_encoding,
};

impl CatalogModel {
    /// Encodes `plan` for the replicas. The first row is the log index at which it was planned.
    pub(crate) fn encode_proposal(&self, plan: &ChangePlan) -> Vec<u8> {
        let base =
            remote_encoding::encode(&[Row::AppliedLogIndex(self.applied_log_index.unwrap_or(0))]);
        [base, remote_encoding::encode(&plan.rows)].concat()
    }

    /// Encodes the rows that are the same on all replicas.
    pub(crate) fn export_replicated_rows(&self) -> Vec<u8> {
        let mut rows = self.rows();
        rows.extend(self.applied_log_index.is_none().then_some(Row::AppliedLogIndex(0)));
        remote_encoding::encode(&rows)
    }

    /// Returns the plan for rows from [`CatalogModel::encode_proposal`] at `index` of the log. The
    /// plan is empty if they were already applied.
    pub(crate) fn plan_from_proposal(
        &self,
        index: u64,
        bytes: &[u8],
    ) -> Result<ChangePlan, ChangeError> {
        if self.applied_log_index >= Some(index) {
            return Ok(ChangePlan::default());
        }
        let mut rows = remote_encoding::decode(bytes, CatalogError::damaged)?;
        match rows.first_mut() {
            Some(Row::AppliedLogIndex(base)) if self.applied_log_index == Some(*base) => {
                *base = index
            }
            _ => return Err(ChangeError::Outdated),
        }
        let ended = rows.iter().filter_map(|row| match row {
            Row::Partition { id, .. } => {
                Some(EndedIncarnation { id: *id, incarnation: self.incarnation(*id)? })
            }
            _ => None,
        });
        let ended = ended.collect();
        Ok(self.plan_from_replicated_rows(rows, ended))
    }

    /// The plan that makes this catalog equal to an exported one.
    pub(crate) fn plan_import(&self, bytes: &[u8]) -> Result<ChangePlan, ChangeError> {
        let imported = remote_encoding::decode(bytes, CatalogError::damaged)?;
        let target =
            CatalogModel::load(imported.clone(), Arc::default()).map_err(CatalogError::damaged)?;
        let incarnations = self
            .partition_entries()
            .into_iter()
            .map(|it| EndedIncarnation { id: it.id, incarnation: it.incarnation });
        let ended = incarnations
            .filter(|candidate| target.incarnation(candidate.id) != Some(candidate.incarnation));
        // Remove every row before inserting the imported rows, because items may have swapped
        // names.
        let removals = self.rows().into_iter().rev().filter_map(|row| match row {
            Row::Stream { id, .. } => Some(Row::Stream { id, record: None }),
            Row::Topic { stream, id, .. } => Some(Row::Topic { stream, id, record: None }),
            Row::Partition { id, .. } => Some(Row::Partition { id, record: None }),
            Row::Group { stream, topic, id, .. } => {
                Some(Row::Group { stream, topic, id, record: None })
            }
            _ => None,
        });
        Ok(self.plan_from_replicated_rows(removals.chain(imported).collect(), ended.collect()))
    }

    fn plan_from_replicated_rows(
        &self,
        mut rows: Vec<Row>,
        ended: Vec<EndedIncarnation>,
    ) -> ChangePlan {
        // Incarnations from another node may be lower than the next incarnation that this node
        // would issue.
        let lowest = self.new_incarnations(&rows).map(|new| new.incarnation).min();
        rows.extend(
            lowest
                .filter(|lowest| *lowest < self.dirs_created_below_incarnation)
                .map(Row::DirectoriesCreatedBelowIncarnation),
        );
        rows.extend(ended.iter().copied().map(Row::DirectoryTombstone));
        ChangePlan { rows, ended_incarnations: ended, ..ChangePlan::default() }
    }

    /// Returns the incarnations in `rows` that this catalog does not have yet.
    fn new_incarnations<'a>(
        &'a self,
        rows: &'a [Row],
    ) -> impl Iterator<Item = PartitionIncarnation> {
        let put = rows.iter().filter_map(|row| match row {
            Row::Partition { id, record: Some(record) } => {
                Some(PartitionIncarnation { id: *id, incarnation: record.incarnation })
            }
            _ => None,
        });
        put.filter(|it| self.incarnation(it.id) != Some(it.incarnation))
    }
}

/// The partitions that a replicated plan creates, and the topics that it changes. Their settings
/// are known only after its rows are applied to the model.
pub(crate) struct AffectedItems {
    created_partitions: Vec<PartitionId>,
    /// Sorted, and without duplicates.
    changed_topic_ids: Vec<(u32, u32)>,
}

impl ChangePlan {
    /// Collects the items that this replicated plan affects. Also marks the directories of new
    /// partitions as pending, if they are created on first use.
    pub(crate) fn collect_affected_items(
        self,
        model: &CatalogModel,
        creation: DirectoryCreation,
    ) -> (AffectedItems, ChangePlan) {
        let (created_partitions, incarnations): (_, Vec<u64>) =
            model.new_incarnations(&self.rows).map(|new| (new.id, new.incarnation)).unzip();
        let topics = self.rows.iter().filter_map(|row| match *row {
            Row::Topic { stream, id: topic, .. } | Row::Group { stream, topic, .. } => {
                Some((stream, topic))
            }
            _ => None,
        });
        let mut changed_topic_ids = Vec::from_iter(topics);
        sort::ascending(&mut changed_topic_ids);
        changed_topic_ids.dedup();
        let affected = AffectedItems { created_partitions, changed_topic_ids };
        let mut plan = self.with_pending_directory_marks(model, DirectoryCreation::Immediate);
        plan.rows.extend(
            incarnations
                .into_iter()
                .filter(|_| creation == DirectoryCreation::OnFirstUse)
                .map(Row::DirectoryCreationPending),
        );
        (affected, plan)
    }
}

impl AffectedItems {
    /// Adds to `plan` the partitions to open and to notify. `model` must already include the plan's
    /// rows.
    pub(crate) fn add_to_plan(self, model: &CatalogModel, plan: &mut ChangePlan) {
        plan.created_partitions =
            self.created_partitions.iter().filter_map(|id| model.partition_entry(*id)).collect();
        let created_partitions: HashSet<_> = self.created_partitions.into_iter().collect();
        for (stream, id) in self.changed_topic_ids {
            let Some(topic) = model.streams.get(stream).and_then(|it| it.topics.get(id)) else {
                continue;
            };
            let kept = topic
                .partition_entries(stream, id, 0)
                .filter(|entry| !created_partitions.contains(&entry.id));
            plan.retention_and_group_updates
                .extend(kept.map(|entry| (entry.id, entry.retention_and_groups)));
        }
    }
}
