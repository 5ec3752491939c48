//! Active and standby replicas of one node. Their fixtures are in `common::ha`.

mod consumers;
mod control;
mod indexes;
mod lease;
mod messages;
mod network;
mod objects;
mod random;
mod state;
