//! Replication of JetStream messages.

#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod capture;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod consumers;
pub mod headers;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod identity;
pub mod publisher;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod queue;
pub mod select;
pub mod signed;
pub mod subject_map;
pub mod subscriber;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod verify;
