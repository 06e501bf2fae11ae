//! Each thread's copies of members' assignments. A member may ask for its assignment before every
//! poll, and does not take the group's lock as long as nothing has changed.

use std::cell::RefCell;
use std::collections::HashMap;

use super::{Assignment, ClientId};

/// A thread's cache is cleared when its entries and their partitions add up to this many.
const CACHE_SIZE_MAX: usize = 1 << 14;

/// A group, by a number that no other group in the process has had, and a client.
pub(super) type MemberKey = (u64, ClientId);

#[derive(Default)]
struct Cache {
    /// Each assignment, and the time at which a handover in its group times out.
    assignments_with_expiry_us: HashMap<MemberKey, (Assignment, u64)>,
    size: usize,
}

thread_local! {
    static CACHE: RefCell<Cache> = RefCell::default();
}

/// Returns the member's assignment, if this thread has an unexpired copy from `generation`.
pub(super) fn get(key: MemberKey, generation: u64, now_us: u64) -> Option<Assignment> {
    // The cache may already be destroyed if the thread is exiting.
    let cached = CACHE.try_with(|cache| {
        let cache = cache.borrow();
        let (assignment, expiry_us) = cache.assignments_with_expiry_us.get(&key)?;
        (assignment.generation == generation && now_us < *expiry_us).then(|| assignment.clone())
    });
    cached.ok().flatten()
}

pub(super) fn insert(key: MemberKey, assignment: &Assignment, expiry_us: u64) {
    let _ = CACHE.try_with(|cache| {
        let mut cache = cache.borrow_mut();
        if cache.size >= CACHE_SIZE_MAX {
            *cache = Cache::default();
        }
        let size = |assignment: &Assignment| 1 + assignment.partitions.len();
        let replaced =
            cache.assignments_with_expiry_us.insert(key, (assignment.clone(), expiry_us));
        cache.size = cache.size + size(assignment) - replaced.map_or(0, |(old, _)| size(&old));
    });
}
