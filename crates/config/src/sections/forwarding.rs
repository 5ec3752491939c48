//! The section `forwarding`.

use std::time::Duration;

use rhio_core::settings::router::Forwarding;

use crate::key::{Key, key, keys, raw};
use crate::reader::Table;
use crate::types::Text;
use crate::units::validity;
use crate::values;

keys! {
    pub KEYS;
    SECTION: Key = raw("forwarding", &values::SECTION);
    /// [Forward](../guides/forwarding.md) other authors' data.
    ENABLED: Key<bool> = key("forwarding.enabled", &values::BOOLEAN).grants_access().default("true").needs_value();
    /// Validity of this node's forwarding grants, `1s` to `3650d`. `0` forbids forwarding.
    VALID_FOR: Key<Duration> = key("forwarding.valid_for", &VALIDITY).default("7d").needs_value();
}

pub fn decode(root: &Table) -> Forwarding {
    let table = SECTION.section_or_empty(root);
    let forwarding = Forwarding { enabled: ENABLED.value(&table), valid_for: VALID_FOR.value(&table) };
    table.done();
    forwarding
}

const VALIDITY: Text<Duration> = Text {
    expected: "a duration from 1s to 3650d, such as 7d, or 0 to forbid forwarding",
    parse: validity,
    schema: values::string_or_integer,
};
