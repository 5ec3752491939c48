//! Profiles that make the server behind the proxy behave like a provider's S3 API.
//!
//! A profile has only what its provider documents or its users have reported. None was compared with the real service, except
//! Garage.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Asked, Fate, Response};

const CONDITIONS: [&str; 2] = ["if-match", "if-none-match"];
const TAGGING: &str = "x-amz-tagging";
const TAGGING_DIRECTIVE: &str = "x-amz-tagging-directive";
const CHECKSUM: &str = "x-amz-checksum-";
const CHECKSUM_ALGORITHM: &str = "x-amz-checksum-algorithm";

/// A provider that the proxy can emulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// AWS S3. A part's checksum must be the one declared in CreateMultipartUpload, and the completion must repeat composite
    /// checksums.
    Aws,
    /// Google Cloud Storage's XML API. PUT and POST need `Content-Length`, and `Accept-Encoding` must not be signed. It ignores
    /// conditions on writes, tags and `x-amz-checksum-*`, and decompresses gzip objects.
    Gcs,
    /// Cloudflare R2. PUT and POST need `Content-Length`, parts must have equal sizes, and a key takes one write a second. It
    /// rejects tags and SSE headers, and checks write conditions only in PutObject. It decompresses gzip objects, and compresses
    /// text for a client that accepts gzip.
    R2,
    /// Backblaze B2. It rejects conditions on writes, tags and `x-amz-checksum-*`.
    B2,
    /// Ceph RGW. A write with a quoted `If-Match` fails even if the ETag matches.
    Rgw,
    /// Garage. It ignores conditions on writes, and tags.
    Garage,
}

impl Provider {
    /// Whether it stores object tags.
    pub fn has_tags(self) -> bool {
        matches!(self, Self::Aws | Self::Rgw)
    }

    /// A rule for [`S3Proxy::set`](super::S3Proxy::set). It keeps state, so ask it once for each request.
    pub fn rule(self) -> impl Fn(&Asked) -> Fate + Send + 'static {
        let state = Arc::<Mutex<State>>::default();
        move |asked| match self.reject(asked, &mut state.lock()) {
            Some(response) => Fate::Respond(response),
            None => {
                let (asked, state) = (asked.clone(), Arc::clone(&state));
                Fate::edit(
                    move |asked| self.edit_request(asked),
                    move |response| self.edit_response(&asked, response, &mut state.lock()),
                )
            }
        }
    }

    fn reject(self, asked: &Asked, state: &mut State) -> Option<Response> {
        let has = |name: &str| asked.headers.contains_key(name);
        let has_prefix = |prefix: &str| asked.headers.keys().any(|name| name.starts_with(prefix));
        let lacks_length = matches!(&*asked.method, "PUT" | "POST") && !has("content-length");
        let (status, code) = match self {
            Self::Aws if !state.has_declared_checksums(asked) => (400, "InvalidRequest"),
            Self::Gcs | Self::R2 if lacks_length => (411, "MissingContentLength"),
            Self::Gcs if asked.header("authorization")?.contains("accept-encoding") => (403, "SignatureDoesNotMatch"),
            Self::R2 | Self::Garage if asked.has("tagging") => (501, "NotImplemented"),
            Self::R2 if has_prefix(TAGGING) || has("x-amz-server-side-encryption") => (501, "NotImplemented"),
            Self::R2 if !state.has_equal_parts(asked) => (400, "InvalidPart"),
            Self::R2 if !state.admits_write(asked) => (429, "TooManyRequests"),
            Self::B2 if is_change(asked) && CONDITIONS.into_iter().any(has) => (501, "NotImplemented"),
            Self::B2 if has(TAGGING_DIRECTIVE) => (501, "NotImplemented"),
            Self::B2 if has(TAGGING) || has_prefix(CHECKSUM) => (400, "InvalidArgument"),
            Self::Rgw if is_change(asked) && asked.header("if-match")?.starts_with('"') => (412, "PreconditionFailed"),
            _ => return None,
        };
        Some(Response::error(status, code))
    }

    /// Removes the headers that the provider ignores.
    fn edit_request(self, asked: &mut Asked) {
        let ignores_conditions = match self {
            Self::Gcs | Self::Garage => is_change(asked),
            Self::R2 => asked.is_copy() || asked.is_completion() || asked.method == "DELETE",
            Self::Aws | Self::B2 | Self::Rgw => false,
        };
        asked.headers.retain(|name, _| {
            !(ignores_conditions && CONDITIONS.contains(&name.as_str())
                || !self.has_tags() && name.starts_with(TAGGING)
                || self == Self::Gcs && name.starts_with(CHECKSUM))
        });
    }

    fn edit_response(self, asked: &Asked, response: &mut Response, state: &mut State) {
        if !self.has_tags() {
            response.headers.remove("x-amz-tagging-count");
        }
        match self {
            Self::Aws => state.note_checksum(asked, response),
            Self::Gcs | Self::R2 if matches!(response.status, 200 | 206) && !is_change(asked) => {
                self.transcode(asked, response);
            }
            _ => {}
        }
    }

    /// The transcoded body is a placeholder: a client that wants the stored bytes must not use it.
    fn transcode(self, asked: &Asked, response: &mut Response) {
        let accepts_gzip = asked.header("accept-encoding").is_some_and(|codings| codings.contains("gzip"));
        let is_text = response.headers.get("content-type").is_some_and(|kind| kind.starts_with("text/"));
        match response.headers.get("content-encoding").map(String::as_str) {
            Some("gzip") if !accepts_gzip => response.headers.remove("content-encoding"),
            None if self == Self::R2 && accepts_gzip && is_text && response.status == 200 => {
                response.headers.insert("content-encoding".into(), "gzip".into())
            }
            _ => return,
        };
        response.headers.remove("content-range");
        response.headers.entry("etag".into()).and_modify(|etag| etag.insert_str(0, "W/"));
        response.headers.insert("transfer-encoding".into(), "chunked".into());
        (response.status, response.body) = (200, b"transcoded".into());
    }
}

