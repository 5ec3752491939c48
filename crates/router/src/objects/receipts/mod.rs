//! Receipts for buckets. A receipt is a subscriber's signed statement of which objects it stores. [`statements`]
//! supplies their content, [`audit`] checks the bucket for lost objects, and [`wait`] is the author's side.

pub mod audit;
pub mod statements;
pub mod wait;
