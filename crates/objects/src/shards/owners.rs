//! The client side of a shard handover. The members of a shard divide a bucket's keys among themselves. Before this
//! node deletes an object that it no longer owns, it requests each owner's verdict on that owner's copy. A
//! [`HandoverRound`] collects the verdicts for one object.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::object::ObjectKey;
use rhio_core::wire::CloseCode;
use rhio_net::rpc;
use rhio_net::stream::StreamError;
use rhio_objects_proto::shard::handover::{HandoverRound, Verdict};
use rhio_replication::runtime::timeouts::within;
use rhio_replication::session_error::SessionError;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

use super::wire::{Request, Response, Version, may_read};
use crate::context::Context;
use crate::writer::destination::Destination;

/// Covers the owner's queue and its checks.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

/// What the owners are asked to do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// Report whether they store the objects.
    Stored,
    ReadBack,
    /// Also write the probe object that detects a shared bucket, because this node's bucket is full.
    ProbeAndReadBack,
}

/// One local copy in the current handover round.
pub struct Attempt {
    /// The object's key in the author's bucket.
    pub key: ObjectKey,
    /// The hash of the author's current version, which supersedes an older local one.
    pub hash: BlobHash,
    /// The subscription knows that it has this version, and so serves it to the owners.
    pub is_served: bool,
    pub round: HandoverRound,
    /// Why it cannot be deleted in this round.
    pub blocked_by: Option<Diagnostic>,
}

impl Attempt {
    /// Records why the copy cannot be deleted. The first diagnostic that needs an operator is kept.
    pub fn block(&mut self, diagnostic: Diagnostic) {
        if self.blocked_by.as_ref().is_none_or(|first| first.error_code() == ErrorCode::ShardCopyPending) {
            self.blocked_by = Some(diagnostic);
        }
    }
}

/// Every node that owns one of these objects.
pub fn of(attempts: &[&mut Attempt]) -> BTreeSet<PublicKey> {
    attempts.iter().flat_map(|attempt| attempt.round.owners()).collect()
}

/// Sends one request to each owner, and records the verdicts.
pub async fn request_verdicts(destination: &Destination, attempts: &mut [&mut Attempt], check: Check) {
    let Destination { cx, subscription, .. } = destination;
    let verify = check != Check::Stored;
    let needs_probe = check == Check::ProbeAndReadBack;
    let is_of = |attempt: &Attempt, owner: PublicKey| attempt.round.owners().any(|one| one == owner);
    let requests = of(attempts).into_iter().map(|owner| {
        let owned = attempts.iter().filter(|attempt| is_of(attempt, owner));
        let objects = owned.map(|attempt| Version { key: attempt.key.to_string(), hash: attempt.hash }).collect();
        let bucket = subscription.remote.clone();
        let prefix = subscription.keys.prefix.clone();
        let request = Request { author: subscription.author, bucket, prefix, verify, needs_probe, objects };
        async move { (owner, send(cx, owner, &request).await) }
    });
    let requests: Vec<_> = requests.collect();
    let mut probed = BTreeSet::new();
    for (owner, response) in join_all(requests).await {
        let owned = attempts.iter_mut().filter(|attempt| is_of(attempt, owner));
        match response {
            Ok(Response { verdicts, has_probed }) => {
                probed.extend(has_probed.then_some(owner));
                let name = name(cx, &owner);
                for (attempt, verdict) in owned.zip(verdicts) {
                    attempt.round.record(&owner, verdict);
                    if let Some(diagnostic) = diagnose(&name, verdict, verify) {
                        attempt.block(diagnostic);
                    }
                }
            }
            Err(diagnostic) => owned.for_each(|attempt| attempt.block(diagnostic.clone())),
        }
    }
    // One owner with a bucket of its own is enough, because the others may be full too. Any that shares this node's
    // bucket never added a copy.
    for attempt in attempts.iter_mut().filter(|_| needs_probe) {
        if !attempt.round.owners().any(|owner| probed.contains(&owner)) {
            let problem = "the bucket is full, and no owner could write the probe object that detects a shared bucket";
            attempt.block(Diagnostic::new(ErrorCode::BucketFull, problem));
        }
    }
}

fn name(cx: &Context, owner: &PublicKey) -> String {
    cx.replication.links.name(owner).unwrap_or_else(|| owner.short())
}

fn diagnose(owner: &str, verdict: Verdict, verify: bool) -> Option<Diagnostic> {
    let (cause, problem) = match verdict {
        Verdict::Confirmed => return None,
        Verdict::Stored if !verify => return None,
        Verdict::Stored | Verdict::Verifying => (ErrorCode::ShardCopyPending, "is verifying its copies"),
        Verdict::Pending => (ErrorCode::ShardCopyPending, "has not replicated its copies yet"),
        Verdict::NotOwner => {
            (ErrorCode::ShardDiffers, "has a different 'shard' or 'prefix' and does not own these keys")
        }
        Verdict::Lost => (ErrorCode::ShardCopyLost, "has lost its copies, or they were overwritten"),
        Verdict::SameBucket => (ErrorCode::ShardSameBucket, "writes to the same bucket as this node"),
        Verdict::Unavailable => (ErrorCode::PeerUnavailable, "cannot check its bucket"),
    };
    Some(Diagnostic::new(cause, format!("shard member {owner} {problem}")))
}

pub async fn send(cx: &Context, owner: PublicKey, request: &Request) -> Result<Response, Diagnostic> {
    let name = name(cx, &owner);
    let blocked = |cause, problem: &str| Diagnostic::new(cause, format!("shard member {name} {problem}"));
    let Some(connection) = cx.replication.links.get(&owner) else {
        let reason = cx.replication.unreachable(&owner);
        return Err(blocked(ErrorCode::ShardUnreachable, &format!("is unreachable: {reason}")));
    };
    // A request names keys, so the owner must be in a forwarding grant, the author's signed list of readers.
    if !may_read(cx, &owner, request.author, &request.bucket) {
        return Err(blocked(ErrorCode::ShardAccess, "is not admitted by a valid forwarding grant of the author"));
    }
    let exchange = async {
        let response: Response = rpc::call(&connection, request).await?;
        if response.verdicts.len() == request.objects.len() { Ok(response) } else { Err(StreamError::Unexpected) }
    };
    within(REQUEST_TIMEOUT, exchange).await.map_err(|error| match error {
        SessionError::Stream(StreamError::Closed(CloseCode::Refused)) => {
            blocked(ErrorCode::ShardAccess, "has no valid forwarding grant of the author that admits this node")
        }
        error => blocked(ErrorCode::ShardUnreachable, &format!("did not respond: {error}")),
    })
}
