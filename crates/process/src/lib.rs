//! What the daemon, the relay and the operator share as long-running processes: [`signals`], a [`stderr`] that never blocks,
//! a limit on TCP [`connections`] that idle clients cannot exhaust, the [`allocator`]'s settings, a check for a file's
//! [`writers`], and a [`reserve`] of disk space.

pub mod allocator;
pub mod connections;
pub mod reserve;
pub mod signals;
pub mod stderr;
pub mod writers;
