//! Plans several new topics for one commit.
//!
//! Each plan must see the ids and names that the earlier ones take. Their rows are therefore applied to
//! the model while its write lock is held, and removed again before any other thread can see them.

use super::row::Row;
use super::{CatalogModel, CatalogWriter, ChangePlan, catch_panic};

/// No further topic joins a plan with this many partitions, because all wait until all are open.
const PARTITIONS_MAX: usize = 1024;

impl CatalogWriter {
    /// Combines the plans that `plan_next` returns, until it returns none or one that does anything
    /// but create a topic. Returns their number too.
    pub(crate) fn plan_topics_jointly(
        &self,
        mut plan_next: impl FnMut(&CatalogModel) -> Option<ChangePlan>,
    ) -> (usize, ChangePlan) {
        let mut model = self.model.write();
        let next_incarnations = (model.next_incarnation, model.persisted_next_incarnation);
        let mut joint = ChangePlan::default();
        let mut count = 0;
        while joint.created_partitions.len() < PARTITIONS_MAX
            && let Ok(Some(plan)) = catch_panic(|| plan_next(&model))
            && !plan.is_empty()
            && plan.rows.iter().all(|row| model.is_addition(row))
        {
            model.apply_planned(plan.rows.iter().cloned());
            joint.rows.extend(plan.rows);
            joint.created_partitions.extend(plan.created_partitions);
            count += 1;
        }
        model.apply_planned(joint.rows.iter().rev().filter_map(removal_of));
        (model.next_incarnation, model.persisted_next_incarnation) = next_incarnations;
        (count, joint)
    }
}

impl CatalogModel {
    fn is_addition(&self, row: &Row) -> bool {
        match *row {
            Row::Stream { id, .. } => self.streams.get(id).is_none(),
            Row::Topic { stream, id, .. } => self.topic_options(stream, id).is_none(),
            Row::Partition { id, .. } => !self.has_partition(id),
            Row::NextIncarnation(_) => true,
            _ => false,
        }
    }

    pub(super) fn apply_planned(&mut self, rows: impl IntoIterator<Item = Row>) {
        for row in rows {
            self.apply(row).expect("the rows of a plan fit the model that it was made of");
        }
    }
}

fn removal_of(addition: &Row) -> Option<Row> {
    match *addition {
        Row::Stream { id, .. } => Some(Row::Stream { id, record: None }),
        Row::Topic { stream, id, .. } => Some(Row::Topic { stream, id, record: None }),
        Row::Partition { id, .. } => Some(Row::Partition { id, record: None }),
        _ => None,
    }
}
