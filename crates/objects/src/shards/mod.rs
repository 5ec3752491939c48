//! Hands over objects within a shard: a group of subscribers that divide a bucket's keys among themselves.
//!
//! When the members change, a node can be left with objects whose keys other members now own. The [`worker`] finds such
//! objects, and asks their [`owners`] to verify that they store them too. The [`server`] responds on each owner. Once
//! all owners have confirmed an object, [`eviction`] deletes the local copy. The rules are in
//! [`rhio_objects_proto::shard::handover`].

mod eviction;
mod owners;
mod probe;
pub mod server;
mod wire;
pub mod worker;
