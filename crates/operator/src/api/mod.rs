//! The five kinds of `rhio.hiro.io/v1`. Doc comments on their fields become the descriptions in the CRDs.

mod empty_fields;
mod replication;
mod resource;
mod schema;
mod service;
mod status;

pub use replication::*;
pub use resource::{CONFLICT_ANNOTATION, Kind, Resource, SERVICE_ANNOTATION, crds};
pub use service::*;
pub use status::*;
