//! How nodes become peers: by invite and join. Also starts the gossip through which they learn each other's addresses,
//! and which node stores whose data.

pub mod gossip;
mod invites;
mod revocations;
mod second_peer;
mod store;

pub use invites::Membership;
