//! The section `tracing`.

use http::header::{HeaderName, HeaderValue};
use rhio_core::secret::Secret;
use rhio_core::settings::traces::Sample;
use serde_json::json;
use url::Url;

use crate::key::{Key, key, keys, raw};
use crate::key_info::Role;
use crate::reader::{Item, Table};
use crate::secrets::Given;
use crate::types::{Raw, Text};
use crate::{secrets, values};

/// The headers that rhio sets itself.
const OWN_HEADERS: [&str; 5] = ["content-type", "content-length", "content-encoding", "transfer-encoding", "host"];

keys! {
    pub KEYS;
    /// Enables [tracing](../operations/tracing.md).
    SECTION: Key = raw("tracing", &values::SECTION);
    /// OTLP/HTTP collector.
    OTLP_ENDPOINT: Key<String> = key("tracing.otlp_endpoint", &URL).secret().role(Role::Url).required();
    /// Share of batches to trace.
    SAMPLE: Key<Sample> = key("tracing.sample", &RATIO).default("1.0");
    /// Headers for the collector, such as `Authorization`.
    HEADERS: Key = raw("tracing.headers", &HEADER_MAP).secret();
    /// [File](#secret-files) with one `Name: value` line per header.
    HEADERS_FILE: Key = raw("tracing.headers_file", &values::PATH);
}

/// Export of traces by OpenTelemetry's protocol, OTLP over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// The collector: `http://` or `https://`, host, and a path if `/v1/traces` is not at the root.
    pub otlp_endpoint: String,
    /// The share of batches that is traced.
    pub sample: Sample,
    /// Headers of every request.
    pub headers: Vec<(String, Secret)>,
}

pub fn decode(root: &Table) -> Option<Tracing> {
    let table = SECTION.section(root)?;
    let otlp_endpoint = OTLP_ENDPOINT.get(&table);
    let sample = SAMPLE.get(&table);
    let headers = headers(&table).unwrap_or_default();
    table.done();
    Some(Tracing { otlp_endpoint: otlp_endpoint?, sample: sample?, headers })
}

const URL: Text<String> = Text {
    expected: "the URL of an OTLP/HTTP collector, such as \"http://collector:4318\"",
    parse: otlp_url,
    schema: || values::matching(r"^https?://[^\s@]+$"),
};

const RATIO: Text<Sample> = Text {
    expected: "a sampling ratio from 0 to 1, such as 0.1",
    parse: str::parse,
    schema: || json!({"type": "number", "minimum": 0, "maximum": 1}),
};

const HEADER_MAP: Raw = Raw {
    expected: "headers and their values",
    schema: |_| json!({"type": "object", "additionalProperties": {"type": "string"}}),
};

fn headers(table: &Table) -> Option<Vec<(String, Secret)>> {
    match secrets::either(table, &HEADERS, &HEADERS_FILE)? {
        Given::Inline(item) => {
            let headers = item.table(HEADER_MAP.expected)?.all_secret();
            Some(headers.iter().filter_map(|(name, item)| header(name, item)).collect())
        }
        file => file.parse("one \"Name: value\" line for each header", header_lines),
    }
}

fn header(name: &str, item: &Item) -> Option<(String, Secret)> {
    if let Err(why) = check_header_name(name) {
        item.problem(why.into());
    }
    Some((name.to_owned(), item.parse("an HTTP header value", header_value)?))
}

fn header_lines(text: &str) -> Result<Vec<(String, Secret)>, String> {
    let header = |(number, line): (usize, &str)| {
        let (name, value) = line.split_once(':').ok_or_else(|| format!("has no colon in line {number}"))?;
        check_header_name(name.trim()).map_err(|why| format!("has a name in line {number} that {why}"))?;
        let value = header_value(value.trim()).map_err(|why| format!("has a value in line {number} that {why}"))?;
        Ok((name.trim().to_owned(), value))
    };
    (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()).map(header).collect()
}

fn check_header_name(name: &str) -> Result<(), &'static str> {
    match name.parse::<HeaderName>() {
        Err(_) => Err("is not a valid HTTP header name"),
        Ok(own) if OWN_HEADERS.contains(&own.as_str()) => Err("is a header that rhio sets itself; remove it"),
        Ok(_) => Ok(()),
    }
}

fn header_value(text: &str) -> Result<Secret, &'static str> {
    HeaderValue::from_str(text).map(|_| Secret::new(text)).map_err(|_| "contains a control character")
}

fn otlp_url(text: &str) -> Result<String, &'static str> {
    let url = Url::parse(text).map_err(|_| "is not a URL")?;
    if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
        return Err("is not an http:// or https:// URL");
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("contains credentials, which belong under tracing.headers");
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err("has a query or a fragment");
    }
    Ok(text.trim_end_matches('/').to_owned())
}
