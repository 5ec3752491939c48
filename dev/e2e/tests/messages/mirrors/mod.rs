//! Streams with `mirror`: the standby has the source's sequences, timestamps, settings and consumer positions.

mod access;
mod buckets;
mod commands;
pub mod crashes;
mod faults;
mod following;
mod kinds;
mod links;
mod mistakes;
mod moves;
mod release;
pub mod released;
mod replacement;
mod servers;
pub mod sites;
