//! A simulated cluster: exactly the state machines that ship, between servers and wires that fail.
//!
//! `docs/design/simulation.md` lists the scenarios and what they leave out.
//!
//! A seed decides everything: how many nodes there are, who reads whom, what is published when, and which faults strike
//! between which two events. The same seed gives the same run, so a failure can be replayed:
//! `make sim-replay SCENARIO=messages SEED=<seed>` prints the event log.
//!
//! | module | models |
//! | --- | --- |
//! | [`base`], [`model`] | times and names; streams, consumers, buckets, disks, and the record of what happened |
//! | [`world`], [`exec`] | the clock, the queue of events; processes as futures that a crash drops |
//! | [`nats`] | JetStream, with elections and stale leaders; connections that lose requests and responses |
//! | [`bucket`] | buckets, the apps that change them, and what must hold of them |
//! | [`network`] | connections and streams between nodes, with real frames as bytes |
//! | [`node`] | the daemon's driver logic, as thin as it can be, around rhio-core |
//! | [`config`], [`faults`], [`discontinuity`] | what a run is made of, and what goes wrong in it |
//! | [`broken`] | rules that a run breaks on purpose, to test the checker |
//! | [`invariant`], [`excuse`], [`checker`] | the invariants, their exceptions, and their check at the end of a run |
//! | [`run`] | a seed, from beginning to verdict |
//! | [`sites`] | a separate simulation: discovery and fan-out among many sites, without faults |
//! | [`mirror`] | a separate simulation: the feed of one mirror |
//! | [`moves`] | a separate simulation: an author with `move`, and its hub |
//!
//! A process does nothing between two `await`s but compute, and a fault may strike at any event, so a crash comes between
//! any two things that can be seen from outside.
#![forbid(unsafe_code)]

pub mod base;
pub mod broken;
pub mod bucket;
pub mod checker;
pub mod config;
pub mod discontinuity;
pub mod excuse;
pub mod exec;
pub mod faults;
pub mod invariant;
pub mod mirror;
pub mod model;
pub mod moves;
pub mod nats;
pub mod network;
pub mod node;
pub mod rng;
pub mod run;
pub mod sites;
pub mod world;
