//! Signs requests with AWS Signature Version 4.
//!
//! The signature goes in headers, never in the URL, so it cannot reach an access log. Every header but
//! `Accept-Encoding` is signed, including the content's checksum. Values are treated as bytes, because metadata may be
//! any UTF-8.

use std::collections::BTreeMap;
use std::time::SystemTime;

use data_encoding::HEXLOWER;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, Url};
use ring::{digest, hmac};

use crate::bucket::s3::config::S3Credentials;

/// Replaces the payload hash for content that is not hashed.
pub(crate) const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
pub(crate) const ALGORITHM: &str = "AWS4-HMAC-SHA256";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Payload<'a> {
    /// A document, possibly empty, which is hashed.
    Text(&'a str),
    /// Object content, which is not hashed and has a checksum of its own.
    Content,
}

#[derive(Debug)]
pub(crate) struct SigningInput<'a> {
    pub(crate) method: &'a Method,
    /// Path and query must be in canonical form: percent-encoded, and the query sorted by name.
    pub(crate) url: &'a Url,
    pub(crate) payload: Payload<'a>,
    pub(crate) region: &'a str,
    pub(crate) now: SystemTime,
}

/// Adds the `Authorization` and `x-amz-*` headers. `None` if the credentials are not valid in a header.
pub(crate) fn sign(headers: &mut HeaderMap, input: &SigningInput<'_>, credentials: &S3Credentials) -> Option<()> {
    let (day, time) = timestamps(input.now);
    let payload = match input.payload {
        Payload::Text(text) => sha256(text.as_bytes()),
        Payload::Content => UNSIGNED_PAYLOAD.to_owned(),
    };
    let mut add = |name: &'static str, value: &str| -> Option<()> {
        let mut value = HeaderValue::from_str(value).ok()?;
        value.set_sensitive(true);
        headers.insert(HeaderName::from_static(name), value);
        Some(())
    };
    add("x-amz-date", &time)?;
    add("x-amz-content-sha256", &payload)?;
    if let Some(token) = &credentials.session_token {
        add("x-amz-security-token", token)?;
    }

    let mut signed: BTreeMap<&str, Vec<u8>> =
        headers.iter().map(|(name, value)| (name.as_str(), single_spaced(value.as_bytes()))).collect();
    // Google's front end appends to it before the signature is checked.
    signed.remove("accept-encoding");
    signed.insert("host", host(input.url)?.into_bytes());
    let path = input.url.path();
    let query = input.url.query().unwrap_or_default();
    let request = CanonicalRequest { method: input.method, path, query, headers: &signed, payload: &payload };
    let names = request.signed_headers();
    let scope = format!("{day}/{}/s3/aws4_request", input.region);
    let text = request.string_to_sign(&time, &scope);
    let signature =
        HEXLOWER.encode(hmac::sign(&signing_key(&credentials.secret_key, &scope), text.as_bytes()).as_ref());
    let authorization = format!(
        "{ALGORITHM} Credential={}/{scope}, SignedHeaders={names}, Signature={signature}",
        credentials.access_key
    );
    let mut authorization = HeaderValue::from_str(&authorization).ok()?;
    authorization.set_sensitive(true);
    headers.insert(AUTHORIZATION, authorization);
    Some(())
}

/// What a signature covers, in canonical form.
pub(crate) struct CanonicalRequest<'a> {
    pub(crate) method: &'a Method,
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
    pub(crate) headers: &'a BTreeMap<&'a str, Vec<u8>>,
    pub(crate) payload: &'a str,
}

impl CanonicalRequest<'_> {
    fn signed_headers(&self) -> String {
        self.headers.keys().copied().collect::<Vec<_>>().join(";")
    }

    pub(crate) fn string_to_sign(&self, time: &str, scope: &str) -> String {
        let mut request = format!("{}\n{}\n{}\n", self.method, self.path, self.query).into_bytes();
        for (name, value) in self.headers {
            request.extend_from_slice(name.as_bytes());
            request.push(b':');
            request.extend_from_slice(value);
            request.push(b'\n');
        }
        request.extend_from_slice(format!("\n{}\n{}", self.signed_headers(), self.payload).as_bytes());
        format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(&request))
    }
}

/// Derives the key for a scope of the form `DAY/REGION/s3/aws4_request`.
pub(crate) fn signing_key(secret_key: &str, scope: &str) -> hmac::Key {
    let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
    let root = key(format!("AWS4{secret_key}").as_bytes());
    scope.split('/').fold(root, |parent, part| key(hmac::sign(&parent, part.as_bytes()).as_ref()))
}

/// Returns `YYYYMMDD` and `YYYYMMDDTHHMMSSZ`.
pub(crate) fn timestamps(now: SystemTime) -> (String, String) {
    let now = rhio_dates::utc(now);
    let day = now.strftime("%Y%m%d").to_string();
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    (day, time)
}

fn host(url: &Url) -> Option<String> {
    let host = url.host_str()?;
    Some(url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}")))
}

/// Trims spaces and collapses runs of them.
pub(crate) fn single_spaced(value: &[u8]) -> Vec<u8> {
    value.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(&b' ')
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Signs with the keys and time of AWS's examples, and returns the signature.
    fn signature_of(method: Method, url: &str, headers: &[(&str, &str)], payload: Payload<'_>) -> String {
        let credentials = S3Credentials {
            access_key: "AKIAIOSFODNN7EXAMPLE".into(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
            session_token: None,
        };
        let url = Url::parse(url).unwrap();
        let now = rhio_dates::parse_rfc3339("2013-05-24T00:00:00Z").unwrap();
        let mut map: HeaderMap =
            headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        let input = SigningInput { method: &method, url: &url, payload, region: "us-east-1", now };
        sign(&mut map, &input, &credentials).unwrap();
        let authorization = map[AUTHORIZATION].to_str().unwrap();
        authorization.rsplit_once("Signature=").unwrap().1.to_owned()
    }

    #[test]
    fn signatures_match_the_aws_examples() {
        let host = "https://examplebucket.s3.amazonaws.com";
        assert_eq!(
            signature_of(Method::GET, &format!("{host}/test.txt"), &[("range", "bytes=0-9")], Payload::Text("")),
            "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"
        );
        assert_eq!(
            signature_of(Method::GET, &format!("{host}/?lifecycle="), &[], Payload::Text("")),
            "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"
        );
        assert_eq!(
            signature_of(Method::GET, &format!("{host}/?max-keys=2&prefix=J"), &[], Payload::Text("")),
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
        );
        let headers = [("date", "Fri, 24 May 2013 00:00:00 GMT"), ("x-amz-storage-class", "REDUCED_REDUNDANCY")];
        assert_eq!(
            signature_of(
                Method::PUT,
                &format!("{host}/test%24file.text"),
                &headers,
                Payload::Text("Welcome to Amazon S3.")
            ),
            "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd"
        );
    }

    #[test]
    fn repeated_spaces_in_values_are_collapsed() {
        assert_eq!(single_spaced("  a  \u{e9}   b ".as_bytes()), "a \u{e9} b".as_bytes());
        let url = "http://h:9000/b/k";
        let one = signature_of(Method::PUT, url, &[("x-amz-meta-a", "b c")], Payload::Content);
        assert_eq!(one, signature_of(Method::PUT, url, &[("x-amz-meta-a", "b   c")], Payload::Content));
        assert_ne!(one, signature_of(Method::PUT, "http://h/b/k", &[("x-amz-meta-a", "b c")], Payload::Content));
    }
}
