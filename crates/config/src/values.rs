//! Kinds of value that several sections have, and how errors describe them.

use std::path::PathBuf;

use rhio_core::id::PublicKey;
use rhio_core::settings::router::check_name;

use super::reader::{Item, Table};
use super::units::boolean;

pub(super) const PUBLIC_KEY: &str = "a public key: 64 hex digits, as `rhio id` prints it";
pub(super) const NODE_ADDRESS: &str = "the address of a node: host, host:port or [IPv6]:port";
pub(super) const RATE: &str = "a rate from 64kbit/s to 1TB/s, such as 10Mbit/s or 2MB/s";
pub(super) const STREAM: &str = "the name of a JetStream stream: no spaces, dots, slashes, '*' or '>'";
pub(super) const BUCKET: &str = "the name of a bucket, such as \"bucket-out-1\"";
pub(super) const PATH: &str = "a path";
pub(super) const NAME: &str = "a name such as \"berlin-1\": up to 40 letters, digits, '-' and '_'";

pub(super) fn switch(item: &Item) -> Option<bool> {
    item.parse("true or false", boolean)
}

pub(super) fn choice<T: Copy>(item: &Item, choices: &[(&str, T)]) -> Option<T> {
    let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
    item.parse(&names.join(" or "), |text| {
        let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
        found.map(|(_, value)| *value).ok_or("is not a valid choice")
    })
}

pub(super) fn public_key(item: &Item) -> Option<PublicKey> {
    // The reason is put into our own words, because "expected …, expected …" would read badly.
    item.parse(PUBLIC_KEY, |text| text.parse::<PublicKey>().map_err(|_| "is not a public key"))
}

pub(super) fn path(item: Item) -> Option<PathBuf> {
    item.verbatim().path(PATH)
}

/// What nats-server accepts as a stream name.
pub(super) fn stream_name(text: &str) -> Result<String, &'static str> {
    let bad = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '.' | '*' | '>' | '/' | '\\');
    match text {
        "" => Err("is empty"),
        _ if text.len() > 255 => Err("is longer than 255 bytes"),
        _ if text.contains(bad) => Err("is not a valid stream name"),
        _ => Ok(text.to_owned()),
    }
}

/// Wider than S3's rules, which differ between servers; narrow enough to be one folder's name.
pub(super) fn bucket_name(text: &str) -> Result<String, &'static str> {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    match text {
        "" => Err("is empty"),
        _ if text.len() > 255 => Err("is longer than 255 bytes"),
        _ if text.starts_with('.') || !text.chars().all(good) => Err("is not a valid bucket name"),
        _ => Ok(text.to_owned()),
    }
}

/// The `name` of a node or an entry.
pub(super) fn name(table: &Table) -> Option<String> {
    table.get("name")?.parse(NAME, |text| check_name(text).map(|()| text.to_owned()))
}
