//! The revisions at which a group of keys were created and deleted. With them, the number of these keys at an earlier revision
//! follows from their current number.

/// Creations and deletions, by main revision.
#[derive(Debug, Default)]
pub(crate) struct Turnover {
    created: Vec<i64>,
    deleted: Vec<i64>,
}

impl Turnover {
    /// Records that a key was created or, with `is_live` false, deleted. No recorded revision may be above `main`.
    pub(crate) fn push(&mut self, main: i64, is_live: bool) {
        match is_live {
            true => self.created.push(main),
            false => self.deleted.push(main),
        }
    }

    /// Returns how many keys existed at main revision `at`, if `live` keys exist after the last recorded revision.
    pub(crate) fn live_at(&self, at: i64, live: usize) -> usize {
        let after = |list: &[i64]| list.len() - list.partition_point(|main| *main <= at);
        live + after(&self.deleted) - after(&self.created)
    }

    /// Drops what only a count before main revision `oldest` needs.
    pub(crate) fn trim(&mut self, oldest: i64) {
        for list in [&mut self.created, &mut self.deleted] {
            list.drain(..list.partition_point(|main| *main <= oldest));
            list.shrink_to(2 * list.len());
        }
    }
}

/// Collects the arguments of [`Turnover::push`], in any order.
impl FromIterator<(i64, bool)> for Turnover {
    fn from_iter<I: IntoIterator<Item = (i64, bool)>>(changes: I) -> Self {
        let mut turnover = Turnover::default();
        for (main, is_live) in changes {
            turnover.push(main, is_live);
        }
        for list in [&mut turnover.created, &mut turnover.deleted] {
            list.sort_unstable();
            list.shrink_to_fit();
        }
        turnover
    }
}
