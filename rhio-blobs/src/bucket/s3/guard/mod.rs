//! Refuses a write or a delete whose [`Condition`] nothing would enforce, because it could destroy an object that an
//! application writes at the same moment.
//!
//! Servers differ by request: MinIO enforces conditions on a PUT, and ignores them on a copy or a DELETE. So each kind of
//! request is probed when it is first needed.

mod probe;
mod product;

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use rhio_core::object::ObjectKey;

use super::probe::{in_allowed_folder, root_folder};
use super::protocol::PROBE_PREFIX;
use super::protocol::error::is_permission_denied;
use super::protocol::headers::is_derived_version;
use super::write::{Enforcement, Uploader, versions};
use crate::bucket::{BucketError, Condition, WriteKind};
use probe::{Header, Probe};
pub use product::Product;
pub(super) use product::identify;

/// A failed probe is repeated after this time, because the server or the permissions may have changed.
const PROBE_INTERVAL: Duration = Duration::from_secs(300);
/// How long a bucket's versioning status is cached.
const VERSIONING_MAX_AGE: Duration = Duration::from_secs(2);

/// Whether an application may write a key while rhio changes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusivity {
    /// None does.
    Stated,
    /// None is meant to. The request gets any protection that the bucket has, and is also sent without one.
    Presumed,
    /// It will be known shortly.
    Undecided,
    /// One may.
    Shared,
}

/// Tells which keys no application writes while rhio changes them.
pub trait ExclusiveKeys: Debug + Send + Sync {
    /// Whether that holds for this request.
    fn exclusivity(&self, bucket: &str, key: &ObjectKey, kind: WriteKind) -> Exclusivity;
}

/// What the probes of one server's buckets have shown. See [`S3Bucket::with_guard`](super::S3Bucket::with_guard).
#[derive(Debug)]
pub struct ConditionGuard {
    exclusive: Arc<dyn ExclusiveKeys>,
    /// By bucket name. The inner lock is held during a probe.
    findings: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Findings>>>>,
}

#[derive(Debug, Default)]
struct Findings {
    enforces: HashMap<(WriteKind, Header), Finding>,
    is_versioned: Option<Finding>,
    has_usable_versions: Option<Finding>,
}

#[derive(Clone, Copy, Debug)]
struct Finding {
    holds: bool,
    at: Instant,
}

impl Finding {
    fn new(holds: bool) -> Self {
        Self { holds, at: Instant::now() }
    }

    /// A probe's result, unless it is time to repeat it.
    fn current(self) -> Option<bool> {
        (self.holds || self.at.elapsed() < PROBE_INTERVAL).then_some(self.holds)
    }
}

impl ConditionGuard {
    /// Sends no request.
    pub fn new(exclusive: Arc<dyn ExclusiveKeys>) -> Self {
        Self { exclusive, findings: Mutex::default() }
    }

    /// Removes what an interrupted probe has left. Without that, it sends one HEAD.
    pub(super) async fn remove_leftover(&self, uploader: &Uploader<'_>) -> Result<(), BucketError> {
        let probe = Probe::new(uploader, &root_folder(&uploader.client.prefix))?;
        if !probe.has_object().await? {
            return Ok(());
        }
        let findings = self.findings_of(&uploader.client.name);
        let _no_probe_runs = findings.lock().await;
        probe.remove_leftover().await
    }

    fn findings_of(&self, bucket: &str) -> Arc<tokio::sync::Mutex<Findings>> {
        Arc::clone(self.findings.lock().entry(bucket.to_owned()).or_default())
    }

    /// What enforces the condition of this request. Fails with [`BucketError::Unconditional`] if it must not be sent.
    pub(super) async fn enforcement(
        &self,
        uploader: &Uploader<'_>,
        key: &ObjectKey,
        kind: WriteKind,
        condition: &Condition,
    ) -> Result<Enforcement, BucketError> {
        let header = match condition {
            Condition::None => return Ok(Enforcement::BestEffort),
            Condition::Absent => Some(Header::IfNoneMatch),
            Condition::AbsentWithoutHeader => None,
            Condition::Is(etag) => (!is_derived_version(etag)).then_some(Header::IfMatch),
        };
        let bucket = &uploader.client.name;
        let exclusivity = self.exclusive.exclusivity(bucket, key, kind);
        // A PUT is probed all the same, because its condition saves a HEAD.
        if exclusivity == Exclusivity::Stated && (kind != WriteKind::Put || header.is_none()) {
            return Ok(Enforcement::BestEffort);
        }
        let findings = self.findings_of(bucket);
        let mut findings = findings.lock().await;
        let protection = match header {
            Some(header) if exclusivity == Exclusivity::Stated => {
                let is_enforced = matches!(findings.enforces(uploader, key, kind, header).await, Ok(true));
                Ok(if is_enforced { Enforcement::Header } else { Enforcement::BestEffort })
            }
            Some(header) => findings.header_or_versions(uploader, key, kind, header).await,
            None if *condition == Condition::AbsentWithoutHeader => {
                findings
                    .versions(uploader, key, "the server rejects If-None-Match although no object has the key")
                    .await
            }
            None => Err(refusal(bucket, "the object has no ETag for a conditional request")),
        };
        match (protection, exclusivity) {
            (Err(error @ BucketError::Unavailable { .. }), _) => Err(error),
            (Err(_), Exclusivity::Presumed) => Ok(Enforcement::Head),
            (Err(BucketError::Unconditional { .. }), Exclusivity::Undecided) => Err(BucketError::Changed),
            (protection, _) => protection,
        }
    }
}

