//! The order of a role's permissions.
//!
//! etcd sorts them by key after each grant, with the unstable sort of Go. A later grant looks only at the first permission
//! with its key, so the order of equal keys decides about rights. All members must therefore get the order that Go's
//! pattern-defeating quicksort gives. This file has the steps that this sort takes for a sorted list with one more element.

use std::ops::Range;

/// Go sorts up to this many elements by insertion, which keeps the order of equal keys.
const INSERTION_MAX: usize = 12;
/// From this many elements on, Go shifts a single misplaced element to its place, which keeps that order too.
const SHIFTING_MIN: usize = 50;

/// Adds an item to a list that is sorted by `is_less`.
pub(crate) fn insert<T>(items: &mut Vec<T>, item: T, is_less: impl Fn(&T, &T) -> bool) {
    items.push(item);
    let length = items.len();
    let mut sorter = Sorter { items, is_less };
    if length < SHIFTING_MIN {
        sorter.quicksort(0..length, bits(length));
    } else {
        sorter.insertion_sort(0..length);
    }
}

/// The number of binary digits.
fn bits(number: usize) -> u32 {
    usize::BITS - number.leading_zeros()
}

struct Sorter<'a, T, L> {
    items: &'a mut [T],
    is_less: L,
}

impl<T, L: Fn(&T, &T) -> bool> Sorter<'_, T, L> {
    fn is_less(&self, a: usize, b: usize) -> bool {
        (self.is_less)(&self.items[a], &self.items[b])
    }

    /// Sorts a part of the items. After `shuffles` uneven splits, a heap sorts the rest.
    fn quicksort(&mut self, mut part: Range<usize>, mut shuffles: u32) {
        let (mut was_even, mut was_split) = (true, true);
        while part.len() > INSERTION_MAX {
            if shuffles == 0 {
                return self.heap_sort(part);
            }
            if !was_even {
                self.shuffle(&part);
                shuffles -= 1;
            }
            if was_even && was_split && self.is_sorted(&part) {
                return;
            }
            let Range { start, end } = part;
            self.items.swap(start, self.pivot(&part));
            // No item of the part is less than the one before it. So if the pivot equals that item, it has the part's lowest key.
            if start > 0 && !self.is_less(start - 1, start) {
                (part.start, _) = self.split(start + 1..end, |it, at| !it.is_less(start, at));
                continue;
            }
            let (right, has_swapped) = self.split(start + 1..end, |it, at| it.is_less(at, start));
            let middle = right - 1;
            self.items.swap(start, middle);
            let shorter = (middle - start).min(end - middle);
            (was_even, was_split) = (shorter >= part.len() / 8, !has_swapped);
            if middle - start < end - middle {
                self.quicksort(start..middle, shuffles);
                part.start = right;
            } else {
                self.quicksort(right..end, shuffles);
                part.end = middle;
            }
        }
        self.insertion_sort(part);
    }

    fn is_sorted(&self, part: &Range<usize>) -> bool {
        (part.start + 1..part.end).all(|at| !self.is_less(at, at - 1))
    }

    /// The position of the median of the items at the first three quarters.
    fn pivot(&self, part: &Range<usize>) -> usize {
        let mut samples = [1, 2, 3].map(|quarter| part.start + part.len() / 4 * quarter);
        for first in [0, 1, 0] {
            if self.is_less(samples[first + 1], samples[first]) {
                samples.swap(first, first + 1);
            }
        }
        samples[1]
    }

    /// Swaps pairs of items from both ends, until those that go left precede the others. Returns the position of the first of the
    /// others, and whether a swap was needed.
    fn split(
        &mut self,
        mut rest: Range<usize>,
        goes_left: impl Fn(&Self, usize) -> bool,
    ) -> (usize, bool) {
        let mut has_swapped = false;
        while !rest.is_empty() {
            if goes_left(self, rest.start) {
                rest.start += 1;
            } else if goes_left(self, rest.end - 1) {
                self.items.swap(rest.start, rest.end - 1);
                has_swapped = true;
            } else {
                rest.end -= 1;
            }
        }
        (rest.start, has_swapped)
    }

    /// Swaps the three items in the middle with items that a xorshift generator chooses. Its seed is the length.
    fn shuffle(&mut self, part: &Range<usize>) {
        let length = part.len();
        let (middle, mut random) = (part.start + length / 4 * 2, length as u64);
        for at in middle - 1..=middle + 1 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let offset = (random % (1 << bits(length))) as usize % length;
            self.items.swap(at, part.start + offset);
        }
    }

    fn insertion_sort(&mut self, part: Range<usize>) {
        for mut at in part.clone() {
            while at > part.start && self.is_less(at, at - 1) {
                self.items.swap(at, at - 1);
                at -= 1;
            }
        }
    }

    fn heap_sort(&mut self, part: Range<usize>) {
        for node in part.clone().rev() {
            self.sift_down(&part, node);
        }
        for last in part.clone().rev() {
            self.items.swap(part.start, last);
            self.sift_down(&(part.start..last), part.start);
        }
    }

    /// Moves an item down a heap whose greatest item is first.
    fn sift_down(&mut self, heap: &Range<usize>, mut node: usize) {
        loop {
            let left = 2 * node - heap.start + 1;
            let child = left + usize::from(left + 1 < heap.end && self.is_less(left, left + 1));
            if child >= heap.end || !self.is_less(node, child) {
                return;
            }
            self.items.swap(node, child);
            node = child;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key, and the number of the item.
    type Item = (u64, u64);

    /// Adds 55 random items to each of 2,000 lists, and returns a checksum of all orders on the way.
    fn checksum(add: impl Fn(&mut Vec<Item>, Item)) -> u64 {
        let (mut random, mut sum) = (1_u64, 0_u64);
        for list in 0..2_000 {
            let mut items = Vec::new();
            for number in 0..55 {
                random = (random.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
                add(&mut items, ((random >> 33) % (1 + list % 20), number));
                assert!(items.is_sorted_by_key(|it| it.0));
                sum = (items.iter()).fold(sum, |sum, it| sum.wrapping_mul(31).wrapping_add(it.1));
            }
        }
        sum
    }

    /// The expected value is that of the same loop with `sort.Sort` of Go 1.26.
    #[test]
    fn equal_keys_get_the_order_that_go_gives_them() {
        let sum = checksum(|items, item| insert(items, item, |a, b| a.0 < b.0));
        assert_eq!(sum, 7_924_009_775_494_288_698);
    }

    /// Random lists do not reach the heap. The expected value is that of the heap sort inside Go's package `sort`.
    #[test]
    fn the_heap_orders_equal_keys_as_that_of_go() {
        let sum = checksum(|items, item| {
            items.push(item);
            let (all, is_less) = (0..items.len(), |a: &Item, b: &Item| a.0 < b.0);
            Sorter { items, is_less }.heap_sort(all);
        });
        assert_eq!(sum, 10_348_894_103_021_275_670);
    }
}
