//! Tests on real servers that need the daemon's own types. All others are in `dev/e2e`.

mod collections;
mod fencing;
mod http_api;
mod numbers;