impl Findings {
    async fn header_or_versions(
        &mut self,
        uploader: &Uploader<'_>,
        key: &ObjectKey,
        kind: WriteKind,
        header: Header,
    ) -> Result<Enforcement, BucketError> {
        if self.enforces(uploader, key, kind, header).await.map_err(explain_probe)? {
            return Ok(Enforcement::Header);
        }
        let request = match kind {
            WriteKind::Put => "a PUT",
            WriteKind::Copy => "a copy",
            WriteKind::CompleteUpload => "a multipart upload",
            WriteKind::Delete => "a DELETE",
        };
        self.versions(uploader, key, &format!("the server does not enforce {} on {request}", header.name())).await
    }

    /// `lack` says why no header can be used.
    async fn versions(
        &mut self,
        uploader: &Uploader<'_>,
        key: &ObjectKey,
        lack: &str,
    ) -> Result<Enforcement, BucketError> {
        let versioning = if !self.is_versioned(uploader).await? {
            "the bucket has no versioning"
        } else if !self.has_usable_versions(uploader, key).await? {
            "rhio cannot list and delete versions (s3:ListBucketVersions, s3:DeleteObjectVersion)"
        } else {
            return Ok(Enforcement::Versions);
        };
        Err(refusal(&uploader.client.name, &format!("{lack}, and {versioning}")))
    }

    async fn enforces(
        &mut self,
        uploader: &Uploader<'_>,
        key: &ObjectKey,
        kind: WriteKind,
        header: Header,
    ) -> Result<bool, BucketError> {
        if let Some(known) = self.enforces.get(&(kind, header)).and_then(|finding| finding.current()) {
            return Ok(known);
        }
        let probe = |folder: String| async move { Probe::new(uploader, &folder)?.enforces(kind, header).await }.boxed();
        let enforces = in_allowed_folder(&uploader.client.prefix, key, probe).await?;
        self.enforces.insert((kind, header), Finding::new(enforces));
        Ok(enforces)
    }

    async fn is_versioned(&mut self, uploader: &Uploader<'_>) -> Result<bool, BucketError> {
        if let Some(known) = self.is_versioned.filter(|finding| finding.at.elapsed() < VERSIONING_MAX_AGE) {
            return Ok(known.holds);
        }
        let is_versioned = versions::is_enabled(uploader.client).boxed().await?;
        self.is_versioned = Some(Finding::new(is_versioned));
        Ok(is_versioned)
    }

    async fn has_usable_versions(&mut self, uploader: &Uploader<'_>, key: &ObjectKey) -> Result<bool, BucketError> {
        if let Some(known) = self.has_usable_versions.and_then(Finding::current) {
            return Ok(known);
        }
        let probe = |folder: String| async move { Probe::new(uploader, &folder)?.has_usable_versions().await }.boxed();
        let is_usable = match in_allowed_folder(&uploader.client.prefix, key, probe).await {
            Err(error) if is_permission_denied(&error) => false,
            result => result?,
        };
        self.has_usable_versions = Some(Finding::new(is_usable));
        Ok(is_usable)
    }
}

fn refusal(bucket: &str, reason: &str) -> BucketError {
    BucketError::Unconditional { bucket: bucket.to_owned(), reason: reason.to_owned() }
}

fn explain_probe(mut error: BucketError) -> BucketError {
    if is_permission_denied(&error)
        && let BucketError::Forbidden { reason, .. } = &mut error
    {
        *reason = format!(
            "{reason}; rhio tests conditional requests by writing and deleting '{PROBE_PREFIX}*', unless the entry has \
             'exclusive: true'"
        );
    }
    error
}
