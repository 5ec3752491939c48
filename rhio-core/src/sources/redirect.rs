//! Decides whether a subscriber gets data from the author or from a replica.
//!
//! One rule covers messages and objects of any size. The author serves its first `max_direct` subscribers. It redirects
//! a later subscriber only to earlier subscribers that are known to forward and to have the data, and only if its grant
//! admits that subscriber. A subscriber that has no such replica, or that reaches none of them, is served by the
//! author.
//!
//! [`Redirects`] is the author's side and [`Referral`] the subscriber's. Which of several usable peers gets a request
//! is a matter of speed and backoff: see [`providers`](super::providers) for logs and [`balancer`](super::balancer) for
//! content.
//!
//! Times are milliseconds of a monotonic clock.

mod author;
mod subscriber;

pub use author::{ContentDecision, RedirectRequest, Redirects, ReplicaCandidate, ReplicaCoverage};
pub use subscriber::{DIAL_TIMEOUT, Referral, redirect_targets};

/// The default number of subscribers that an author serves directly.
pub const DEFAULT_MAX_DIRECT: u32 = 8;

#[cfg(test)]
mod tests;
