//! The author's side of audits, which run during `rhio wait`.
//!
//! A wait ends when subscribers have sent receipts, signed statements of what they store, for everything. A receipt can
//! be outdated, for example after an object was deleted by hand. So the author requests an audit, in which each
//! subscriber checks its destination and signs again, and counts only the receipts that are at least as new as that
//! check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::backoff::Backoff;
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::receipts::format::Receipt;
use rhio_net::protocol::receipts::{AUDIT_REQUEST, AUDIT_RESPONSE, MAX_AUDIT_LEN};
use rhio_net::{StreamError, rpc};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::destinations::{Destination, DistinctDestinations, Probe};
use super::exchange;
use crate::context::Context;
use crate::runtime::clock::now_micros;

/// An audit may list millions of objects.
pub const AUDIT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The reason of a node that has no subscription to audit. Authors compare it, so it never changes.
pub const NOT_SUBSCRIBED: &str = "it does not subscribe to this target";
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// The serial of the move stamp in each destination of a node.
pub type StampSerials = BTreeMap<String, u64>;

/// What to check, by the author's bucket, prefix and subjects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    pub bucket: Option<String>,
    pub prefix: String,
    /// If there are any, only these keys need a check.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// Whether to name the `keys` that the subscriber leaves out. It may then skip the check, so no receipt may count.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub explain: bool,
    /// The last serials that each node has responded with. Without `keys`, the subscriber only compares them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stamps: BTreeMap<PublicKey, StampSerials>,
    /// The subject filters of a stream's publications.
    pub subjects: Vec<String>,
    /// That stream's name.
    pub stream: Option<String>,
    /// Whether to describe the destinations, because the wait has other nodes.
    pub identify: bool,
    /// If set, the subscriber skips the audit and writes or searches for a marker, to show whether two nodes share a
    /// destination. It is only decoded here: the author sends it with another type that has the same frame kind.
    #[serde(skip_serializing)]
    pub probe: Option<Probe>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Audited(AuditResult),
    Failed(String),
}

impl rpc::Request for Request {
    type Response = Response;
}

impl rpc::Message for Request {
    const KIND: u8 = AUDIT_REQUEST;
    const MAX_LEN: usize = MAX_AUDIT_LEN;

    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        serde_json::from_slice(&payload).map_err(|_| StreamError::Unexpected)
    }
}

impl rpc::Message for Response {
    const KIND: u8 = AUDIT_RESPONSE;
    const MAX_LEN: usize = MAX_AUDIT_LEN;

    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        Ok(serde_json::from_slice(&payload).map_err(|_| DecodeError::Invalid("audit response"))?)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AuditResult {
    /// How many replicated objects are missing or changed.
    pub lost: u64,
    /// Whether an audited subscription applies the author's deletes.
    pub follows_deletes: bool,
    /// Whether the subscriber tells a moved object from a deleted one. An author on 0.6 requires that.
    knows_moves: bool,
    /// Whether it also keeps a moved object when its key is written again. Releases before 0.7 do not.
    #[serde(default)]
    pub keeps_moved: bool,
    /// Why it does not store an object, by the index of its key, if the request had `explain`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<usize, String>,
    /// Its move stamps, which count the copies of the request's `keys`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stamps: StampSerials,
    /// Where the subscriber writes, if the request had `identify`.
    destinations: Vec<Destination>,
    /// The version of each receipt after the audit, by `LOG/SUBSCRIPTION`.
    versions: BTreeMap<String, u64>,
    /// The lowest version of any other receipt that is signed later. Versions are rising timestamps in microseconds.
    next_version: u64,
}

fn name(receipt: &Receipt) -> String {
    format!("{}/{}", receipt.claim().log, receipt.claim().subscription)
}

impl AuditResult {
    /// Runs at the subscriber after its audit: signs new receipts, and records their versions. `expedite` suspends the
    /// rate limit for receipts on metered links, because the author is waiting for them.
    pub fn sign(
        cx: &Context,
        author: PublicKey,
        lost: u64,
        follows_deletes: bool,
        destinations: Vec<Destination>,
    ) -> Self {
        exchange::expedite(cx);
        exchange::sign(cx, author);
        let next_version = now_micros();
        let own = cx.receipts.signed_by(cx.me, author);
        let versions = own.iter().map(|receipt| (name(receipt), receipt.claim().version)).collect();
        Self {
            lost,
            follows_deletes,
            knows_moves: true,
            keeps_moved: true,
            left_out: BTreeMap::new(),
            stamps: StampSerials::new(),
            destinations,
            versions,
            next_version,
        }
    }

