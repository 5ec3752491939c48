//! Receipts for buckets. A receipt is a subscriber's signed statement of which objects it stores. On the subscriber,
//! [`statements`] keeps that list up to date, and [`audit`] checks the bucket for lost objects. On the publishing node,
//! [`wait`] finds which objects the receipts do not cover yet. [`move_stamp`] shows that moved objects were lost.

pub mod audit;
pub mod left_out;
pub mod move_stamp;
pub mod statements;
pub mod wait;
