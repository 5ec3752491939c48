//! JetStream's API.

pub mod account;
pub(crate) mod creation;
pub mod facts;
pub mod limits;
pub(crate) mod subjects;
pub mod wire;
