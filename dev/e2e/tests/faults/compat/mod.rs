//! This version beside 0.6: mixed networks, upgrades and rollbacks. `scripts/released` builds the released daemon.

mod check;
mod checkpoints;
mod collections;
mod failover;
mod fixtures;
mod guides;
mod ha;
mod identity;
mod metered;
mod mixed;
mod patterns;
mod queues;
mod receipts;
mod upgrades;
mod versions;
