//! How many bytes a server is asked for at once.
//!
//! A server closes a connection without a word when more waits for it than `max_pending` allows, and it may allow little.
//! So whoever reads asks for less after a connection was closed before it brought what had been asked for.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rhio_core::budget::{Allotment, Budget};

/// Bytes that are asked for at once, at most and at least.
pub const MOST: usize = 2 * 1024 * 1024;
pub(crate) const LEAST: usize = 16 * 1024;
/// Bytes that all readers together ask for at once.
const TOGETHER: usize = 16 * 1024 * 1024;
/// So many bytes have to come over one connection before more is asked for again.
const ENOUGH: usize = 64 * 1024 * 1024;

/// What all readers of one client have learned.
#[derive(Debug)]
pub struct Pace {
    bytes: AtomicUsize,
    together: Arc<Budget>,
}

impl Default for Pace {
    fn default() -> Self {
        Self { bytes: AtomicUsize::new(MOST), together: Budget::new(TOGETHER) }
    }
}

impl Pace {
    /// What to ask for at once.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// One more reads. It is to ask for no more than its part: nobody knows before whose messages come.
    pub fn join(&self) -> Allotment {
        self.together.join()
    }

    /// A connection was closed after it had brought so many bytes, asked for `asked` at a time.
    pub fn closed(&self, asked: usize, brought: usize) {
        if brought < asked {
            self.bytes.fetch_min((asked / 4).max(LEAST), Ordering::Relaxed);
        }
    }

    /// So many bytes came over one connection, asked for `asked` at a time. Returns what to ask for from now on, if that is more.
    pub fn brought(&self, asked: usize, bytes: usize) -> Option<usize> {
        let more = asked.saturating_mul(4).min(MOST);
        (bytes > ENOUGH && more > asked).then(|| self.bytes.fetch_max(more, Ordering::Relaxed).max(more))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_is_asked_for_until_it_comes() {
        let pace = Pace::default();
        for _ in 0..20 {
            pace.closed(pace.bytes(), 0);
        }
        assert_eq!(pace.bytes(), LEAST);
        pace.closed(LEAST, LEAST);
        assert_eq!(pace.bytes(), LEAST, "that was little");
        assert_eq!((pace.brought(LEAST, ENOUGH), pace.bytes()), (None, LEAST));
        assert_eq!((pace.brought(LEAST, ENOUGH + 1), pace.bytes()), (Some(4 * LEAST), 4 * LEAST));
        assert_eq!(pace.brought(MOST, ENOUGH + 1), None);
    }
}
