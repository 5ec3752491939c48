//! The response to `INFO`: an account's usage and limits.

use std::collections::HashMap;

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Account {
    /// In bytes, like the next three.
    pub memory: u64,
    pub storage: u64,
    pub reserved_memory: u64,
    pub reserved_storage: u64,
    pub streams: usize,
    pub limits: Limits,
    /// By number of replicas, such as `R3`. Empty unless the account is tiered.
    #[serde(default)]
    pub tiers: HashMap<String, Tier>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Tier {
    pub memory: u64,
    pub storage: u64,
    pub reserved_memory: u64,
    pub reserved_storage: u64,
    pub streams: usize,
    pub limits: Limits,
}

/// A limit that is not positive means none.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Limits {
    pub max_memory: Option<i64>,
    pub max_storage: Option<i64>,
    pub max_streams: Option<i64>,
    pub max_bytes_required: bool,
    pub memory_max_stream_bytes: Option<i64>,
    pub storage_max_stream_bytes: Option<i64>,
}