    #[must_use]
    pub fn with_left_out(self, left_out: BTreeMap<usize, String>) -> Self {
        Self { left_out, ..self }
    }

    #[must_use]
    pub fn with_stamps(self, stamps: StampSerials) -> Self {
        Self { stamps, ..self }
    }

    fn min_version(&self, receipt: &Receipt) -> u64 {
        self.versions.get(&name(receipt)).copied().unwrap_or(self.next_version)
    }
}

#[derive(Clone, Debug)]
pub enum AuditProgress {
    Pending,
    /// The last attempt failed with this message, and is retried.
    Failed(String),
    /// The node is not connected, so its stored receipts count.
    Offline,
    Audited(Arc<AuditResult>, Instant),
}

/// The audits of a wait's nodes at one moment. The default counts every receipt.
#[derive(Clone, Debug, Default)]
pub struct Audits(pub BTreeMap<PublicKey, AuditProgress>);

impl Audits {
    pub fn admits(&self, receipt: &Receipt) -> bool {
        match self.0.get(&receipt.signer()) {
            None | Some(AuditProgress::Offline) => true,
            Some(AuditProgress::Pending | AuditProgress::Failed(_)) => false,
            Some(AuditProgress::Audited(result, _)) => receipt.claim().version >= result.min_version(receipt),
        }
    }

    pub fn any_older_than(&self, age: Duration) -> bool {
        self.0.values().any(|progress| matches!(progress, AuditProgress::Audited(_, at) if at.elapsed() > age))
    }
}

/// Runs the audits until it is dropped.
pub struct Auditor {
    pub audits: watch::Receiver<Audits>,
    _sender: watch::Sender<Audits>,
    _tasks: JoinSet<()>,
}

impl Auditor {
    /// No node counts as offline before `grace`.
    pub fn start(cx: &Arc<Context>, nodes: &[PublicKey], request: &Request, grace: Instant) -> Self {
        let (sender, audits) =
            watch::channel(Audits(nodes.iter().map(|node| (*node, AuditProgress::Pending)).collect()));
        let mut tasks = JoinSet::new();
        let distinct = Arc::new(DistinctDestinations::default());
        for &node in nodes {
            let distinct = Arc::clone(&distinct);
            let cx = Arc::clone(cx);
            let request = request.clone();
            let sender = sender.clone();
            let report = move |progress| sender.send_modify(|audits| drop(audits.0.insert(node, progress)));
            tasks.spawn(async move { audit(&cx, node, &request, &distinct, grace, report).await });
        }
        Self { audits, _sender: sender, _tasks: tasks }
    }
}

async fn audit(
    cx: &Context,
    node: PublicKey,
    request: &Request,
    distinct: &DistinctDestinations,
    grace: Instant,
    report: impl Fn(AuditProgress),
) {
    let mut backoff = BACKOFF.start();
    let mut has_failed = false;
    cx.receipts.loaded().await;
    loop {
        let connection = match timeout_at(grace, cx.links.wait(&node)).await {
            Ok(connection) => connection,
            // A node that has reported a failure does not pass by disconnecting.
            Err(_) if has_failed => cx.links.wait(&node).await,
            Err(_) => {
                report(AuditProgress::Offline);
                let connection = cx.links.wait(&node).await;
                report(AuditProgress::Pending);
                connection
            }
        };
        let known = cx.receipts.signed_by(node, cx.me);
        // A subscriber that has restarted with an earlier clock may report versions so low that outdated receipts would
        // count. Retry then: it learns its previous versions from the author, over the stream that exchanges receipts.
        let is_monotonic =
            |result: &AuditResult| known.iter().all(|receipt| receipt.claim().version <= result.min_version(receipt));
        match timeout(AUDIT_TIMEOUT, rpc::call(&connection, request)).await.unwrap_or(Err(StreamError::Timeout)) {
            Ok(Response::Audited(result)) if is_monotonic(&result) => {
                let audited = Instant::now();
                // This fails if the node may share a destination with another, and so holds no separate copy.
                let Err(error) = Box::pin(distinct.add(cx, node, &result.destinations)).await else {
                    return report(AuditProgress::Audited(Arc::new(result), audited));
                };
                has_failed = true;
                report(AuditProgress::Failed(error.to_string()));
            }
            Ok(Response::Audited(_)) => {}
            Ok(Response::Failed(reason)) => {
                has_failed = true;
                report(AuditProgress::Failed(format!("{reason:.500}")));
            }
            Err(error) => report(AuditProgress::Failed(error.to_string())),
        }
        sleep(backoff.next_delay()).await;
    }
}
