//! Collections that every site can write, stored in JetStream.

pub mod store;
pub mod sync;
