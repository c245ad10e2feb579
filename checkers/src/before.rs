//! What was known before a moment, for checks that respect real time.

use std::iter::Peekable;
use std::vec::IntoIter;

use super::history::Moment;

/// Finds the highest value that was known before each moment. The moments must ascend.
pub(crate) struct KnownBefore<T> {
    values: Peekable<IntoIter<(Moment, T)>>,
    highest: Option<T>,
}

impl<T: Ord + Copy> KnownBefore<T> {
    /// Takes each value with the moment since which it is known.
    pub fn of(values: impl Iterator<Item = (Moment, T)>) -> Self {
        let mut values: Vec<_> = values.collect();
        values.sort_unstable();
        Self { values: values.into_iter().peekable(), highest: None }
    }

    pub fn at(&mut self, moment: Moment) -> Option<T> {
        while let Some((_, value)) = self.values.next_if(|(known, _)| *known < moment) {
            self.highest = self.highest.max(Some(value));
        }
        self.highest
    }
}
