//! Tests with an empty object of rhio's own whether a server enforces a condition, and whether its version ids can
//! take the condition's place.
//!
//! The object has a fixed key, so that what a crash has left can be found. Listings and notifications ignore it.

use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;
use tracing::debug;

use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::PROBE_PREFIX;
use crate::bucket::s3::protocol::error::{ErrorResponse, is_permission_denied};
use crate::bucket::s3::protocol::request::{Request, encoded};
use crate::bucket::s3::read::Reader;
use crate::bucket::s3::write::delete::{self, Deleted};
use crate::bucket::s3::write::{Uploader, versions};
use crate::bucket::{BucketError, Condition, Content, ObjectMetadata, Upload, WriteKind};

/// The most versions of the probe object that are removed.
const MAX_LEFTOVERS: usize = 8;

/// A conditional header that does not hold for the probe object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Header {
    IfMatch,
    IfNoneMatch,
}

impl Header {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::IfMatch => "If-Match",
            Self::IfNoneMatch => "If-None-Match",
        }
    }

    fn add_to(self, request: Request) -> Request {
        match self {
            Self::IfMatch => request.header("if-match", format!("\"{}\"", "0".repeat(32))),
            Self::IfNoneMatch => request.header("if-none-match", "*"),
        }
    }
}

/// The response to a request whose condition does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    PreconditionFailed,
    NoSuchKey,
    /// The server ignores the header, or does not implement it.
    Unsupported,
}

pub(super) struct Probe<'a> {
    uploader: &'a Uploader<'a>,
    key: ObjectKey,
}

impl<'a> Probe<'a> {
    pub(super) fn new(uploader: &'a Uploader<'a>, folder: &str) -> Result<Self, BucketError> {
        let key = ObjectKey::new(format!("{folder}{PROBE_PREFIX}-bucket-conditions"));
        Ok(Self { uploader, key: key.map_err(|error| BucketError::Unsuitable(error.to_string()))? })
    }

