//! An S3 stand-in that runs inside the benchmark, and two rhio sites that use it.
//!
//! A real server would use most of the CPU time of a run with millions of objects. The stand-in serves one bucket from
//! memory, checks no signatures and counts its requests.

mod bucket;
mod server;
mod sites;
pub mod synthetic;

pub use server::BUCKET;
pub use sites::{Role, Site, Sites};
