//! Sorting, and collecting into sorted maps, with little code for each caller.
//!
//! The standard library compiles 5 kB of sorting code for each type and closure that it sorts by, and for each iterator that is
//! collected into a [`BTreeMap`]. These replacements give the same results, and share their code.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Stable sorting of slices.
pub trait Sort<T> {
    /// Like [`slice::sort`].
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }

    /// Like [`slice::sort_by`].
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Like [`slice::sort_by_cached_key`]: computes each key once.
    fn order_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> Sort<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let order = sorted_indices(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        permute(order, &mut |a, b| self.swap(a, b));
    }

    fn order_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        let keys: Vec<K> = self.iter().map(key).collect();
        let order = sorted_indices(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        permute(order, &mut |a, b| self.swap(a, b));
    }
}

/// The permutation that sorts the items. It is empty if they are in order, which then costs no allocation.
fn sorted_indices(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    if (1..len).all(|at| compare(at - 1, at).is_le()) {
        return Vec::new();
    }
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|a, b| compare(*a, *b));
    order
}

/// Moves the item at `order[i]` to `i`, one cycle of the permutation after the other.
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut at = start;
        loop {
            let from = std::mem::replace(&mut order[at], at);
            if from == start {
                break;
            }
            swap(at, from);
            at = from;
        }
    }
}

/// Collects pairs into a sorted map.
pub trait CollectMap<K: Ord, V>: IntoIterator<Item = (K, V)> + Sized {
    /// Like [`Iterator::collect`]: the last value of a key stays.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: IntoIterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..ProptestConfig::default() })]

        #[test]
        fn results_are_those_of_the_standard_library(pairs in vec((0..20_u8, any::<u32>()), 0..200)) {
            let mut expected = pairs.clone();
            expected.sort_by_key(|pair| pair.0);
            let [mut by, mut by_key, mut by_cached_key] = [pairs.clone(), pairs.clone(), pairs.clone()];
            by.order_by(|a, b| a.0.cmp(&b.0));
            by_key.order_by_key(|pair| pair.0);
            by_cached_key.order_by_cached_key(|pair| pair.0);
            prop_assert_eq!([&by, &by_key, &by_cached_key], [&expected; 3]);
            by.order();
            expected.sort();
            prop_assert_eq!(by, expected);
            prop_assert_eq!(pairs.clone().collect_map(), BTreeMap::from_iter(pairs));
        }
    }
}