fn is_change(asked: &Asked) -> bool {
    !matches!(&*asked.method, "GET" | "HEAD")
}

/// What a provider remembers between requests.
#[derive(Default)]
struct State {
    /// The declared checksum algorithm in lower case, and whether it is composite, by upload ID.
    checksums: HashMap<String, (String, bool)>,
    /// The size of each part, by upload ID.
    parts: HashMap<String, BTreeMap<u32, u64>>,
    /// The last admitted write, by path.
    written: HashMap<String, Instant>,
}

impl State {
    fn note_checksum(&mut self, asked: &Asked, response: &mut Response) {
        let Some(algorithm) = asked.header(CHECKSUM_ALGORITHM).filter(|_| asked.is_creation()) else { return };
        let text = response.text();
        let Some((upload, _)) = text.split_once("<UploadId>").and_then(|(_, rest)| rest.split_once('<')) else {
            return;
        };
        response.headers.insert(CHECKSUM_ALGORITHM.into(), algorithm.into());
        let algorithm = algorithm.to_ascii_lowercase();
        let is_composite = algorithm != "crc64nvme" && asked.header("x-amz-checksum-type") != Some("FULL_OBJECT");
        self.checksums.insert(upload.into(), (algorithm, is_composite));
    }

    fn has_declared_checksums(&self, asked: &Asked) -> bool {
        let declared = asked.param("uploadId").and_then(|upload| self.checksums.get(&upload));
        let is_composite = declared.is_some_and(|(_, is_composite)| *is_composite);
        if asked.is_completion() {
            return !is_composite || asked.document.contains("<Checksum");
        }
        if asked.part().is_none() || asked.is_copy() {
            return true;
        }
        match asked.headers.keys().find_map(|name| name.strip_prefix(CHECKSUM)) {
            Some(sent) => declared.is_some_and(|(algorithm, _)| algorithm == sent),
            None => !is_composite,
        }
    }

    /// Records a part. False for a completion unless all parts but the last have one size.
    fn has_equal_parts(&mut self, asked: &Asked) -> bool {
        let Some(upload) = asked.param("uploadId") else { return true };
        let parts = self.parts.entry(upload).or_default();
        if let Some(number) = asked.part() {
            parts.insert(number, copied_len(asked).unwrap_or(asked.len));
        }
        let sizes: Vec<_> = parts.values().rev().skip(1).collect();
        !asked.is_completion() || sizes.windows(2).all(|pair| pair[0] == pair[1])
    }

    /// Records a write. False if its key was written less than a second ago.
    fn admits_write(&mut self, asked: &Asked) -> bool {
        if !(asked.is_write() && asked.part().is_none() || asked.is_completion()) {
            return true;
        }
        if self.written.get(&asked.path).is_some_and(|last| last.elapsed() < Duration::from_secs(1)) {
            return false;
        }
        self.written.insert(asked.path.clone(), Instant::now());
        true
    }
}

/// The size of the range of an UploadPartCopy.
fn copied_len(asked: &Asked) -> Option<u64> {
    let (first, last) = asked.header("x-amz-copy-source-range")?.strip_prefix("bytes=")?.split_once('-')?;
    Some(last.parse::<u64>().ok()? + 1 - first.parse::<u64>().ok()?)
}
