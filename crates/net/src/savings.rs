//! Counts the bytes that compression and similar methods have saved on each connection, for the status and metrics.

use std::ops::AddAssign;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavingMethod {
    /// zstd, for objects and messages.
    Compression,
    /// Unchanged ranges of an object were read from the local copy.
    Delta,
    /// Fields of messages were computed by the receiver.
    Compact,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    pub compression: u64,
    pub delta: u64,
    pub compact: u64,
}

impl AddAssign for Saved {
    fn add_assign(&mut self, other: Self) {
        self.compression += other.compression;
        self.delta += other.delta;
        self.compact += other.compact;
    }
}

/// One connection's counters, kept by the receiver. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Savings(Arc<Mutex<Saved>>);

impl Savings {
    pub fn add(&self, method: SavingMethod, bytes: u64) {
        let mut saved = self.0.lock();
        match method {
            SavingMethod::Compression => saved.compression += bytes,
            SavingMethod::Delta => saved.delta += bytes,
            SavingMethod::Compact => saved.compact += bytes,
        }
    }

    pub fn get(&self) -> Saved {
        *self.0.lock()
    }
}
