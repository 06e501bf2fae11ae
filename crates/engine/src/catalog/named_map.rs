//! A map of items that each have a unique id and a unique name. It tracks the lowest free id.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use corelog_format::Identifier;
use corelog_io::sort;

/// An item that can be stored in a `NamedMap`.
pub(super) trait HasName {
    fn name(&self) -> &Arc<str>;
}

#[derive(Debug)]
pub(super) struct NamedMap<T> {
    by_id: BTreeMap<u32, T>,
    ids_by_name: HashMap<Arc<str>, u32>,
    /// The first id of each run of free ids, so that memory does not depend on how high the ids are.
    free_id_range_starts: BTreeSet<u32>,
}

impl<T> Default for NamedMap<T> {
    fn default() -> Self {
        NamedMap {
            by_id: BTreeMap::new(),
            ids_by_name: HashMap::new(),
            free_id_range_starts: sort::into_tree([0]),
        }
    }
}

impl<T: HasName> NamedMap<T> {
    pub(super) fn get(&self, id: u32) -> Option<&T> {
        self.by_id.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        self.by_id.get_mut(&id)
    }

    /// Returns the id of the item that `identifier` refers to. A name that consists of digits is
    /// not treated as an id.
    pub(super) fn resolve_id(&self, identifier: Identifier<'_>) -> Option<u32> {
        match identifier {
            Identifier::Numeric(id) => self.by_id.contains_key(&id).then_some(id),
            Identifier::String(name) => self.ids_by_name.get(name.as_str()).copied(),
        }
    }

    pub(super) fn id_of(&self, name: &str) -> Option<u32> {
        self.ids_by_name.get(name).copied()
    }

    pub(super) fn lowest_free_id(&self) -> u32 {
        self.free_id_range_starts.first().copied().unwrap_or(u32::MAX)
    }

    /// The lowest free id that `is_reserved` does not exclude.
    pub(super) fn lowest_unreserved_id(&self, is_reserved: impl Fn(u32) -> bool) -> u32 {
        let is_free = |id: &u32| self.get(*id).is_none() && !is_reserved(*id);
        (self.lowest_free_id()..u32::MAX).find(is_free).unwrap_or(u32::MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.by_id.iter().map(|(id, item)| (*id, item))
    }

    /// Inserts `item` under `id`. Returns false, and changes nothing, if the id or the name is
    /// taken.
    pub(super) fn try_insert(&mut self, id: u32, item: T) -> bool {
        if self.by_id.contains_key(&id) || self.ids_by_name.contains_key(item.name()) {
            return false;
        }
        self.ids_by_name.insert(Arc::clone(item.name()), id);
        self.free_id_range_starts.remove(&id);
        self.free_id_range_starts
            .extend(id.checked_add(1).filter(|next| !self.by_id.contains_key(next)));
        self.by_id.insert(id, item);
        true
    }

    /// Updates the item with this `id`, whose name becomes `name`. Returns false, and changes
    /// nothing, if there is no such item or another item has that name.
    pub(super) fn try_update(
        &mut self,
        id: u32,
        name: &Arc<str>,
        change: impl FnOnce(&mut T),
    ) -> bool {
        if self.ids_by_name.get(name).is_some_and(|other| *other != id) {
            return false;
        }
        let Some(item) = self.by_id.get_mut(&id) else { return false };
        self.ids_by_name.remove(item.name());
        change(item);
        debug_assert_eq!(item.name(), name);
        self.ids_by_name.insert(Arc::clone(name), id);
        true
    }

    pub(super) fn remove(&mut self, id: u32) -> Option<T> {
        let item = self.by_id.remove(&id)?;
        self.ids_by_name.remove(item.name());
        if let Some(next) = id.checked_add(1) {
            self.free_id_range_starts.remove(&next);
        }
        if id.checked_sub(1).is_none_or(|previous| self.by_id.contains_key(&previous)) {
            self.free_id_range_starts.insert(id);
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use corelog_format::Name;

    use super::*;

    struct Item(Arc<str>);

    impl HasName for Item {
        fn name(&self) -> &Arc<str> {
            &self.0
        }
    }

    fn try_insert(named: &mut NamedMap<Item>, id: u32, name: &str) -> bool {
        named.try_insert(id, Item(name.into()))
    }

    #[test]
    fn the_lowest_free_id_is_reused() {
        let mut named = NamedMap::default();
        for name in ["a", "b", "c", "d"] {
            let id = named.lowest_free_id();
            assert!(try_insert(&mut named, id, name));
        }
        assert_eq!(named.lowest_free_id(), 4);
        named.remove(1);
        named.remove(2);
        assert_eq!(named.lowest_free_id(), 1);
        assert!(try_insert(&mut named, 1, "e"));
        assert_eq!(named.lowest_free_id(), 2);
        named.remove(3);
        assert_eq!(named.lowest_free_id(), 2);
        for id in [0, 1] {
            named.remove(id);
        }
        assert_eq!(
            (named.lowest_free_id(), named.len(), named.free_id_range_starts.len()),
            (0, 0, 1)
        );
        assert!(try_insert(&mut named, 9, "far"));
        assert_eq!(named.lowest_free_id(), 0);
    }

    #[test]
    fn a_high_id_keeps_the_free_list_small_and_cannot_be_inserted_twice() {
        let mut named = NamedMap::default();
        assert!(try_insert(&mut named, 100_000, "high"));
        assert!(named.free_id_range_starts.len() <= 2);
        assert!(!try_insert(&mut named, 100_000, "again"));
        assert!(try_insert(&mut named, u32::MAX, "last"));
        assert!(named.remove(u32::MAX).is_some());
        assert_eq!(named.lowest_free_id(), 0);
    }

    #[test]
    fn names_are_unique_and_lookups_reflect_renames_and_removals() {
        let mut named = NamedMap::default();
        assert!(try_insert(&mut named, 0, "7"));
        assert!(try_insert(&mut named, 7, "zero"));
        assert!(!try_insert(&mut named, 1, "7"));
        let by_name = |named: &NamedMap<Item>, name| {
            named.resolve_id(Identifier::String(Name::new(name).unwrap()))
        };
        assert_eq!(by_name(&named, "7"), Some(0));
        assert_eq!(named.resolve_id(Identifier::Numeric(7)), Some(7));
        assert_eq!(named.resolve_id(Identifier::Numeric(1)), None);
        let rename = |named: &mut NamedMap<Item>, id, to: &str| {
            let name: Arc<str> = to.into();
            named.try_update(id, &Arc::clone(&name), |item| item.0 = name)
        };
        assert!(!rename(&mut named, 0, "zero"));
        assert!(rename(&mut named, 0, "7"), "its own name");
        assert!(rename(&mut named, 0, "eight"));
        assert!(!rename(&mut named, 5, "five"));
        assert_eq!((by_name(&named, "7"), by_name(&named, "eight")), (None, Some(0)));
        named.remove(0);
        assert_eq!(by_name(&named, "eight"), None);
        assert!(try_insert(&mut named, 3, "eight"));
    }
}
