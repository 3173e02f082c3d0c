//! Divides the elements of a node into pages.

use crate::format::PAGE_HEADER;

/// The share of its pages, in percent, at which a packed leaf ends.
const DENSE_PERCENT: usize = 92;
/// Most bytes in a packed leaf with several elements. A read of one key reads the whole leaf. Every leaf of this length is dense.
const LEAF_BYTES_MAX: usize = 64 << 10;
/// Most bytes in a leaf with two large elements. Above it, the page that a pair saves is less than 1 % of it.
const PAIR_BYTES_MAX: usize = 512 << 10;

/// Divides `n` elements into leaves with little padding. A leaf may span several pages, and ends at the first page boundary at
/// which it is dense. The last leaf takes the rest, because appends continue it.
///
/// etcd stores large elements in pairs. So a pair that saves a page is preferred, and the result is not larger than etcd's.
pub(crate) fn pack(
    n: usize,
    page_size: usize,
    size_of: impl Fn(usize) -> usize,
) -> Vec<(usize, usize)> {
    let pages = |bytes: usize| bytes.div_ceil(page_size);
    let mut ranges = Vec::new();
    let (mut start, mut used) = (0, PAGE_HEADER);
    for next in 1..n {
        used += size_of(next - 1);
        let size = size_of(next);
        let joined = used + size;
        let is_dense = used * 100 >= pages(used) * page_size * DENSE_PERCENT;
        let saves_page =
            next == start + 1 && pages(joined) < pages(used) + pages(PAGE_HEADER + size);
        let is_large_pair = used.min(size) >= LEAF_BYTES_MAX / 4 && joined <= PAIR_BYTES_MAX;
        let continues = match joined <= LEAF_BYTES_MAX.max(page_size) {
            true => pages(joined) == pages(used) || !is_dense || saves_page,
            false => saves_page && is_large_pair,
        };
        if !continues {
            ranges.push((start, next));
            (start, used) = (next, PAGE_HEADER);
        }
    }
    ranges.push((start, n));
    ranges
}

/// Splits `n` elements into pages. If they do not fit into one page, fills each page up to `fill`, with at least
/// `min` elements, until the rest fits.
pub(crate) fn split(
    n: usize,
    page_size: usize,
    fill: f64,
    min: usize,
    size_of: impl Fn(usize) -> usize,
) -> Vec<(usize, usize)> {
    let threshold = (page_size as f64 * fill) as usize;
    let mut rest: usize = (0..n).map(&size_of).sum();
    let mut ranges = Vec::new();
    let mut start = 0;
    while PAGE_HEADER + rest > page_size && n - start >= 2 * min {
        let mut used = PAGE_HEADER;
        let mut i = start;
        while i < n - min {
            let size = size_of(i);
            if i - start >= min && used + size > threshold {
                break;
            }
            used += size;
            i += 1;
        }
        ranges.push((start, i));
        rest -= used - PAGE_HEADER;
        start = i;
    }
    ranges.push((start, n));
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages_of(ranges: &[(usize, usize)], size: usize) -> usize {
        let leaves = ranges
            .iter()
            .map(|(start, end)| PAGE_HEADER + (end - start) * size);
        leaves.map(|bytes| bytes.div_ceil(4096)).sum()
    }

    #[test]
    fn packed_leaves_have_little_padding_and_take_no_more_pages_than_in_etcd() {
        const ELEMENTS: usize = 2_520;
        for size in (50..250_000).step_by(61) {
            let packed = pages_of(&pack(ELEMENTS, 4096, |_| size), size);
            let in_etcd = pages_of(&split(ELEMENTS, 4096, 0.9, 2, |_| size), size);
            assert!(packed <= in_etcd, "{size}: {packed} and {in_etcd} pages");
            assert!(
                packed * 4096 * 100 <= ELEMENTS * size * 113,
                "{size}: {packed} pages"
            );
        }
    }

    #[test]
    fn a_small_element_does_not_share_a_leaf_with_a_large_one() {
        let sizes = [100, 300_000, 100, 100];
        assert_eq!(pack(4, 4096, |i| sizes[i]), [(0, 1), (1, 2), (2, 4)]);
    }

    #[test]
    fn only_oversized_nodes_are_split_and_to_the_fill_percentage() {
        assert_eq!(split(0, 4096, 0.5, 1, |_| 0), [(0, 0)]);
        assert_eq!(split(40, 4096, 0.5, 1, |_| 100), [(0, 40)]);
        assert_eq!(split(50, 4096, 0.5, 1, |_| 100), [(0, 20), (20, 50)]);
        assert_eq!(split(50, 4096, 0.9, 1, |_| 100), [(0, 36), (36, 50)]);
    }

    #[test]
    fn a_large_element_gets_its_own_leaf_and_branches_keep_two_children() {
        let sizes = [10_000, 50, 60, 20_000];
        assert_eq!(
            split(4, 4096, 0.5, 1, |i| sizes[i]),
            [(0, 1), (1, 3), (3, 4)]
        );
        assert_eq!(split(5, 4096, 0.5, 2, |_| 5000), [(0, 2), (2, 5)]);
    }
}
