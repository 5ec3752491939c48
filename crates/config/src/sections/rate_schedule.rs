//! The list `network.rate_schedule`.

use jiff::tz::TimeZone;
use serde_json::json;

use crate::key::{Key, key, keys, raw};
use crate::reader::{Item, Table};
use crate::schedule::{Days, END_OF_DAY, RateSchedule, Window, find_time_zone, parse_time};
use crate::tree::Value;
use crate::types::{Custom, Raw, Text, array_of, extended};
use crate::units::parse_rate;
use crate::values;

const MAX_WINDOWS: usize = 64;

keys! {
    pub KEYS;
    /// Up to 64 weekly [windows](#rate-schedule). The first that matches overrides `network.max_rate`.
    WINDOWS: Key = raw("network.rate_schedule", &WINDOW_LIST);
    /// The days on which the window starts, such as `mon-fri`, `sat,sun` or `fri-mon`.
    DAYS: Key<Days> = key("network.rate_schedule[].days", &WEEKDAYS).default_doc("every day").needs_value();
    /// Its start, inclusive.
    FROM: Key<u16> = key("network.rate_schedule[].from", &START).default("00:00").needs_value();
    /// Its end, exclusive. Unless it is after `from`, it is on the next day.
    TO: Key<u16> = key("network.rate_schedule[].to", &END).default("24:00").needs_value();
    /// The IANA time zone of `days`, `from` and `to`, such as `Europe/Berlin`.
    TIME_ZONE: Key<TimeZone> = key("network.rate_schedule[].time_zone", &ZONE).default_doc("`UTC`").needs_value();
    /// Send rate to all peers together, or `unlimited`.
    MAX_RATE: Key<Option<u64>> = key("network.rate_schedule[].max_rate", &RATE_OR_UNLIMITED).required();
}

pub fn decode(network: &Table) -> RateSchedule {
    let items = WINDOWS.items(network);
    if items.len() > MAX_WINDOWS {
        WINDOWS.problem(network, format!("has {} windows, expected at most {MAX_WINDOWS}", items.len()));
    }
    RateSchedule(items.iter().take(MAX_WINDOWS).filter_map(window).collect())
}

fn window(item: &Item) -> Option<Window> {
    let table = item.table("a window with days, from, to and max_rate")?;
    let days = DAYS.get(&table).unwrap_or(Days::ALL);
    let from = FROM.value(&table);
    let to = TO.value(&table);
    let time_zone = TIME_ZONE.get(&table).unwrap_or(TimeZone::UTC);
    let max_rate = MAX_RATE.get(&table);
    table.done();
    Some(Window { days, from, to, time_zone, max_rate: max_rate? })
}

const WINDOW_LIST: Raw = Raw {
    expected: "a list of windows",
    schema: |window| extended(array_of(window), json!({"maxItems": MAX_WINDOWS})),
};

const WEEKDAYS: Custom<Days> = Custom {
    expected: "days such as \"mon-fri\" or \"sat,sun\"",
    parse: days,
    schema: || json!({"type": ["string", "array"], "minLength": 3, "minItems": 1, "items": {"type": "string"}}),
};

const START: Text<u16> = Text {
    expected: "a time from \"00:00\" to \"23:59\"",
    parse: |text| match parse_time(text)? {
        END_OF_DAY => Err("is the end of the day"),
        time => Ok(time),
    },
    schema: || values::matching("^([01]?[0-9]|2[0-3]):[0-5][0-9]$"),
};

const END: Text<u16> = Text {
    expected: "a time from \"00:00\" to \"24:00\"",
    parse: parse_time,
    schema: || values::matching("^(([01]?[0-9]|2[0-3]):[0-5][0-9]|24:00)$"),
};

const ZONE: Text<TimeZone> = Text {
    expected: "an IANA name such as \"Europe/Berlin\" or \"UTC\"",
    parse: |name| find_time_zone(name, jiff::tz::db()),
    schema: values::non_empty_string,
};

const RATE_OR_UNLIMITED: Text<Option<u64>> = Text {
    expected: "a rate from 64kbit/s to 1TB/s, such as 10Mbit/s or 2MB/s, or \"unlimited\"",
    parse: rate,
    schema: || json!({"type": "string", "anyOf": [{"const": "unlimited"}, (values::RATE.schema)()]}),
};

fn days(item: &Item, expected: &str) -> Option<Days> {
    if item.is_text() {
        return item.parse(expected, Days::parse);
    }
    if matches!(item.value(), Value::List(items) if items.is_empty()) {
        return item.reject(format!("is empty, expected {expected}"));
    }
    item.list(expected).iter().filter_map(|item| item.parse(expected, Days::parse)).reduce(Days::union)
}

fn rate(text: &str) -> Result<Option<u64>, &'static str> {
    let number = text.split(|c: char| !c.is_ascii_digit() && c != '.').next().unwrap_or_default();
    if text.eq_ignore_ascii_case("unlimited") {
        Ok(None)
    } else if number.is_empty() {
        Err("is not a rate")
    } else if number.parse::<f64>() == Ok(0.0) {
        Err("would stop acknowledgements and break every connection")
    } else {
        parse_rate(text).map(Some)
    }
}
