//! Random numbers: from the operating system, or from a seed where a run must be repeatable.
//!
//! All random choices of a member are drawn here: ids, election timeouts, the shape of trees.
//!
//! Invariants:
//! - A thread without a seed draws unpredictable numbers. Only a simulation seeds its thread.

use std::cell::RefCell;

use rand::SeedableRng as _;
use rand::rngs::StdRng;

thread_local! {
    static SEEDED: RefCell<Option<StdRng>> = const { RefCell::new(None) };
}

/// From now on, this thread draws from a seed. For simulations.
pub fn seed_thread(seed: u64) {
    SEEDED.set(Some(StdRng::seed_from_u64(seed)));
}

pub fn draw() -> u64 {
    SEEDED.with_borrow_mut(|seeded| seeded.as_mut().map_or_else(rand::random, rand::Rng::next_u64))
}

/// Draws an id. `new` refuses numbers that are no valid id.
pub fn id<T>(new: impl Fn(u64) -> Option<T>) -> T {
    loop {
        if let Some(id) = new(draw()) {
            return id;
        }
    }
}

/// Bytes that nobody can guess, for keys and tokens.
pub fn secret() -> [u8; 32] {
    let mut secret = [0; 32];
    for part in secret.chunks_exact_mut(8) {
        part.copy_from_slice(&draw().to_be_bytes());
    }
    secret
}

/// At least 0 and less than 1.
pub fn fraction() -> f64 {
    let [a, b, c, d, ..] = draw().to_be_bytes();
    f64::from(u32::from_be_bytes([a, b, c, d])) / (f64::from(u32::MAX) + 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_its_numbers_and_other_threads_draw_their_own() {
        let drawn = |seed| {
            seed_thread(seed);
            [draw(), draw(), draw()]
        };
        let first = drawn(7);
        assert_eq!(first, drawn(7));
        assert_ne!(first, drawn(8));
        assert_ne!(first[0], first[1]);
        assert!((0..1000).map(|_| fraction()).all(|fraction| (0.0..1.0).contains(&fraction)));
        assert!(secret().chunks(8).all(|part| part != [0; 8]));
        assert_ne!(std::thread::spawn(draw).join().ok(), Some(first[0]));
    }
}
