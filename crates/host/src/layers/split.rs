//! Divides missing files among the nodes that have them.

/// Divides items of these sizes into `parts` of about the same total size: the largest items first,
/// each to the smallest part. Returns the indexes of each part's items in ascending order.
pub(super) fn split(sizes: &[u64], parts: usize) -> Vec<Vec<usize>> {
    let mut shares = vec![(0_u64, Vec::new()); parts];
    let mut order: Vec<usize> = (0..sizes.len()).collect();
    order.sort_by_key(|&i| (std::cmp::Reverse(sizes[i]), i));
    for i in order {
        // The first part wins among equals. Without parts there is nothing to do.
        let least = shares.iter_mut().min_by_key(|(sum, _)| *sum);
        if let Some((sum, share)) = least {
            // Every item has a small cost, whatever its size is.
            *sum = sum.saturating_add(sizes[i]).saturating_add(1);
            share.push(i);
        }
    }
    let sorted = |(_, mut share): (u64, Vec<usize>)| {
        share.sort_unstable();
        share
    };
    shares.into_iter().map(sorted).collect()
}

/// Estimates the sizes of layers from the image's history, in which entries without a layer have no
/// size. If the numbers do not match, all layers get the same size.
pub(super) fn estimate_layer_sizes(history: &[u64], layers: usize, total: u64) -> Vec<u64> {
    let sizes: Vec<u64> = history.iter().copied().filter(|s| *s > 0).collect();
    if sizes.len() == layers {
        return sizes;
    }
    let count = u64::try_from(layers).unwrap_or(u64::MAX).max(1);
    vec![total / count; layers]
}

/// Counts the layers, from the lowest on, that are already here. Docker identifies a layer together
/// with all layers below it, so the same layer on top of others is a different one.
pub(super) fn count_present_layers<T: PartialEq>(wanted: &[T], here: &[Vec<T>]) -> usize {
    let common = |other: &Vec<T>| wanted.iter().zip(other).take_while(|(a, b)| a == b).count();
    here.iter().map(common).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_about_the_same_size() {
        assert_eq!(split(&[40, 40, 40, 40, 40], 2), [vec![0, 2, 4], vec![1, 3]]);
        assert_eq!(split(&[10, 100, 20, 60], 2), [vec![1], vec![0, 2, 3]]);
        assert_eq!(split(&[7], 3), [vec![0], vec![], vec![]]);
        assert_eq!(split(&[], 2), [Vec::<usize>::new(), Vec::new()]);
        assert_eq!(split(&[1], 0), Vec::<Vec<usize>>::new());
        // Items without a size are distributed as well.
        assert_eq!(split(&[0, 0], 2), [vec![0], vec![1]]);
    }

    #[test]
    fn sizes_come_from_the_history_or_are_equal() {
        assert_eq!(estimate_layer_sizes(&[5, 0, 7], 2, 12), [5, 7]);
        assert_eq!(estimate_layer_sizes(&[5, 7], 3, 12), [4, 4, 4]);
        assert_eq!(estimate_layer_sizes(&[], 0, 12), [0; 0]);
    }

    #[test]
    fn a_layer_counts_only_with_all_layers_below_it() {
        let here = [vec!["a", "b", "x"], vec!["a"], vec!["b", "c"]];
        assert_eq!(count_present_layers(&["a", "b", "c"], &here), 2);
        assert_eq!(count_present_layers(&["c", "b"], &here), 0);
        assert_eq!(count_present_layers(&["a", "b", "x"], &here), 3);
        assert_eq!(count_present_layers(&["a"], &[]), 0);
    }
}
