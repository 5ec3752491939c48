//! The section `s3`.

use std::path::PathBuf;
use std::time::Duration;

use rhio_core::settings::router::{DEFAULT_S3_REGION, S3, S3Credentials, S3Endpoint};
use rhio_core::subject::Filter;
use serde_json::json;

use crate::key::{Key, key, keys, raw};
use crate::key_info::Role;
use crate::reader::Table;
use crate::secrets::Given;
use crate::types::{Choice, Integer, Raw, Text, extended, nullable};
use crate::units::{duration, parse_size, short_time};
use crate::{secrets, values};

const KMS: &str = "aws:kms";
/// S3's limits for a part.
const PART_SIZES: std::ops::RangeInclusive<u64> = (5 << 20)..=(5 << 30);
/// The longest KMS key ARN.
const MAX_HEADER_LEN: usize = 2048;

keys! {
    pub KEYS;
    /// Required to publish or subscribe to buckets.
    SECTION: Key = raw("s3", &values::SECTION);
    /// An HTTP or HTTPS URL, or `file:///path` for folders.
    ENDPOINT: Key<S3Endpoint> = key("s3.endpoint", &URL).secret().role(Role::Url).default("http://localhost:9000");
    /// Signing region.
    REGION: Key<String> = key("s3.region", &values::TEXT)
        .default_doc("`AWS_REGION`, `AWS_DEFAULT_REGION`, `eu-central-1`");
    /// Static credentials.
    CREDENTIALS: Key = raw("s3.credentials", &CREDENTIALS_SECTION).default_doc("[credential chain](#s3-credentials)");
    /// Access key ID; requires `secret_key`.
    ACCESS_KEY: Key = raw("s3.credentials.access_key", &values::SECRET);
    /// [File](#secret-files) with the access key ID.
    ACCESS_KEY_FILE: Key = raw("s3.credentials.access_key_file", &values::PATH);
    /// Secret access key.
    SECRET_KEY: Key = raw("s3.credentials.secret_key", &values::SECRET);
    /// [File](#secret-files) with the secret access key.
    SECRET_KEY_FILE: Key = raw("s3.credentials.secret_key_file", &values::PATH);
    /// Session token of temporary credentials.
    SESSION_TOKEN: Key = raw("s3.credentials.session_token", &values::SECRET);
    /// [File](#secret-files) with the session token. An empty one means no token.
    SESSION_TOKEN_FILE: Key = raw("s3.credentials.session_token_file", &values::PATH);
    /// PEM file with the server's CA.
    CA: Key<PathBuf> = key("s3.ca", &values::PATH).role(Role::CaFile).default_doc("system CAs");
    /// `path` or `virtual-hosted`.
    PATH_STYLE: Key<bool> = key("s3.style", &Choice(&[("path", true), ("virtual-hosted", false)])).default("path");
    /// Time between listings, `100ms` to `1d`. Lost notifications shorten it.
    POLL_INTERVAL: Key<Duration> = key("s3.poll_interval", &INTERVAL)
        .default_doc("[adaptive](../guides/buckets.md#cost-and-delay)");
    /// Minimum age of an object before it is read, up to `1h`.
    SETTLE: Key<Duration> = key("s3.settle", &AGE).default_doc("`2s` for folders, `0s` for S3");
    /// NATS subject of MinIO-format bucket notifications. They trigger an immediate check; polling continues.
    EVENTS: Key<Filter> = key("s3.events", &Text { expected: "a NATS subject", ..values::SUBJECT });
    /// Server-side encryption of written objects: `AES256`, `aws:kms` or `aws:kms:dsse`.
    ENCRYPTION: Key<&str> = key("s3.encryption", &ENCRYPTIONS).default_doc("the bucket's").needs_value();
    /// KMS key ID, ARN or alias; implies `aws:kms`.
    KMS_KEY_ID: Key<String> = key("s3.kms_key_id", &header("the ID, ARN or alias of a KMS key")).needs_value();
    /// Storage class of written objects, such as `STANDARD_IA`.
    STORAGE_CLASS: Key<String> = key("s3.storage_class", &header("a storage class such as STANDARD_IA"))
        .default_doc("the bucket's");
    /// Part size of multipart uploads, `5MiB` to `5GiB`.
    PART_SIZE: Key<u64> = key("s3.part_size", &SIZE).default_doc("by object size");
    /// `s3.poll_interval` in milliseconds; `s3.poll_interval` takes precedence.
    POLL_INTERVAL_MILLIS: Key<u64> = key("s3.watcher_poll_interval_millis", &Integer("milliseconds", 1, 86_400_000))
        .legacy();
    /// Alias of `session_token`.
    SECURITY_TOKEN: Key = raw("s3.credentials.security_token", &values::SECRET).legacy();
    /// Ignored, with a warning.
    EXPIRATION: Key = raw("s3.credentials.expiration", &values::ANY).legacy();
}

pub fn decode(root: &Table) -> Option<S3> {
    let table = SECTION.section(root)?;
    let s3 = S3 {
        endpoint: ENDPOINT.get(&table)?,
        ca: CA.get(&table),
        path_style: PATH_STYLE.value(&table),
        events: EVENTS.get(&table),
        region: region(&table),
        credentials: CREDENTIALS.section(&table).and_then(credentials),
        poll_interval: poll_interval(&table),
        settle: SETTLE.get(&table),
        encryption: encryption(&table),
        kms_key_id: KMS_KEY_ID.get(&table),
        storage_class: STORAGE_CLASS.get(&table),
        part_size: PART_SIZE.get(&table),
    };
    table.done();
    Some(s3)
}

