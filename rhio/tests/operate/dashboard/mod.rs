//! The dashboard in a real Chromium, beside real rhios, NATS servers and S3 servers.
//!
//! With `RHIO_TEST_PICTURES=<folder>` the tests leave pictures of what they saw there.

mod collections;
mod commands;
mod hostile;
mod numbers;
mod objects;
mod page;
mod quoting;
mod secure;
mod shows;
mod trouble;
mod verdict;
