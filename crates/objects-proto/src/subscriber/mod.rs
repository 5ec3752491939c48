//! The subscriber's side: follows a catalog, and plans the transfers and deletes.

pub mod churn;
pub mod concurrency;
pub mod presence;
pub mod replica;
pub mod slots;
pub mod transfer_plan;