fn region(table: &Table) -> String {
    let region = REGION.get(table).or_else(|| table.notes().aws_region.clone());
    region.unwrap_or_else(|| DEFAULT_S3_REGION.to_owned())
}

fn credentials(table: Table) -> Option<S3Credentials> {
    let access_key = secrets::either(&table, &ACCESS_KEY, &ACCESS_KEY_FILE).map(Given::text);
    let secret_key = secrets::either(&table, &SECRET_KEY, &SECRET_KEY_FILE).map(Given::secret);
    let session_token = secrets::either(&table, &SESSION_TOKEN, &SESSION_TOKEN_FILE).and_then(Given::optional);
    let security_token = secrets::inline(&table, &SECURITY_TOKEN).map(Given::secret);
    EXPIRATION.ignore(&table, "the S3 server enforces the expiry");
    if access_key.is_some() != secret_key.is_some() {
        table.problem("has only one of \"access_key\" and \"secret_key\", expected both".into());
    }
    table.done();
    let session_token = session_token.or(security_token);
    Some(S3Credentials { access_key: access_key?, secret_key: secret_key?, session_token })
}

fn poll_interval(table: &Table) -> Option<Duration> {
    let interval = POLL_INTERVAL.get(table);
    let legacy = POLL_INTERVAL_MILLIS.get(table).map(|millis| Duration::from_millis(millis.max(100)));
    interval.or(legacy)
}

/// A KMS key implies `aws:kms`.
fn encryption(table: &Table) -> Option<String> {
    let mut mode = ENCRYPTION.get(table);
    if let Some(item) = KMS_KEY_ID.item(table)
        && !mode.get_or_insert(KMS).starts_with(KMS)
    {
        item.problem("is set together with the encryption \"AES256\", expected \"aws:kms\"".into());
    }
    mode.map(str::to_owned)
}

const ENCRYPTIONS: Choice<&str> = Choice(&[("AES256", "AES256"), (KMS, KMS), ("aws:kms:dsse", "aws:kms:dsse")]);

const CREDENTIALS_SECTION: Raw = Raw {
    schema: |children| {
        let needs = |name: &str| json!({"if": {"required": [format!("{name}_file")]}, "else": {"required": [name]}});
        let dependencies = json!({"access_key": needs("secret_key"), "secret_key": needs("access_key")});
        extended(nullable(children), json!({"dependencies": dependencies}))
    },
    ..values::SECTION
};

const URL: Text<S3Endpoint> = Text {
    expected: "http://host:port, https://host:port, or file:///path/to/a/folder",
    parse: s3_endpoint,
    schema: || values::matching(r"^(https?://[^\s]+|file:///.*)$"),
};

const INTERVAL: Text<Duration> = Text {
    expected: "a duration from 100ms to 1d, such as 5s or 1m30s",
    parse: duration,
    schema: || {
        let pattern =
            "^([0-9.][0-9._eE+-]* *(ns|us|\u{b5}s|\u{3bc}s|ms|s|m|h|d|sec|min|(second|minute|hour|day)s?)? *)+$";
        json!({"type": ["string", "integer"], "pattern": pattern, "minimum": 1, "maximum": 86_400})
    },
};

const AGE: Text<Duration> = Text {
    expected: "a duration from 0s to 1h, such as 2s",
    parse: short_time,
    schema: || {
        let pattern = "^([0-9.][0-9._eE+-]* *(ns|us|\u{b5}s|\u{3bc}s|ms|s|m|h|sec|min|(second|minute|hour)s?)? *)+$";
        json!({"type": ["string", "integer"], "pattern": pattern, "minimum": 0, "maximum": 3600})
    },
};

const SIZE: Text<u64> = Text {
    expected: "a size from 5MiB to 5GiB, such as 16MiB",
    parse: |text| parse_size(text).ok().filter(|size| PART_SIZES.contains(size)).ok_or("is not a valid part size"),
    schema: || json!({"type": ["string", "integer"], "minimum": PART_SIZES.start(), "maximum": PART_SIZES.end()}),
};

/// Text that is sent to S3 in a request header.
const fn header(expected: &'static str) -> Text<String> {
    Text { expected, parse: header_value, schema: values::non_empty_string }
}

fn header_value(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("is empty"),
        _ if text.len() > MAX_HEADER_LEN => Err("is too long"),
        _ if !text.bytes().all(|byte| byte.is_ascii_graphic()) => Err("has spaces or characters outside ASCII"),
        _ => Ok(text.to_owned()),
    }
}

fn s3_endpoint(text: &str) -> Result<S3Endpoint, &'static str> {
    if let Some(path) = text.strip_prefix("file://") {
        let path = PathBuf::from(path);
        return if path.is_absolute() { Ok(S3Endpoint::Folder(path)) } else { Err("has no absolute path") };
    }
    let host = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    match host.map(|host| host.strip_suffix('/').unwrap_or(host)) {
        None => Err("has a missing or unsupported scheme"),
        Some(host) if host.is_empty() || host.contains(char::is_whitespace) => Err("has no host"),
        Some(host) if host.contains('@') => Err("contains credentials, which belong under s3.credentials"),
        Some(_) => Ok(S3Endpoint::Server(text.strip_suffix('/').unwrap_or(text).to_owned())),
    }
}
