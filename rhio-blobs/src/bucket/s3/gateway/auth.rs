//! Authenticates requests to rhio's read-only S3 gateway. Verifies Signature Version 4, in the `Authorization` header
//! or in a presigned URL.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use percent_encoding::utf8_percent_encode;
use ring::hmac;

use super::dates::{parse_amz_date, parse_http_date, system_time};
use super::error::{Code, S3Error};
use super::head::{Query, RequestHead};
use crate::bucket::s3::protocol::request::{QUERY_ENCODE_SET, encoded};
use crate::bucket::s3::protocol::sign::{
    ALGORITHM, CanonicalRequest, UNSIGNED_PAYLOAD, sha256, signing_key, single_spaced, timestamps,
};

const MAX_SKEW_SECONDS: u64 = 15 * 60;
const MAX_EXPIRY_SECONDS: u64 = 7 * 24 * 60 * 60;
const SIGNATURE: &str = "X-Amz-Signature";

/// Checks that a request is signed with these keys, for any region, and is valid at `now`.
pub fn authenticate(head: RequestHead<'_>, access_key: &str, secret_key: &str, now: SystemTime) -> Result<(), S3Error> {
    let query = head.decoded_query()?;
    let signature = Signature::of(head, &query)?;
    let (day, time) = timestamps(system_time(signature.signed_at));
    let (signer, scope) = signature.split_credential(&day)?;
    let headers = signature.canonical_headers(head)?;
    // BLAKE3 hashes compare in constant time.
    if blake3::hash(signer.as_bytes()) != blake3::hash(access_key.as_bytes()) {
        return Err(S3Error::new(Code::InvalidAccessKeyId, "the access key is not the one in s3_gateway.credentials"));
    }
    signature.check_time(now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())?;

    let key = signing_key(secret_key, scope);
    let mac = hex::decode(signature.mac).unwrap_or_default();
    let query = canonical_query(&query);
    let payload = signature.payload.as_str();
    let covers = |path: &str| {
        let request = CanonicalRequest { method: head.method, path, query: &query, headers: &headers, payload };
        hmac::verify(&key, request.string_to_sign(&time, scope).as_bytes(), &mac).is_ok()
    };
    // Some clients sign the path as they send it. Both forms decode to the same key.
    if covers(head.path) || covers(&encoded(&head.decoded_path()?)) {
        return Ok(());
    }
    let message =
        "the signature does not match; check the secret key, and that no proxy changes the Host header or path";
    Err(S3Error::new(Code::SignatureDoesNotMatch, message))
}

/// An unverified signature.
struct Signature<'a> {
    credential: &'a str,
    signed_headers: &'a str,
    mac: &'a str,
    /// The stated hash of the body, which is never read.
    payload: String,
    /// In milliseconds since the Unix epoch.
    signed_at: u64,
    /// The lifetime of a presigned URL, in seconds.
    expires: Option<u64>,
}

impl<'a> Signature<'a> {
    fn of(head: RequestHead<'a>, query: &'a Query) -> Result<Self, S3Error> {
        let is_presigned = query.contains_key(SIGNATURE) || query.contains_key("X-Amz-Algorithm");
        match (head.header("authorization"), is_presigned) {
            (Some(_), true) => {
                Err(S3Error::new(Code::InvalidArgument, "a presigned URL cannot have an Authorization header"))
            }
            (Some(authorization), false) => Self::in_header(head, authorization),
            (None, true) => Self::in_query(query),
            (None, false) if query.contains_key("AWSAccessKeyId") => Err(unsupported_version()),
            (None, false) => {
                Err(S3Error::new(Code::AccessDenied, "the request is unsigned; use the keys in s3_gateway.credentials"))
            }
        }
    }

    fn in_header(head: RequestHead<'a>, authorization: &'a str) -> Result<Self, S3Error> {
        let Some((ALGORITHM, fields)) = authorization.split_once(' ') else { return Err(unsupported_version()) };
        let field = |name: &str| {
            let value = fields.split(',').find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='));
            let message = || format!("the Authorization header has no {name}");
            value.ok_or_else(|| S3Error::new(Code::AuthorizationHeaderMalformed, message()))
        };
        let date = head.header("x-amz-date").or_else(|| head.header("date"));
        let signed_at = date.and_then(|date| parse_amz_date(date).or_else(|| parse_http_date(date)));
        Ok(Self {
            credential: field("Credential")?,
            signed_headers: field("SignedHeaders")?,
            mac: field("Signature")?,
            payload: head.header("x-amz-content-sha256").map_or_else(|| sha256(b""), str::to_owned),
            signed_at: signed_at.ok_or_else(|| {
                S3Error::new(Code::AccessDenied, "the request has no valid x-amz-date or Date header")
            })?,
            expires: None,
        })
    }

