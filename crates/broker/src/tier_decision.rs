//! The `tier claim`, `confirm` and `discard` commands. Each records an operator's decision about
//! the bucket as a marker in the data directory, on which the engine then acts.

use std::io;
use std::path::Path;

use corelog::internal::format::names;
use corelog::internal::format::tier::{OWNER_FILE, SAVED_CATALOG_FILE};
use corelog::internal::{CatalogConflict, needs_take_over};

use crate::Config;
use crate::backup::offline;

/// An operator's decision about the bucket, which the engine cannot safely make itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TierDecision {
    /// Write to a bucket whose catalog is missing or damaged.
    Claim,
    /// This copied or moved directory replaces the original.
    Confirm,
    /// Keep the local catalog, and delete what only the bucket has.
    Discard,
}

pub(crate) fn was_used_with_bucket(data: &Path) -> bool {
    [OWNER_FILE, SAVED_CATALOG_FILE].iter().any(|name| data.join(name).exists())
}

impl TierDecision {
    /// The name of the decision's marker in the data directory.
    fn marker_dir_name(self) -> &'static str {
        match self {
            TierDecision::Claim => names::TIER_CLAIM_FILE,
            TierDecision::Confirm => names::TIER_CONFIRM_FILE,
            TierDecision::Discard => names::TIER_DISCARD_FILE,
        }
    }

    /// Stores the decision in `config.data`, whether or not a broker runs. Returns a message for
    /// the operator that describes what happens next. The effect of a decision that deletes data is
    /// first passed to `confirm`.
    ///
    /// # Errors
    /// The data directory is not tiered or cannot be written, there is nothing to discard, a
    /// directory to confirm does not own its bucket, or `confirm` returned false.
    pub fn record(
        self,
        config: &Config,
        confirm: impl FnOnce(&str) -> bool,
    ) -> io::Result<&'static str> {
        let data: &Path = &config.data;
        let conflict = CatalogConflict::reported(data);
        let found =
            conflict.as_ref().map_or(String::new(), |it| format!(" The broker has reported {it}."));
        let effect = format!(
            "`corelog-broker tier discard` deletes every topic and partition that only the bucket has, even while the broker runs.{found}"
        );
        if self == TierDecision::Discard && !confirm(&effect) {
            return Err(io::Error::other(format!(
                "{effect} To confirm, type yes at a terminal, or add --yes"
            )));
        }
        let store = || {
            if !was_used_with_bucket(data) && config.tier.location.is_none() {
                return Err(io::Error::other(
                    "it has no record of a bucket; check --data, or add --tier",
                ));
            }
            if self == TierDecision::Discard {
                let why = "nothing to discard; run this after the broker has logged tier_catalog_outdated";
                return conflict
                    .ok_or_else(|| io::Error::other(why))?
                    .discard()
                    .map_err(io::Error::other);
            }
            // A claim can still give such a directory a bucket that has lost its catalog.
            if self == TierDecision::Confirm
                && !data.join(names::TIER_CLAIM_FILE).exists()
                && needs_take_over(data)
            {
                return Err(io::Error::other(
                    "it does not own the bucket, so nothing was recorded; stop the broker and run \
                     `corelog-broker tier take-over` with its --data and --tier",
                ));
            }
            corelog::internal::durable::create_dir(&data.join(self.marker_dir_name()), 0o755)
                .map_err(|it| it.source)
        };
        let stored = offline::run_as_catalog_owner(config, store).map_err(io::Error::other)?;
        stored.map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", data.display()))
        })?;
        Ok(match self {
            TierDecision::Claim => {
                "Recorded. Restart the broker: it then takes a bucket that has no sound catalog. Another node's bucket needs `corelog-broker tier restore` instead."
            }
            TierDecision::Confirm => {
                "Recorded. This directory replaces the original, which must stay stopped. No restart is needed. If the broker logs tier_fenced, the original has run since the copy: run `corelog-broker tier take-over`."
            }
            TierDecision::Discard => {
                "Recorded. A broker that runs with --tier acts as soon as it reaches the bucket: retention resumes, and the objects are deleted after --tier-delete-after. Without --tier, restart it to resume retention."
            }
        })
    }
}
