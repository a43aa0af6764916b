//! Divides a limited number of places, so that a large demand cannot crowd out the small ones.

/// Divides `total` by max-min fairness, and returns the share of each demand. All shares are equal, except that no share
/// exceeds its demand.
pub fn fair_shares(demands: impl IntoIterator<Item = usize>, total: usize) -> Vec<usize> {
    let mut shares: Vec<usize> = demands.into_iter().collect();
    let mut largest_first: Vec<&mut usize> = shares.iter_mut().collect();
    largest_first.sort_by(|a, b| b.cmp(a));

    let mut left = total;
    while let Some(share) = largest_first.pop() {
        *share = (*share).min(left / (largest_first.len() + 1));
        left -= *share;
    }

    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_demands_are_met_and_large_ones_share_the_rest() {
        assert_eq!(fair_shares([5_000, 10, 0, 2_000], 1_000), [495, 10, 0, 495]);
        assert_eq!(fair_shares([3, 4], 1_000), [3, 4]);
        assert_eq!(fair_shares([9, 9, 9], 2), [1, 1, 0]);
    }
}
