//! Sections of the original rhio that are accepted and have no effect.

use serde_json::json;

use crate::key::{Key, keys, raw};
use crate::reader::Table;
use crate::types::Raw;
use crate::values;

keys! {
    pub KEYS;
    /// Has no effect.
    PROTOCOL: Key = raw("protocol", &values::SECTION).legacy();
    /// Ignored, with a warning.
    POLL_INTERVAL: Key = raw("protocol.poll_interval_seconds", &SECONDS).legacy();
    /// Ignored, with a warning.
    RESYNC_INTERVAL: Key = raw("protocol.resync_interval_seconds", &SECONDS).legacy();
    /// Has no effect; see `network.discovery`.
    DISCOVERY: Key = raw("discovery", &values::SECTION).legacy();
    /// Ignored, with a warning.
    QUERY_INTERVAL: Key = raw("discovery.query_interval_seconds", &SECONDS).legacy();
}

const SECONDS: Raw = Raw { schema: |_| json!({"type": "integer"}), ..values::ANY };

pub fn warn(root: &Table) {
    for (section, children) in [(PROTOCOL, &[POLL_INTERVAL, RESYNC_INTERVAL][..]), (DISCOVERY, &[QUERY_INTERVAL])] {
        let table = section.section_or_empty(root);
        for child in children {
            child.ignore(&table, "peers push changes, so rhio does not poll them");
        }
        table.done();
    }
}
