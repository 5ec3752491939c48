//! Collections and validation votes.

mod access;
mod anti_entropy;
mod api;
mod batch;
mod bulk_clients;
mod capacity;
mod clients;
mod cluster;
mod convergence;
mod daemon;
mod erasure;
mod evidence;
mod recovery;
mod semantics;
mod sites;
mod votes;
