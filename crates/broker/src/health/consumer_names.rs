//! The names of consumers and groups, for warnings.

use std::collections::HashMap;
use std::sync::Mutex;

use corelog::PartitionId;
use corelog::consumers::{ConsumerKey, ConsumerKind};
use corelog::streams::Catalog;

use crate::sync::lock;

/// The consumer names seen since the broker started. The engine stores only their hashes.
#[derive(Default)]
pub(crate) struct ConsumerNames(Mutex<HashMap<ConsumerKey, String>>);

impl ConsumerNames {
    pub(crate) const NAMES_MAX: usize = 16_384;

    pub(crate) fn remember(&self, key: ConsumerKey, name: &str) {
        let mut names = lock(&self.0);
        if names.len() < Self::NAMES_MAX {
            names.entry(key).or_insert_with(|| name.to_owned());
        }
    }

    pub(crate) fn lookup(
        &self,
        catalog: &Catalog,
        id: PartitionId,
        key: ConsumerKey,
    ) -> Option<String> {
        match key.kind {
            ConsumerKind::Consumer => lock(&self.0).get(&key).cloned(),
            ConsumerKind::ConsumerGroup => {
                Some(catalog.group(id.stream, id.topic, key.id)?.name.to_string())
            }
        }
    }
}
