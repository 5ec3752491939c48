//! The subscriber's side: follows a catalog, and plans the transfers and deletes.

#[cfg(feature = "unstable")]
pub mod churn;
pub mod concurrency;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod presence;
pub mod replica;
#[cfg(feature = "unstable")]
pub mod slots;
pub mod transfer_plan;
