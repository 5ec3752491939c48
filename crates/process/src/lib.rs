//! What the daemon, the relay and the operator share as long-running processes: [`signals`], a [`stderr`] that never blocks,
//! a limit on TCP [`connections`] that idle clients cannot exhaust, and the [`allocator`]'s settings.

pub mod allocator;
pub mod connections;
pub mod signals;
pub mod stderr;
