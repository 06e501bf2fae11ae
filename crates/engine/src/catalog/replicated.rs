//! Plans from rows that another node has planned or exported. Pure.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use corelog_shard::PartitionId;

use super::row::Row;
use super::{CatalogError, ChangeError, Ended, Model, Plan, remote};

impl Model {
    /// `plan` for every replica. It begins with the position that it was planned at.
    pub(crate) fn proposed(&self, plan: &Plan) -> Vec<u8> {
        let base = remote::encode(&[Row::Applied(self.applied.unwrap_or(0))]);
        [base, remote::encode(&plan.rows)].concat()
    }

    /// The rows that all replicas share.
    pub(crate) fn export(&self) -> Vec<u8> {
        let mut rows = self.rows();
        rows.extend(self.applied.is_none().then_some(Row::Applied(0)));
        remote::encode(&rows)
    }

    /// The plan for [`Model::proposed`] rows at `index` of the log; an empty one if they are applied.
    pub(crate) fn plan_proposed(&self, index: u64, bytes: &[u8]) -> Result<Plan, ChangeError> {
        if self.applied >= Some(index) {
            return Ok(Plan::default());
        }
        let mut rows = remote::decode(bytes, CatalogError::damaged)?;
        match rows.first_mut() {
            Some(Row::Applied(base)) if self.applied == Some(*base) => *base = index,
            _ => return Err(ChangeError::Outdated),
        }
        let ended = rows.iter().filter_map(|row| match row {
            Row::Partition { id, .. } => {
                Some(Ended { id: *id, incarnation: self.incarnation(*id)? })
            }
            _ => None,
        });
        let ended = ended.collect();
        Ok(self.replicated(rows, ended))
    }

    /// The plan that makes this catalog equal to an exported one.
    pub(crate) fn plan_import(&self, bytes: &[u8]) -> Result<Plan, ChangeError> {
        let imported = remote::decode(bytes, CatalogError::damaged)?;
        let target =
            Model::load(imported.clone(), Arc::default()).map_err(CatalogError::damaged)?;
        let lives =
            self.entries().into_iter().map(|it| Ended { id: it.id, incarnation: it.incarnation });
        let ended = lives.filter(|life| target.incarnation(life.id) != Some(life.incarnation));
        // Every row goes first, since names may have changed places.
        let removals = self.rows().into_iter().rev().filter_map(|row| match row {
            Row::Stream { id, .. } => Some(Row::Stream { id, record: None }),
            Row::Topic { stream, id, .. } => Some(Row::Topic { stream, id, record: None }),
            Row::Partition { id, .. } => Some(Row::Partition { id, record: None }),
            Row::Group { stream, topic, id, .. } => {
                Some(Row::Group { stream, topic, id, record: None })
            }
            _ => None,
        });
        Ok(self.replicated(removals.chain(imported).collect(), ended.collect()))
    }

    fn replicated(&self, mut rows: Vec<Row>, ended: Vec<Ended>) -> Plan {
        // Another node's incarnations may be below what this one would have issued.
        let lowest = self.beginning(&rows).map(|(_, incarnation)| incarnation).min();
        rows.extend(lowest.filter(|lowest| *lowest < self.created_below).map(Row::CreatedBelow));
        rows.extend(ended.iter().copied().map(Row::Deleted));
        Plan { rows, ended, ..Plan::default() }
    }

    /// The partitions and incarnations that `rows` begin.
    fn beginning<'a>(&'a self, rows: &'a [Row]) -> impl Iterator<Item = (PartitionId, u64)> {
        let put = rows.iter().filter_map(|row| match row {
            Row::Partition { id, record: Some(record) } => Some((*id, record.incarnation)),
            _ => None,
        });
        put.filter(|(id, incarnation)| self.incarnation(*id) != Some(*incarnation))
    }
}

/// What a replicated plan begins and touches. The details are known once its rows are in the model.
pub(crate) struct Touched {
    begun: Vec<PartitionId>,
    topics: BTreeSet<(u32, u32)>,
}

impl Plan {
    /// This replicated plan, with new partitions that get their directories on first use if `is_lazy`.
    pub(crate) fn touching(self, model: &Model, is_lazy: bool) -> (Touched, Plan) {
        let (begun, lives): (_, Vec<u64>) = model.beginning(&self.rows).unzip();
        let topics = self.rows.iter().filter_map(|row| match *row {
            Row::Topic { stream, id: topic, .. } | Row::Group { stream, topic, .. } => {
                Some((stream, topic))
            }
            _ => None,
        });
        let touched = Touched { begun, topics: topics.collect() };
        let mut plan = self.creating(model, false);
        plan.rows.extend(lives.into_iter().filter(|_| is_lazy).map(|life| Row::Unmade(life, true)));
        (touched, plan)
    }
}

impl Touched {
    /// Adds to `plan` the partitions that it opens and notifies, from the `model` after it.
    pub(crate) fn complete(self, model: &Model, plan: &mut Plan) {
        plan.begun = self.begun.iter().filter_map(|id| model.entry(*id)).collect();
        let begun: HashSet<_> = self.begun.into_iter().collect();
        for (stream, id) in self.topics {
            let Some(topic) = model.streams.get(stream).and_then(|it| it.topics.get(id)) else {
                continue;
            };
            let kept = topic.entries(stream, id, 0).filter(|entry| !begun.contains(&entry.id));
            plan.follows.extend(kept.map(|entry| (entry.id, entry.follow)));
        }
    }
}
