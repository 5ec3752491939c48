//! Receipts for buckets: a subscriber's [`statements`] with their [`audit`], and the author's [`wait`].

pub mod audit;
pub mod statements;
pub mod wait;
