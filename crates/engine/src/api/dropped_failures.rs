//! Remembers the failed appends that no result has reported, until a flush or the close does. Either the
//! result was dropped, or it had been returned before the write.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};

use corelog_format::Identifier;
use corelog_io::counted::Mutex;
use corelog_shard::PartitionId;

use crate::catalog::{CatalogModel, Resolved};

/// The target of a handle's appends. A handle may have selected no partition.
#[derive(Debug, Clone)]
pub(crate) struct AppendTarget {
    pub(crate) topic: Resolved,
    pub(crate) topic_name: String,
    pub(crate) partition: Option<u32>,
}

/// At most one entry per partition id.
#[derive(Default)]
pub(crate) struct DroppedFailures(Mutex<BTreeMap<Key, Failures>>);

type Key = (u32, Option<u32>, Option<u32>);

struct Failures {
    target: AppendTarget,
    count: u64,
    /// The count when a flush last reported them.
    reported_count: u64,
    /// The error of the first failure after `reported_count`, or else of the one before.
    cause: String,
    /// Whether a handle has appended with `Ack::Appended`.
    has_early_acks: bool,
}

impl Failures {
    fn add(&mut self, cause: &dyn std::fmt::Display) {
        if self.count == self.reported_count {
            self.cause = cause.to_string();
        }
        self.count += 1;
    }
}

impl AppendTarget {
    fn key(&self) -> Key {
        (self.topic.stream.id, self.topic.topic.map(|it| it.id), self.partition)
    }
}

impl DroppedFailures {
    pub(crate) fn record(&self, target: &AppendTarget, cause: &dyn std::fmt::Display) {
        self.update(target, |failures| failures.add(cause));
    }

    pub(crate) fn expect_early_acks(&self, target: &AppendTarget) {
        self.update(target, |failures| failures.has_early_acks = true);
    }

    /// Records that a reopen may drop the unwritten appends of `id`, if any was acknowledged.
    pub(crate) fn record_unwritten_appends(&self, id: PartitionId) {
        let mut all = self.lock();
        let failures = all.get_mut(&(id.stream, Some(id.topic), Some(id.partition)));
        if let Some(failures) = failures.filter(|it| it.has_early_acks) {
            failures.add(&"the partition failed before it had written all acknowledged appends");
        }
    }

    fn update(&self, target: &AppendTarget, update: impl FnOnce(&mut Failures)) {
        let new = || Failures {
            target: target.clone(),
            count: 0,
            reported_count: 0,
            cause: String::new(),
            has_early_acks: false,
        };
        let mut all = self.lock();
        let failures = all.entry(target.key()).or_insert_with(new);
        if failures.target.topic != target.topic {
            *failures = new();
        }
        update(failures);
    }

    /// The number of failures that a new handle need not report.
    pub(crate) fn reported_count(&self, target: &AppendTarget) -> u64 {
        let all = self.lock();
        let failures = all.get(&target.key()).filter(|it| it.target.topic == target.topic);
        failures.map_or(0, |it| it.reported_count)
    }

    /// Returns the number of failures and their cause, if there are more than `known`. They then
    /// count as reported.
    pub(crate) fn report_after(&self, target: &AppendTarget, known: u64) -> Option<(u64, String)> {
        let mut all = self.lock();
        let failures = all.get_mut(&target.key()).filter(|it| it.target.topic == target.topic)?;
        failures.reported_count = failures.count;
        (failures.count > known).then(|| (failures.count, failures.cause.clone()))
    }

    /// The name of each existing topic with unreported failures, and their cause.
    pub(crate) fn unreported(&self, model: &CatalogModel) -> Vec<(String, String)> {
        let exists = |topic: Resolved| {
            let id = topic.topic.map(|it| Identifier::Numeric(it.id));
            model.resolve_identity(Identifier::Numeric(topic.stream.id), id) == Some(topic)
        };
        let all = self.lock();
        all.values()
            .filter(|it| it.count > it.reported_count && exists(it.target.topic))
            .map(|it| (it.target.topic_name.clone(), it.cause.clone()))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Failures>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
