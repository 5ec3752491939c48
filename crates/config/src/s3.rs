//! Decodes the `s3` section's write options, and the key filters of bucket entries.

use rhio_core::object::MAX_KEY_LEN;
use rhio_core::settings::router::{KeyFilter, KeyPatterns, S3};

use super::reader::Table;
use super::units::parse_size;
use super::values::choice;

const PREFIX: &str = "a key prefix such as \"team/\"";
const PATTERN: &str = "a pattern such as \"*.tmp\" or \"logs/**\"";
const KMS: &str = "aws:kms";
/// S3's limits for a part.
const PART_SIZES: std::ops::RangeInclusive<u64> = (5 << 20)..=(5 << 30);
/// The longest KMS key ARN.
const MAX_HEADER_LEN: usize = 2048;

pub(super) fn write_options(table: &Table, s3: &mut S3) {
    let modes = ["AES256", KMS, "aws:kms:dsse"].map(|mode| (mode, mode));
    s3.encryption = table.get("encryption").and_then(|item| choice(&item, &modes)).map(str::to_owned);
    if let Some(item) = table.get("kms_key_id") {
        s3.kms_key_id = item.parse("the ID, ARN or alias of a KMS key", header_value);
        if !s3.encryption.get_or_insert_with(|| KMS.to_owned()).starts_with(KMS) {
            item.problem("is set together with the encryption \"AES256\", expected \"aws:kms\"".into());
        }
    }
    s3.storage_class =
        table.get("storage_class").and_then(|item| item.parse("a storage class such as STANDARD_IA", header_value));
    s3.part_size = table.get("part_size").and_then(|item| {
        item.parse("a size from 5MiB to 5GiB, such as 16MiB", |text| {
            parse_size(text).ok().filter(|size| PART_SIZES.contains(size)).ok_or("is not a valid part size")
        })
    });
}

fn header_value(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("is empty"),
        _ if text.len() > MAX_HEADER_LEN => Err("is too long"),
        _ if !text.bytes().all(|byte| byte.is_ascii_graphic()) => Err("has spaces or characters outside ASCII"),
        _ => Ok(text.to_owned()),
    }
}

/// An entry's `prefix` or `local_prefix`. Empty if it has none.
pub(super) fn prefix(table: &Table, key: &'static str) -> String {
    let Some(item) = table.get(key) else { return String::new() };
    let prefix = item.parse(PREFIX, check_prefix).unwrap_or_default();
    if prefix.contains('*') {
        item.warning("is matched literally, so its '*' is no wildcard");
    } else if !prefix.is_empty() && !prefix.ends_with('/') {
        item.warning(match key {
            "local_prefix" => "does not end in '/', so keys are appended to it directly; add a '/' for a folder",
            _ => "does not end in '/', so it also matches longer names; add a '/' for a folder",
        });
    }
    prefix
}

fn check_prefix(text: &str) -> Result<String, &'static str> {
    let mut folders = text.rsplit_once('/').into_iter().flat_map(|(folders, _)| folders.split('/'));
    match text {
        _ if text.len() >= MAX_KEY_LEN => Err("leaves no room for a key"),
        _ if text.starts_with('/') => Err("starts with '/'"),
        _ if text.contains(char::is_control) => Err("contains a control character"),
        _ if folders.any(|name| matches!(name, "" | "." | "..")) => Err("has an empty, '.' or '..' path segment"),
        _ => Ok(text.to_owned()),
    }
}

/// A publication's `prefix` and `exclude`.
pub(super) fn filter(table: &Table) -> KeyFilter {
    let (prefix, exclude) = (prefix(table, "prefix"), patterns(table, "exclude").unwrap_or_default());
    for pattern in exclude.outside(&prefix) {
        table.warning(&format!(
            "the exclude pattern {pattern:?} matches no key with the prefix {prefix:?}; a pattern with a '/' starts at the \
             bucket's root, so begin it with the prefix"
        ));
    }
    KeyFilter { prefix, exclude }
}

/// A list of key patterns.
pub(super) fn patterns(table: &Table, key: &'static str) -> Option<KeyPatterns> {
    let list = table.get(key)?;
    let check = |text: &str| KeyPatterns::new(&[text.to_owned()]).map(|_| text.to_owned());
    let items = list.list("a list of patterns");
    let patterns: Vec<_> = items.iter().filter_map(|item| item.parse(PATTERN, check)).collect();
    KeyPatterns::new(&patterns).inspect_err(|error| list.problem(error.to_string())).ok()
}
