//! Decides whether a reader gets data from the author or from a replica.
//!
//! One rule covers messages and objects of any size. The author serves its first `max_direct` readers. It redirects a
//! later reader only to earlier readers that are known to forward and to have the data, and only if its grant admits that
//! reader. A reader that has no such replica, or that reaches none of them, is served by the author.
//!
//! [`Redirects`] is the author's side and [`Referral`] the reader's. Which of several usable peers gets a request is a
//! matter of speed and backoff: see `rhio_core::providers` for logs and `rhio_core::spread` for content.
//!
//! Times are milliseconds of a monotonic clock.

pub use redirects::{Candidate, Content, Coverage, Redirects, Request};
pub use referral::{DIAL_TIMEOUT, Referral, redirect_targets};

mod redirects;
mod referral;
#[cfg(test)]
mod tests;
