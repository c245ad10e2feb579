//! A bounded table of the names that DNS was asked for.
//!
//! Invariants:
//! - Names that do not exist leave first. So the search domains of a resolver cannot push out the copies of services.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const NAMES_MAX: usize = 512;
/// A copy stays this long after its last query, so that it is there in an outage.
const IDLE_MAX: Duration = Duration::from_hours(1);
const ABSENT_IDLE_MAX: Duration = Duration::from_mins(1);

pub(super) struct DnsCopies<T> {
    /// Each with the time of its last query.
    copies: Mutex<HashMap<String, (Instant, T)>>,
    exists: fn(&T) -> bool,
}

impl<T: Clone> DnsCopies<T> {
    pub fn new(exists: fn(&T) -> bool) -> Self {
        Self { copies: Mutex::default(), exists }
    }

    pub fn get(&self, name: &str) -> Option<T> {
        let mut copies = self.copies.lock();
        let (used, copy) = copies.get_mut(name)?;
        *used = Instant::now();
        Some(copy.clone())
    }

    pub fn insert(&self, name: &str, copy: T) {
        let mut copies = self.copies.lock();
        if copies.len() >= NAMES_MAX && !copies.contains_key(name) {
            let least = copies.iter().min_by_key(|(_, (used, copy))| ((self.exists)(copy), *used));
            if let Some(least) = least.map(|(name, _)| name.clone()) {
                copies.remove(&least);
            }
        }
        copies.insert(name.to_owned(), (Instant::now(), copy));
    }

    pub fn remove(&self, name: &str) {
        self.copies.lock().remove(name);
    }

    pub fn drop_idle(&self, now: Instant) {
        let idle_max = |copy: &T| if (self.exists)(copy) { IDLE_MAX } else { ABSENT_IDLE_MAX };
        self.copies.lock().retain(|_, (used, copy)| now < *used + idle_max(copy));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_do_not_exist_leave_first() {
        let table = DnsCopies::new(|exists: &bool| *exists);
        table.insert("web", true);
        (0..2 * NAMES_MAX).for_each(|nth| table.insert(&nth.to_string(), false));
        assert_eq!(table.copies.lock().len(), NAMES_MAX);
        table.drop_idle(Instant::now() + ABSENT_IDLE_MAX);
        assert_eq!(table.copies.lock().keys().collect::<Vec<_>>(), ["web"]);
        table.drop_idle(Instant::now() + IDLE_MAX);
        assert_eq!(table.get("web"), None);
    }
}
