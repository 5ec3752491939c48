//! Crashes, failovers between instances, upgrades and rollbacks.

mod compat;
mod crash;
mod ha;
mod survival;