    fn client(&self) -> &'a BucketClient {
        self.uploader.client
    }

    /// Whether the server refuses this kind of request if the header does not hold.
    pub(super) async fn enforces(&self, kind: WriteKind, header: Header) -> Result<bool, BucketError> {
        let removed = match self.remove().await {
            Err(error) if is_permission_denied(&error) && kind != WriteKind::Delete => None,
            removed => Some(removed?),
        };
        // A missing object fails `If-Match` too. That spares a write, which may be denied, or impossible to remove.
        if removed.is_none() || kind == WriteKind::Delete {
            if kind == WriteKind::Copy {
                return Ok(false);
            }
            match self.attempt(kind, Header::IfMatch).await? {
                Outcome::PreconditionFailed => return Ok(true),
                Outcome::NoSuchKey if removed != Some(Deleted::NoSuchKey) => return Ok(true),
                Outcome::NoSuchKey | Outcome::Unsupported => {}
            }
        }
        let outcome = self.attempt_on_object(kind, header).await;
        self.clean_up().await;
        outcome
    }

    /// Another node's probe may delete the object at the wrong moment, so only a second failure counts.
    async fn attempt_on_object(&self, kind: WriteKind, header: Header) -> Result<bool, BucketError> {
        for _ in 0..2 {
            self.create().await?;
            if self.attempt(kind, header).await? == Outcome::PreconditionFailed {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a key's versions and delete markers are listed in order, and a delete marker can be removed.
    pub(super) async fn has_usable_versions(&self) -> Result<bool, BucketError> {
        // Without this permission, nothing is written.
        versions::list(self.client(), &self.key).await?;
        let outcome = self.compare_history().await;
        self.clean_up().await;
        outcome
    }

    async fn compare_history(&self) -> Result<bool, BucketError> {
        self.create().await?;
        let deleted = delete::send_delete(self.client(), &self.key, &Condition::None).await?;
        let Deleted::Marker(marker) = deleted else { return Ok(false) };
        let history = async {
            self.create().await?;
            versions::list(self.client(), &self.key).await
        };
        let history = history.await;
        versions::delete(self.client(), &self.key, &marker).await?;
        Ok(matches!(&*history?, [new, between, old, ..]
            if between.id == marker && new.etag.is_some() && new.etag == old.etag))
    }

    async fn create(&self) -> Result<(), BucketError> {
        let metadata = ObjectMetadata::default();
        Box::pin(self.uploader.writer.put(&self.key, empty(), &metadata, &Condition::None)).await.map(drop)
    }

    async fn attempt(&self, kind: WriteKind, header: Header) -> Result<Outcome, BucketError> {
        let client = self.client();
        let conditional = |request: Request| header.add_to(request).expecting_rejection();
        let put = Request::new(Method::PUT).key(&self.key).headers(self.uploader.writer.state.options.headers(true));
        let result = match kind {
            WriteKind::Put => {
                // Object Lock requires a checksum.
                let request = conditional(put.header("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg=="));
                let response = client.send_replayable(request, empty).await?;
                if response.status().is_success() { Ok(()) } else { Err(client.read_error(response).await) }
            }
            WriteKind::Copy => {
                let source = format!("/{}/{}", client.name, encoded(self.key.as_str()));
                let request = put.header("x-amz-copy-source", source).header("x-amz-metadata-directive", "REPLACE");
                client.send_for_result(conditional(request)).await?.map(drop)
            }
            WriteKind::CompleteUpload => {
                let upload = self.uploader.create(&self.key, &ObjectMetadata::default(), 1).await?;
                let result = async {
                    let part = self.uploader.upload_part(&upload, 1, Content::from_bytes("1".into())).await?;
                    client.send_for_result(conditional(self.uploader.completion(&upload, &[part.what]))).await
                };
                let result = Box::pin(result).await;
                self.abort_uploads(Some(upload)).await;
                result?.map(drop)
            }
            WriteKind::Delete => {
                let response = client.send(conditional(Request::new(Method::DELETE).key(&self.key))).await?;
                if !response.status().is_success() {
                    return classify(client.read_error(response).await);
                }
                if let Some(marker) = versions::id(response.headers()) {
                    self.remove_version(&marker).await;
                }
                Ok(())
            }
        };
        result.map_or_else(classify, |()| Ok(Outcome::Unsupported))
    }

    pub(super) async fn has_object(&self) -> Result<bool, BucketError> {
        Ok(Reader::new(self.client()).head_response(&self.key).await?.is_some())
    }

    /// The object goes last, because it shows that something is left.
    pub(super) async fn remove_leftover(&self) -> Result<(), BucketError> {
        self.abort_uploads(None).await;
        self.remove().await.map(drop)
    }

    /// Also aborts those that a crash has left.
    async fn abort_uploads(&self, own: Option<Upload>) {
        let listed = self.uploader.list_uploads(&self.key).await.unwrap_or_default();
        let others = listed.into_iter().map(|listed| listed.upload).filter(|upload| Some(upload) != own.as_ref());
        for upload in others.collect::<Vec<_>>().iter().chain(&own) {
            if let Err(error) = self.uploader.abort(upload).await {
                debug!(bucket = self.client().name, key = %self.key, %error, "failed to abort a probe's upload");
            }
        }
    }

    /// Deletes the object, and its versions where that is allowed.
    async fn remove(&self) -> Result<Deleted, BucketError> {
        let delete = || delete::send_delete(self.client(), &self.key, &Condition::None);
        let deleted = delete().await?;
        let Deleted::Marker(marker) = &deleted else { return Ok(deleted) };
        if !self.remove_version(marker).await {
            return Ok(deleted);
        }
        for _ in 0..MAX_LEFTOVERS {
            let Some(response) = Reader::new(self.client()).head_response(&self.key).await? else { return Ok(deleted) };
            match versions::id(response.headers()) {
                Some(version) if self.remove_version(&version).await => {}
                _ => break,
            }
        }
        delete().await
    }

    async fn remove_version(&self, id: &str) -> bool {
        let removed = versions::delete(self.client(), &self.key, id).await;
        removed.inspect_err(|error| self.log_leftover(error)).is_ok()
    }

    async fn clean_up(&self) {
        if let Err(error) = self.remove().await {
            self.log_leftover(&error);
        }
    }

    fn log_leftover(&self, error: &BucketError) {
        debug!(bucket = self.client().name, key = %self.key, %error, "failed to delete probe object");
    }
}

fn empty() -> Content {
    Content::from_bytes(bytes::Bytes::new())
}

fn classify(rejection: ErrorResponse) -> Result<Outcome, BucketError> {
    let is_unimplemented = rejection.status == StatusCode::NOT_IMPLEMENTED || rejection.is_code("NotImplemented");
    if rejection.is_precondition_failed() {
        Ok(Outcome::PreconditionFailed)
    } else if rejection.is_code("NoSuchKey") {
        Ok(Outcome::NoSuchKey)
    } else if is_unimplemented || rejection.is_generic_400() {
        Ok(Outcome::Unsupported)
    } else {
        Err(rejection.into_error())
    }
}
