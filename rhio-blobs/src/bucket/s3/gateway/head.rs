//! Decodes the path and query of a request to rhio's S3 gateway. Authentication and parsing share this, so a signature
//! covers what is executed.

use std::borrow::Cow;
use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use reqwest::Method;
use reqwest::header::HeaderMap;

use super::error::{Code, S3Error};

/// The maximum length of a path, and of a query. An encoded key has up to 3 KiB.
const MAX_LEN: usize = 16 * 1024;

pub(super) type Query = BTreeMap<String, String>;

/// A request without its body. Not `Debug`, because it contains the signature.
#[derive(Clone, Copy)]
pub struct RequestHead<'a> {
    pub method: &'a Method,
    /// The path as sent.
    pub path: &'a str,
    /// The query as sent, without the `?`.
    pub query: &'a str,
    /// The headers, including `host`.
    pub headers: &'a HeaderMap,
}

impl<'a> RequestHead<'a> {
    pub(super) fn header(&self, name: &str) -> Option<&'a str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(super) fn decoded_path(&self) -> Result<String, S3Error> {
        decode(bounded(self.path)?)
    }

    /// A parameter cannot have two values, because a signature does not cover their order.
    pub(super) fn decoded_query(&self) -> Result<Query, S3Error> {
        let mut query = Query::new();
        for pair in bounded(self.query)?.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = decode_pair(pair)?;
            if query.insert(name, value).is_some() {
                return Err(S3Error::new(Code::InvalidArgument, "a query parameter is repeated"));
            }
        }
        Ok(query)
    }
}

/// Removes the parameters of a presigned URL from a query, and keeps the others as sent.
pub fn without_signature(query: &str) -> String {
    let kept = query.split('&').filter(|pair| !decode_pair(pair).is_ok_and(|(name, _)| is_amz(&name)));
    kept.collect::<Vec<_>>().join("&")
}

/// Whether a parameter belongs to a signature, or is a header that a presigner has moved into the query.
pub(super) fn is_amz(name: &str) -> bool {
    name.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case("x-amz-"))
}

fn bounded(text: &str) -> Result<&str, S3Error> {
    if text.len() > MAX_LEN {
        return Err(S3Error::new(Code::InvalidUri, format!("the path or query is longer than {MAX_LEN} bytes")));
    }
    Ok(text)
}

/// `+` is a space in a query, but not in a path.
fn decode_pair(pair: &str) -> Result<(String, String), S3Error> {
    let pair = pair.replace('+', " ");
    let (name, value) = pair.split_once('=').unwrap_or((pair.as_str(), ""));
    Ok((decode(name)?, decode(value)?))
}

fn decode(text: &str) -> Result<String, S3Error> {
    let decoded = percent_decode_str(text).decode_utf8().map(Cow::into_owned);
    decoded.map_err(|_| S3Error::new(Code::InvalidUri, "the path or query is not percent-encoded UTF-8"))
}
