//! The dashboard in a real Chromium, against real rhio, NATS and S3 processes.
//!
//! With `RHIO_TEST_PICTURES=<folder>` the tests save screenshots there.

mod collections;
mod commands;
mod failures;
mod healthy;
mod hostile;
mod objects;
mod page;
mod patterns;
mod quoting;
mod secure;
mod verdict;
