//! Properties and conventions of a local bucket that publications and subscriptions both depend on.

pub mod capabilities;
pub mod markers;
pub mod origin;
pub mod probe;
pub mod side_files;
pub mod verified;
