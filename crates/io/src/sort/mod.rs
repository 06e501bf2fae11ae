//! Sorting that is compiled once, for code outside the paths of appends and polls.
//!
//! The standard library compiles its whole algorithm for every element type and closure, which is
//! about a thousand instructions each time. These functions sort indexes with one copy of it, at the
//! cost of an allocation and of an indirect call per comparison. They are stable.

mod map;

use std::cmp::Ordering;

pub use map::VecMap;

/// Sorts `items` in their own order.
pub fn ascending<T: Ord>(items: &mut [T]) {
    by(items, T::cmp);
}

/// Sorts `items` by `key`.
pub fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    by(items, |a, b| key(a).cmp(&key(b)));
}

/// Sorts `items` by `compare`.
pub fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let swaps = swaps_that_sort(items.len(), &|a, b| compare(&items[a], &items[b]));
    for (index, other) in swaps.into_iter().enumerate() {
        items.swap(index, other);
    }
}

/// Collects `items` into a B-tree by inserting them. `Iterator::collect` would compile a
/// sort and a bulk loader for it.
pub fn into_tree<C: Default + Extend<I::Item>, I: IntoIterator>(items: I) -> C {
    let mut tree = C::default();
    tree.extend(items);
    tree
}

/// Returns for each index, in ascending order, the index that it must be swapped with.
fn swaps_that_sort(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|&a, &b| compare(a, b));
    for index in 0..len {
        // An item at a lower index has been swapped away, so follow it.
        while sources[index] < index {
            sources[index] = sources[sources[index]];
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_short_sequence_is_sorted_as_by_the_standard_stable_sort() {
        for len in 0..=5_u32 {
            for digits in 0..len.pow(len) {
                let key_at = |index| digits / len.pow(index) % len;
                let mut items: Vec<_> = (0..len).map(|index| (key_at(index), index)).collect();
                let mut expected = items.clone();
                expected.sort_by_key(|item| item.0);
                super::by_key(&mut items, |item| item.0);
                assert_eq!(items, expected);
            }
        }
    }
}
