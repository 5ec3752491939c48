//! Decides how much may be sent on a connection, and when.
//!
//! - `estimator` computes the congestion window from acknowledgements. `controller` adapts it to the QUIC library.
//! - `send_state` applies backpressure to the writers of one connection.
//! - `rate_limit` enforces the configured send rates.
//! - `keep_alive` has the keep-alive intervals and idle timeouts.
//! - `windows` sizes QUIC's flow control windows, and builds the transport configuration.

pub(crate) mod controller;
mod estimator;
pub(crate) mod keep_alive;
pub(crate) mod rate_limit;
pub(crate) mod send_state;
pub(crate) mod windows;

pub use controller::LibraryController;
