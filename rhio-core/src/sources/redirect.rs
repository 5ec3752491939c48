//! Decides whether a reader gets data from the author or from a replica.
//!
//! One rule covers messages and objects of any size. The author serves its first `max_direct` readers. It redirects a
//! later reader only to earlier readers that are known to forward and to have the data, and only if its grant admits that
//! reader. A reader that has no such replica, or that reaches none of them, is served by the author.
//!
//! [`Redirects`] is the author's side and [`Referral`] the reader's. Which of several usable peers gets a request is a
//! matter of speed and backoff: see `crate::sources::providers` for logs and `crate::sources::balancer` for content.
//!
//! Times are milliseconds of a monotonic clock.

mod author;
mod subscriber;

pub use author::{Candidate, Content, Coverage, Redirects, Request};
pub use subscriber::{DIAL_TIMEOUT, Referral, redirect_targets};

#[cfg(test)]
mod tests;
