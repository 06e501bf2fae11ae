//! A partition whose directory is missing or empty: it serves what the bucket holds, and writes nothing.
//!
//! The directory may only be unmounted, and may hold later messages, so no offset is issued.

use corelog_io::Platform;

use super::{Partition, Start};
use crate::batch::Answer;
use crate::config::{ACCEPT_LOSS, LogConfig, Place};
use crate::consumers::{self, Consumers, Found, Listed};
use crate::error::OpenError;
use crate::recover::{OpenDamage, OpenReport, rejoin};
use crate::resources::Shared;
use crate::tier::recorded_gaps;

pub(super) fn is_lost(place: &Place) -> bool {
    place.dir.ends_with(ACCEPT_LOSS) && place.dir == place.root
}

impl<P: Platform, A: Answer> Partition<P, A> {
    pub(super) async fn open_lost(
        shared: Shared<P>,
        place: Place,
        config: LogConfig,
    ) -> Result<(Self, OpenReport), OpenError> {
        let Some((remote, tier)) = rejoin::published(&shared, &place).await?.zip(shared.tier())
        else {
            return Err(OpenError::Missing { dir: place.dir });
        };
        // Offsets are kept in memory: this path stays absent even once the marker exists.
        let absent = place.dir.join(ACCEPT_LOSS);
        let (_, table, _) =
            consumers::load(&shared, &absent, place.incarnation, Listed::default()).await;
        let (consumers, _) =
            Consumers::new(Found::Stored(remote.offsets.clone()), table, remote.end());
        let mut opened = rejoin::without_files(&place, remote);
        opened.gaps = recorded_gaps(&*tier.store, place.incarnation).await.unwrap_or_default();
        let inner = Self::assemble(shared, place, config, Start::new(opened), consumers);
        inner.marks.end();
        let report = OpenReport {
            row: "missing segment",
            why: "the partition's files are missing; it serves what the bucket holds",
            read_only: true,
            damage: vec![OpenDamage::Directory],
            ..OpenReport::default()
        };
        Ok((Partition { inner }, report))
    }
}
