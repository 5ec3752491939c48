//! What every worker runs on: supervision with retries and backoff, timeouts, memory budgets and quotas.

pub mod barrier;
pub mod clock;
pub(crate) mod log_throttle;
pub mod poll_timer;
pub mod progress;
pub mod quotas;
pub mod start_limit;
pub mod supervisor;
pub mod timeouts;
