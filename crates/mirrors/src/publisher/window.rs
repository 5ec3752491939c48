//! Bounds the spans that subscribers have not taken yet. Otherwise those would fill the connection's receive window, and
//! block the answers that a subscriber needs before it can take them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

const MAX_SESSION_BYTES: usize = 6 << 20;
const MAX_TOTAL_BYTES: usize = 16 << 20;

/// One session's spans in flight.
pub struct Window<'a> {
    /// The last sequence and the size of each.
    spans: VecDeque<(u64, usize)>,
    bytes: usize,
    /// The bytes of all sessions.
    total: &'a AtomicUsize,
}

impl<'a> Window<'a> {
    pub fn new(total: &'a AtomicUsize) -> Self {
        Self { spans: VecDeque::new(), bytes: 0, total }
    }

    /// One span is always allowed, so that no session waits for another.
    pub fn is_open(&self) -> bool {
        self.spans.is_empty() || self.bytes < MAX_SESSION_BYTES && self.total.load(Ordering::Relaxed) < MAX_TOTAL_BYTES
    }

    pub fn sent(&mut self, through: u64, bytes: usize) {
        self.spans.push_back((through, bytes));
        self.bytes += bytes;
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn taken(&mut self, through: u64) {
        while let Some((_, bytes)) = self.spans.pop_front_if(|(last, _)| *last <= through) {
            self.bytes -= bytes;
            self.total.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        self.taken(u64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_session_slows_the_others_but_stops_none() {
        let total = AtomicUsize::new(0);
        let mut stalled = Window::new(&total);
        let mut other = Window::new(&total);
        stalled.sent(1, MAX_TOTAL_BYTES);
        assert!(!stalled.is_open() && other.is_open());
        other.sent(5, 1);
        assert!(!other.is_open());
        other.taken(5);
        assert!(other.is_open());
        drop(stalled);
        other.sent(6, 1);
        assert!(other.is_open());
    }
}
