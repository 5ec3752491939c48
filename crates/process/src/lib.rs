//! What the daemon, the relay and the operator share as long-running processes: [`signals`], a [`stderr`] that never blocks,
//! and a limit on TCP [`connections`] that idle clients cannot exhaust.

#![forbid(unsafe_code)]

pub mod connections;
pub mod signals;
pub mod stderr;
