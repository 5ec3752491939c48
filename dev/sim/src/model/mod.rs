//! The state that the [world](crate::world) holds: servers, connections, and the record of what happened.

pub mod bucket;
pub mod clients;
pub mod consumer;
pub mod history;
pub mod links;
pub mod objects;
pub mod site;
pub mod stream;
