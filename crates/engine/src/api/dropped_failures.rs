//! Remembers the failed appends whose results were dropped, until a flush or the close reports them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use corelog_format::Identifier;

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
}

impl AppendTarget {
    fn key(&self) -> Key {
        (self.topic.stream.id, self.topic.topic.map(|it| it.id), self.partition)
    }
}

impl DroppedFailures {
    pub(crate) fn record(&self, target: &AppendTarget, cause: &dyn std::fmt::Display) {
        let new = || Failures {
            target: target.clone(),
            count: 0,
            reported_count: 0,
            cause: String::new(),
        };
        let mut all = self.lock();
        let failures = all.entry(target.key()).or_insert_with(new);
        if failures.target.topic != target.topic {
            *failures = new();
        }
        if failures.count == failures.reported_count {
            failures.cause = cause.to_string();
        }
        failures.count += 1;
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
