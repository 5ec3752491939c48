//! The state that the [world](crate::world) holds: servers, connections, and the record of what happened.

pub mod bucket;
pub mod catalogs;
pub mod clients;
pub mod consumer;
pub mod disk;
pub mod history;
pub mod links;
pub mod objects;
pub mod publish;
pub mod raft;
pub mod site;
pub mod stream;
pub mod writes;
