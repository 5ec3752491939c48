//! Seeded runs of the simulation and of the failover model.

mod failover;
mod mirrors;
mod moves;
mod seeds;
