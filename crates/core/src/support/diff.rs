//! The difference between two lists.

/// The items that are in only one of two lists, and both versions of those that differ. Lists that are not sorted by `key`
/// give unchanged items too.
pub fn changed_items<'a, T: PartialEq, K: Ord + ?Sized>(
    old: impl IntoIterator<Item = &'a T>,
    new: impl IntoIterator<Item = &'a T>,
    key: impl Fn(&T) -> &K,
) -> Vec<&'a T> {
    let mut old = old.into_iter().peekable();
    let mut changed = Vec::new();
    for item in new {
        // An item that has not changed is usually the same object.
        if old.next_if(|before| std::ptr::eq(*before, item)).is_some() {
            continue;
        }
        changed.extend(std::iter::from_fn(|| {
            old.next_if(|before| key(before) < key(item))
        }));
        let before = old.next_if(|before| key(before) == key(item));
        if before != Some(item) {
            changed.extend(before.into_iter().chain([item]));
        }
    }
    changed.extend(old);
    changed
}
