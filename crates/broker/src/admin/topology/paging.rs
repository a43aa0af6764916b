//! Splits listings into pages.

/// Maximum number of items on one page of a listing.
pub(super) const PAGE_MAX: u32 = 1_000;

/// Number of items on a page, for the `limit` of a request.
pub(crate) fn page_size(limit: u32) -> usize {
    (if limit == 0 { PAGE_MAX } else { limit.min(PAGE_MAX) }) as usize
}

/// Returns the first `limit` items whose name sorts after `after`, and whether more follow. `items` must be sorted by
/// name.
pub(crate) fn page<T>(
    items: impl Iterator<Item = T>,
    name: impl Fn(&T) -> &str,
    after: &str,
    limit: u32,
) -> (Vec<T>, bool) {
    let mut rest = items.filter(|item| after.is_empty() || name(item) > after);
    let page = rest.by_ref().take(page_size(limit)).collect();
    (page, rest.next().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_pages_have_no_gaps() {
        let names = ["a", "b", "c", "d"];
        let all = |after: &str, limit| page(names.into_iter(), |n| n, after, limit);
        assert_eq!(all("", 2), (vec!["a", "b"], true));
        assert_eq!(all("b", 2), (vec!["c", "d"], false));
        assert_eq!(all("", 0), (names.to_vec(), false));
        assert_eq!(all("d", 2), (vec![], false));
    }
}
