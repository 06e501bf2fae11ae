//! Remembers a partition's uploads until a manifest lists them, so that a retry adds no object.
//!
//! A request that has failed may still take effect later. A key is therefore used again only for
//! the same bytes.

use std::cell::RefCell;
use std::collections::BTreeMap;

use corelog_format::tier::{RemoteManifest, RemoteSegment};

use super::manifest_rebuild::upload_id;

/// The last unpublished upload of each segment, by first offset.
#[derive(Default)]
pub(crate) struct UploadAttempts(RefCell<BTreeMap<u64, Attempt>>);

#[derive(Clone, Copy)]
struct Attempt {
    /// The keys, and the checksums of the only bytes that were ever sent under them.
    segment: RemoteSegment,
    /// Whether the store has acknowledged both objects.
    is_complete: bool,
}

impl UploadAttempts {
    fn find(&self, planned: &RemoteSegment) -> Option<Attempt> {
        let found = self.0.borrow().get(&planned.base).copied();
        found.filter(|it| {
            (it.segment.end, it.segment.generation) == (planned.end, planned.generation)
        })
    }

    /// Returns the last attempt that had the offsets and the length of `planned`.
    pub(super) fn previous(&self, planned: &RemoteSegment) -> Option<RemoteSegment> {
        self.find(planned).map(|it| it.segment).filter(|it| it.bytes == planned.bytes)
    }

    /// Returns a complete and undamaged upload of the offsets of `planned`.
    pub(crate) fn intact_upload(&self, planned: &RemoteSegment) -> Option<RemoteSegment> {
        self.find(planned)
            .filter(|it| it.is_complete && !it.segment.is_damaged)
            .map(|it| it.segment)
    }

    /// The offset at which the last complete upload ends, or 0.
    pub(crate) fn end_of_complete_uploads(&self) -> u64 {
        self.0.borrow().values().rfind(|it| it.is_complete).map_or(0, |it| it.segment.end)
    }

    /// Call this before the first request that can create an object of `segment`.
    pub(super) fn begin(&self, segment: RemoteSegment) {
        self.0.borrow_mut().insert(segment.base, Attempt { segment, is_complete: false });
    }

    pub(super) fn complete(&self, segment: RemoteSegment) {
        self.0.borrow_mut().insert(segment.base, Attempt { segment, is_complete: true });
    }

    /// Makes every upload be sent again, because its objects may have been lost.
    pub(crate) fn mark_all_incomplete(&self) {
        self.0.borrow_mut().values_mut().for_each(|it| it.is_complete = false);
    }

    /// Retires the keys of `object`. Call it before deleting the object, because a late deletion
    /// would remove a retry's object too.
    pub(crate) fn forget(&self, object: &RemoteSegment) {
        let key = upload_id(object);
        self.0.borrow_mut().retain(|_, it| upload_id(&it.segment) != key);
    }

    /// Forgets the uploads that `manifest` lists, has replaced with later ones, or has trimmed.
    pub(crate) fn forget_settled(&self, manifest: &RemoteManifest) {
        self.0.borrow_mut().retain(|_, Attempt { segment, .. }| {
            let ours = upload_id(segment);
            let listed = manifest.from(segment.base).iter().take_while(|it| it.base < segment.end);
            segment.end > manifest.start && listed.map(upload_id).all(|listed| listed < ours)
        });
    }
}
