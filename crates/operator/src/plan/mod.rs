//! What the resources of a namespace should become. No IO.

pub mod admission;
pub mod config;
pub mod credentials;
pub mod entries;
pub mod identities;
pub mod keyring;
pub mod membership;
mod narrowing;
pub mod pods;
mod problem;
pub mod restriction;
pub mod takeover;
pub mod workload;

pub use problem::Problem;
