//! How nodes become peers: invites and joins, and the gossip through which they find each other and their logs.

pub mod advertised_logs;
pub mod gossip;
mod invites;
mod store;

pub use invites::Membership;