    fn in_query(query: &'a Query) -> Result<Self, S3Error> {
        let invalid = |message: &str| S3Error::new(Code::AuthorizationQueryParametersError, message);
        let field = |name: &str| {
            query.get(name).map(String::as_str).ok_or_else(|| invalid(&format!("the presigned URL has no {name}")))
        };
        if field("X-Amz-Algorithm")? != ALGORITHM {
            return Err(unsupported_version());
        }
        let expires = field("X-Amz-Expires")?.parse::<u64>().ok().filter(|seconds| *seconds <= MAX_EXPIRY_SECONDS);
        Ok(Self {
            credential: field("X-Amz-Credential")?,
            signed_headers: field("X-Amz-SignedHeaders")?,
            mac: field(SIGNATURE)?,
            payload: query.get("X-Amz-Content-Sha256").map_or(UNSIGNED_PAYLOAD, String::as_str).to_owned(),
            signed_at: parse_amz_date(field("X-Amz-Date")?)
                .ok_or_else(|| invalid("X-Amz-Date must have the form 20260131T120000Z"))?,
            expires: Some(expires.ok_or_else(|| invalid("X-Amz-Expires must be from 0 to 604800 seconds (7 days)"))?),
        })
    }

    fn malformed(&self, message: &str) -> S3Error {
        let code = match self.expires {
            Some(_) => Code::AuthorizationQueryParametersError,
            None => Code::AuthorizationHeaderMalformed,
        };
        S3Error::new(code, message)
    }

    /// The access key, which may contain slashes, and the scope.
    fn split_credential(&self, day: &str) -> Result<(&'a str, &'a str), S3Error> {
        let credential = self.credential;
        let parts = credential.strip_suffix("/s3/aws4_request").and_then(|rest| {
            let (rest, _region) = rest.rsplit_once('/')?;
            let access_key = rest.strip_suffix(day)?.strip_suffix('/')?;
            Some((access_key, credential.get(access_key.len() + 1..)?))
        });
        parts.ok_or_else(|| self.malformed(&format!("the credential must be ACCESS_KEY/{day}/REGION/s3/aws4_request")))
    }

    fn canonical_headers(&self, head: RequestHead<'_>) -> Result<BTreeMap<&'a str, Vec<u8>>, S3Error> {
        let mut headers = BTreeMap::<&str, Vec<u8>>::new();
        for name in self.signed_headers.split(';') {
            // Otherwise a short list could make us copy one long header many times.
            if headers.contains_key(name) || name.bytes().any(|byte| byte.is_ascii_uppercase()) {
                return Err(self.malformed("the names of signed headers must be unique and in lower case"));
            }
            let values: Vec<_> =
                head.headers.get_all(name).iter().map(|value| single_spaced(value.as_bytes())).collect();
            headers.insert(name, values.join(&b','));
        }
        if headers.contains_key("host") { Ok(headers) } else { Err(self.malformed("the Host header must be signed")) }
    }

    fn check_time(&self, now_seconds: u64) -> Result<(), S3Error> {
        let signed_at = self.signed_at / 1000;
        let (code, message) = match self.expires {
            None if now_seconds.abs_diff(signed_at) > MAX_SKEW_SECONDS => {
                (Code::RequestTimeTooSkewed, "the clocks of the client and the gateway differ by more than 15 minutes")
            }
            Some(_) if signed_at > now_seconds + MAX_SKEW_SECONDS => {
                (Code::AccessDenied, "the presigned URL is not valid yet")
            }
            Some(expires) if now_seconds > signed_at + expires => (Code::AccessDenied, "the presigned URL has expired"),
            _ => return Ok(()),
        };
        Err(S3Error::new(code, message))
    }
}

fn unsupported_version() -> S3Error {
    let message = format!("unsupported signature version; use {ALGORITHM} (boto3: signature_version=\"s3v4\")");
    S3Error::new(Code::InvalidRequest, message)
}

fn canonical_query(query: &Query) -> String {
    let encode = |text: &str| utf8_percent_encode(text, QUERY_ENCODE_SET).to_string();
    let signed = query.iter().filter(|(name, _)| name.as_str() != SIGNATURE);
    let sorted: BTreeMap<_, _> = signed.map(|(name, value)| (encode(name), encode(value))).collect();
    sorted.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
}
