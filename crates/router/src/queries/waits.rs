//! Implements `rhio wait` at an author: waits until the named subscribers have sent receipts for everything that a
//! stream or bucket held when the wait started. Each connected subscriber is first audited: it checks that its
//! destination still has the data. A `barrier` is the set of items that is waited for.
//!
//! Each wait is a [long command](crate::long_command) that its caller polls with a token. The token also carries the
//! stream's snapshot, so another process can resume the wait; a bucket is listed again there.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_api::model::{Audit, AuditState, MissingUnit, ReaderReceipt, Wait, WaitState};
use rhio_api::{CommandError, ErrorKind};
use rhio_core::id::PublicKey;
use rhio_core::receipts::limits::MAX_NODES;
use rhio_core::receipts::missing::{Missing, MissingItems};
use rhio_messages::publication::Publication;
use rhio_messages::receipts::wait::{Snapshot, StreamWait};
use rhio_objects::receipts::wait::{BucketWait, MAX_OBJECTS};
use rhio_replication::receipts::audit::{self, AuditProgress, Auditor, Audits};
use rhio_replication::runtime::clock::now_millis;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::mirror_receipts::{self, MirrorWait};
use super::receipts::{self, describe_missing, log_ids};
use super::wait_rules::{Coverage, Verdict, WaitRules};
use crate::Router;
use crate::contexts::Contexts;
use crate::long_command::{CommandState, LongCommand, Poll, PollTimeout};

const MAX_WAITS: usize = 256;
/// A wait that is not polled for this long is dropped.
const POLL_TIMEOUT: PollTimeout = PollTimeout::FromEnd(Duration::from_secs(10));
/// The minimum interval between evaluations, and the maximum while no receipt changes.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_millis(500);
/// How long after the node's start the peers that joined by invite may still be unknown.
const STARTUP_MILLIS: u64 = 10_000;
/// How long after the node's start a peer that is not connected may just be reconnecting.
const RECONNECT_MILLIS: u64 = 5_000;
/// A wait that would succeed on an audit older than this repeats its audits, once.
const MAX_AUDIT_AGE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct WaitRequest {
    /// `BUCKET`, `BUCKET/PREFIX` or `STREAM`, optionally after this node's `NODE/`.
    pub target: String,
    /// The nodes that have to sign.
    pub nodes: Vec<String>,
    /// How many of them have to sign for each object; `None` for all.
    pub copies: Option<usize>,
    pub rules: WaitRules,
    /// From the previous response; `None` starts a wait.
    pub token: Option<String>,
    /// How long to wait for a verdict.
    pub timeout: Duration,
}

/// The result of a wait's latest evaluation.
#[derive(Clone, Default)]
struct State {
    /// The stream's end when the wait started.
    snapshot: Option<Snapshot>,
    /// Why the wait cannot start. It is not retried.
    fatal_error: Option<CommandError>,
    verdict: Verdict,
    /// One for the stream or bucket; two if a stream and a bucket have the target's name.
    parts: Vec<Part>,
    /// One for each node, once the target is listed. Each poll fills in the nodes' current names.
    audits: Vec<Audit>,
    /// Why the evaluation failed. It is retried.
    error: Option<String>,
}

impl CommandState for State {
    fn is_finished(&self) -> bool {
        self.verdict != Verdict::Pending || self.fatal_error.is_some()
    }
}

impl State {
    /// The response to a poll. `nodes` has the name, or else the key, of each node of the target.
    fn into_response(self, target: String, nodes: Vec<String>, token: String) -> Wait {
        let total = |unit| self.parts.iter().find(|part| part.unit == unit).map(|part| part.total);
        let name = |index: usize| nodes.get(index).cloned();
        let missing =
            self.parts.iter().flat_map(|part| part.missing.iter().map(move |of| describe_missing(of, part.unit, name)));
        let audits = self.audits.into_iter().zip(&nodes).map(|(audit, node)| Audit { node: node.clone(), ..audit });
        let error = match &self.verdict {
            Verdict::Unsafe(risks) => {
                Some(risks.iter().map(|risk| risk.describe(&target, &nodes)).collect::<Vec<_>>().join(". "))
            }
            _ => self.error,
        };
        Wait {
            target,
            state: match self.verdict {
                Verdict::Done => WaitState::Done,
                Verdict::Failed | Verdict::Unsafe(_) => WaitState::Failed,
                Verdict::Pending => WaitState::Waiting,
            },
            token,
            objects: total(MissingUnit::Objects),
            messages: total(MissingUnit::Messages),
            foreign: self.parts.iter().map(|part| part.foreign).sum(),
            missing: missing.collect(),
            audits: audits.collect(),
            error,
            nodes,
        }
    }
}

/// The stream or the bucket of a wait.
#[derive(Clone)]
struct Part {
    unit: MissingUnit,
    /// How many messages or objects are waited for.
    total: u64,
    /// How many more are other authors', and are not waited for.
    foreign: u64,
    /// [`Missing::node`] is an index into the target's nodes.
    missing: Vec<Missing>,
}

fn coverage(parts: &[Part]) -> Coverage {
    let mut missing = parts.iter().flat_map(|part| &part.missing);
    if missing.clone().any(|missing| missing.reason.is_final()) {
        Coverage::Impossible
    } else if missing.next().is_some() {
        Coverage::Partial
    } else if parts.iter().all(|part| part.total == 0) {
        Coverage::Empty
    } else {
        Coverage::Complete
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    stream: Option<String>,
    bucket: Option<BucketPrefix>,
    nodes: Vec<PublicKey>,
    copies: usize,
    rules: WaitRules,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct BucketPrefix {
    name: String,
    prefix: String,
}

struct RunningWait {
    target: Target,
    command: LongCommand<State>,
}

pub struct Waits {
    running: Arc<Mutex<HashMap<u64, RunningWait>>>,
    /// Limits the objects that all waits together keep in memory.
    objects: Arc<Semaphore>,
    /// Reports run one at a time.
    report: tokio::sync::Mutex<()>,
}

impl Default for Waits {
    fn default() -> Self {
        Self { running: Arc::default(), objects: Arc::new(Semaphore::new(MAX_OBJECTS)), report: Default::default() }
    }
}

impl Router {
    /// The items that each reader of each publication has not signed for.
    pub async fn receipts(&self) -> Vec<ReaderReceipt> {
        let _guard = self.waits.report.lock().await;
        receipts::report(&self.contexts).await
    }

    pub async fn wait(&self, request: WaitRequest) -> Result<Wait, CommandError> {
        let is_starting = now_millis().saturating_sub(self.contexts.objects.started) < STARTUP_MILLIS;
        let target = self.wait_target(&request).map_err(|error| match error.kind {
            // A wait that resumes after a restart may name a peer that is not known again yet. A retry can succeed.
            ErrorKind::NotFound if is_starting && request.token.is_some() => CommandError::unavailable(error.reason),
            _ => error,
        })?;
        let (id, snapshot) = match &request.token {
            Some(token) => {
                let decoded = hex::decode(token).ok().and_then(|json| serde_json::from_slice(&json).ok());
                decoded.ok_or_else(|| CommandError::invalid("the token is not one that a wait returned"))?
            }
            None => (fastrand::u64(..), None),
        };
        let poll = self.join_or_start(id, &target, snapshot)?;
        let progress = poll.wait(request.timeout).await.state;
        if let Some(error) = progress.fatal_error {
            return Err(error);
        }
        let name = |node: &PublicKey| self.contexts.replication.links.name(node).unwrap_or_else(|| node.to_string());
        let token = hex::encode(serde_json::to_vec(&(id, progress.snapshot)).unwrap_or_default());
        Ok(progress.into_response(request.target, target.nodes.iter().map(name).collect(), token))
    }

    fn join_or_start(&self, id: u64, target: &Target, snapshot: Option<Snapshot>) -> Result<Poll<State>, CommandError> {
        let mut running = self.waits.running.lock();
        if let Some(known) = running.get(&id) {
            let mismatch = || {
                CommandError::invalid("the token belongs to a wait for another target, other nodes or other options")
            };
            return (known.target == *target).then(|| known.command.poll()).ok_or_else(mismatch);
        }
        if running.len() >= MAX_WAITS {
            return Err(CommandError::unavailable(format!("{MAX_WAITS} waits are running; try again")));
        }
        let command = LongCommand::new(State { snapshot, ..State::default() });
        let poll = command.poll();
        running.insert(id, RunningWait { target: target.clone(), command: command.clone() });
        let cx = self.contexts.clone();
        let target = target.clone();
        let budget = Arc::clone(&self.waits.objects);
        let running = Arc::clone(&self.waits.running);
        self.tasks.spawn_cancellable("wait", async move {
            let mirrored =
                target.stream.as_ref().and_then(|name| mirror_receipts::publication_for(&cx, name, &target.nodes));
            let waiting = async {
                match mirrored {
                    Some(publication) => run_for_mirrors(&cx, &target, publication, &command).await,
                    None => run(&cx, &target, &budget, &command).await,
                }
            };
            tokio::select! {
                () = waiting => {}
                () = command.abandoned(POLL_TIMEOUT) => {}
            }
            running.lock().remove(&id);
        });
        Ok(poll)
    }

    /// Removes a leading `NODE/` that names this node. A published bucket with that name takes precedence.
    fn without_own_node<'a>(&self, address: &'a str) -> &'a str {
        let Some((first, rest)) = address.split_once('/') else { return address };
        let is_own_node = self.resolve_node(first).is_ok_and(|node| node == self.contexts.replication.me);
        if is_own_node && self.contexts.objects.registry.publication(first).is_none() { rest } else { address }
    }

    fn wait_target(&self, request: &WaitRequest) -> Result<Target, CommandError> {
        let Contexts { replication, messages, mirrors, objects } = &self.contexts;
        let target = self.without_own_node(&request.target);
        let (name, prefix) = target.split_once('/').unwrap_or((target, ""));
        let copied = messages.registry.publications_of(target);
        let mirrored = mirrors.registry.publication(target);
        let streams = copied.iter().map(|of| &of.access_list).chain(mirrored.iter().map(|of| &of.access_list));
        let streams: Vec<_> = streams.collect();
        let bucket = objects.registry.publication(name);
        if mirrored.is_some() && bucket.is_some() {
            let reason = format!("'{name}' is both a bucket and a mirrored stream; give '{name}/' for the bucket");
            return Err(CommandError::conflict(reason));
        }
        if streams.is_empty() && bucket.is_none() {
            return Err(CommandError::not_found(format!("this node publishes no bucket or stream '{name:.200}'")));
        }
        if let Some(published) = bucket.as_ref().map(|publication| &publication.filter.prefix) {
            if !prefix.starts_with(published) && !published.starts_with(prefix) {
                return Err(CommandError::not_found(format!("bucket '{name}' is published only under '{published}'")));
            }
            objects.store.buckets().find_in(name, prefix).map_err(|error| CommandError::invalid(error.to_string()))?;
        }
        if !(1..=MAX_NODES).contains(&request.nodes.len()) {
            return Err(CommandError::invalid(format!("a wait needs 1 to {MAX_NODES} nodes")));
        }
        let mut nodes = Vec::new();
        for name in &request.nodes {
            let node = self.resolve_node(name)?;
            let refuse = |kind, problem: &str| Err(CommandError::new(kind, format!("node '{name:.200}' {problem}")));
            let mut readerships = streams.iter().copied().chain(bucket.iter().map(|of| &of.access_list));
            // A publication that is open to all readers admits any key, so it does not show that the node exists.
            let is_known = readerships.any(|readers| !readers.is_open() && readers.admits(&node))
                || replication.links.configured_peers().contains(&node)
                || replication.links.get(&node).is_some()
                || replication.receipts.has_signer(&node);
            if node == replication.me {
                return refuse(ErrorKind::InvalidRequest, "is this node; name a subscriber");
            }
            if !is_known {
                return refuse(ErrorKind::NotFound, "is unknown");
            }
            if !streams.is_empty() && !streams.iter().any(|readers| readers.admits(&node))
                || bucket.as_ref().is_some_and(|of| !of.access_list.admits(&node))
            {
                return refuse(ErrorKind::NotFound, "is not allowed to read this target");
            }
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        let copies = request.copies.unwrap_or(nodes.len());
        if !(1..=nodes.len()).contains(&copies) {
            let reason = format!("copies must be 1 to {}, the number of different nodes", nodes.len());
            return Err(CommandError::invalid(reason));
        }
        if copies < nodes.len() && !streams.is_empty() {
            return Err(CommandError::invalid("copies applies only to buckets"));
        }
        let stream = (!streams.is_empty()).then(|| target.to_owned());
        let bucket = bucket.map(|_| BucketPrefix { name: name.to_owned(), prefix: prefix.to_owned() });
        Ok(Target { stream, bucket, nodes, copies, rules: request.rules })
    }
}

/// Evaluates until a poll receives the verdict. Without a waiting poll it evaluates again, so a verdict is never stale.
async fn run(cx: &Contexts, target: &Target, budget: &Arc<Semaphore>, command: &LongCommand<State>) {
    let mut stream = None;
    let mut bucket = None;
    let mut receipts = cx.replication.receipts.changes();
    let mut auditor = start_audits(cx, target);
    let mut has_repeated = false;
    loop {
        let started = Instant::now();
        let mut audits = Audits::default();
        let evaluating = async {
            if let Some(name) = target.stream.as_ref().filter(|_| stream.is_none()) {
                let resumed = command.state().snapshot;
                let wait = StreamWait::begin(&cx.messages, name, target.nodes.len(), resumed).await?;
                command.update(|state| state.snapshot = Some(wait.snapshot));
                stream = Some(wait);
            }
            if let Some(BucketPrefix { name, prefix }) = target.bucket.as_ref().filter(|_| bucket.is_none()) {
                match BucketWait::begin(&cx.objects, name, prefix, budget).await? {
                    Ok(wait) => bucket = Some(wait),
                    Err(fatal_error) => return Ok(Err(fatal_error)),
                }
            }
            audits = auditor.audits.borrow_and_update().clone();
            evaluate(cx, target, &audits, stream.as_mut(), bucket.as_mut()).await.map(Ok)
        };
        // The outer error is retried, and the inner one is fatal.
        let outcome: anyhow::Result<Result<Vec<Part>, CommandError>> = evaluating.await;
        let node_audits: Vec<_> = target.nodes.iter().map(|node| node_audit(cx, target, node, &audits)).collect();
        let verdict = match &outcome {
            Ok(Ok(parts)) => target.rules.judge(coverage(parts), &node_audits),
            _ => Verdict::Pending,
        };
        if verdict == Verdict::Done && !has_repeated && audits.any_older_than(MAX_AUDIT_AGE) {
            (auditor, has_repeated) = (start_audits(cx, target), true);
            continue;
        }
        command.update(|progress| match outcome {
            Ok(Ok(mut parts)) => {
                progress.verdict = verdict;
                progress.audits = node_audits;
                if progress.verdict == Verdict::Failed {
                    // Nothing is known about a node whose audit the failure has cut short.
                    let is_pending =
                        |node: usize| progress.audits.get(node).is_some_and(|of| of.state == AuditState::Pending);
                    let is_known = |of: &Missing| of.reason.is_final() || !of.node.is_some_and(is_pending);
                    parts.iter_mut().for_each(|part| part.missing.retain(is_known));
                }
                (progress.parts, progress.error) = (parts, None);
            }
            Ok(Err(error)) => progress.fatal_error = Some(error),
            Err(error) => (progress.verdict, progress.error) = (Verdict::Pending, Some(error.to_string())),
        });
        if command.state().is_finished() && command.is_polled() {
            return;
        }
        sleep(MIN_INTERVAL.max(started.elapsed().min(MAX_INTERVAL))).await;
        tokio::select! {
            _ = receipts.changed() => {}
            _ = auditor.audits.changed() => {}
            () = sleep(MAX_INTERVAL) => {}
        }
    }
}

/// Like [`run`], for a stream that the nodes mirror. Each new receipt follows a comparison, and so is an audit.
async fn run_for_mirrors(
    cx: &Contexts,
    target: &Target,
    publication: Arc<rhio_mirrors::Publication>,
    command: &LongCommand<State>,
) {
    let wait = loop {
        match MirrorWait::begin(cx, Arc::clone(&publication)).await {
            Ok(wait) => break wait,
            Err(error) => command.update(|state| state.error = Some(error.to_string())),
        }
        sleep(MAX_INTERVAL).await;
    };
    let audit = |node: &PublicKey| {
        let unconfirmed = if wait.is_connected(node) { AuditState::Pending } else { AuditState::Offline };
        let state = if wait.is_confirmed_by(node) { AuditState::Audited } else { unconfirmed };
        Audit { node: String::new(), state, error: None, lost: 0, follows_deletes: None, receipt_age_seconds: None }
    };
    while !(command.state().is_finished() && command.is_polled()) {
        command.update(|state| {
            state.audits = target.nodes.iter().map(audit).collect();
            let MissingItems(missing) = wait.missing(&target.nodes);
            let coverage = if state.audits.iter().all(|audit| audit.state == AuditState::Audited) {
                if wait.state.messages == 0 { Coverage::Empty } else { Coverage::Complete }
            } else if publication.stop.is_cancelled() {
                Coverage::Impossible
            } else {
                Coverage::Partial
            };
            state.verdict = target.rules.judge(coverage, &state.audits);
            state.parts = vec![Part { unit: MissingUnit::Messages, total: wait.state.messages, foreign: 0, missing }];
            state.error = None;
        });
        sleep(MIN_INTERVAL).await;
    }
}

fn stream_publications(cx: &Contexts, target: &Target) -> Vec<Arc<Publication>> {
    let mut publications = cx.messages.registry.publications();
    publications.retain(|publication| Some(&publication.stream) == target.stream.as_ref());
    publications
}

fn start_audits(cx: &Contexts, target: &Target) -> Auditor {
    let (bucket, prefix) = target.bucket.clone().map(|bucket| (bucket.name, bucket.prefix)).unzip();
    let subjects = stream_publications(cx, target).iter().map(|publication| publication.filter.to_string()).collect();
    // With several nodes, each describes its destination, so that a shared one can be detected. `probe` is `None` in an
    // audit: a request with one asks the node to write or search for a marker in its destination instead.
    let identify = target.nodes.len() > 1;
    let request = audit::Request {
        bucket,
        prefix: prefix.unwrap_or_default(),
        keys: Vec::new(),
        explain: false,
        stamps: Default::default(),
        subjects,
        stream: target.stream.clone(),
        identify,
        probe: None,
    };
    let grace = (cx.objects.started + RECONNECT_MILLIS).saturating_sub(now_millis()).min(RECONNECT_MILLIS);
    Auditor::start(&cx.replication, &target.nodes, &request, Instant::now() + Duration::from_millis(grace))
}

fn node_audit(cx: &Contexts, target: &Target, node: &PublicKey, audits: &Audits) -> Audit {
    let pending = Audit {
        node: String::new(),
        state: AuditState::Pending,
        error: None,
        lost: 0,
        follows_deletes: None,
        receipt_age_seconds: None,
    };
    match audits.0.get(node) {
        None | Some(AuditProgress::Pending) => pending,
        Some(AuditProgress::Failed(reason)) => {
            Audit { state: AuditState::Failed, error: Some(reason.clone()), ..pending }
        }
        Some(AuditProgress::Offline) => {
            let receipt_age_seconds = receipt_age(cx, target, node).map(|age| age.as_secs());
            Audit { state: AuditState::Offline, receipt_age_seconds, ..pending }
        }
        Some(AuditProgress::Audited(found, _)) => Audit {
            state: AuditState::Audited,
            lost: found.lost,
            follows_deletes: Some(found.follows_deletes),
            ..pending
        },
    }
}

fn receipt_age(cx: &Contexts, target: &Target, node: &PublicKey) -> Option<Duration> {
    let bucket = target.bucket.as_ref().and_then(|bucket| cx.objects.registry.publication(&bucket.name));
    let mut logs = Vec::from_iter(bucket.and_then(|of| of.view().borrow().as_ref().map(|view| view.log)));
    logs.extend(stream_publications(cx, target).iter().flat_map(|publication| log_ids(publication)));
    let receipts = logs.into_iter().flat_map(|log| cx.replication.receipts.of(log));
    let signed = receipts.filter(|receipt| receipt.signer() == *node).map(|receipt| receipt.claim().time).max()?;
    Some(Duration::from_millis(now_millis().saturating_sub(signed)))
}

async fn evaluate(
    cx: &Contexts,
    Target { nodes, copies, .. }: &Target,
    audits: &Audits,
    stream: Option<&mut StreamWait>,
    bucket: Option<&mut BucketWait>,
) -> anyhow::Result<Vec<Part>> {
    let mut parts = Vec::new();
    if let Some(wait) = stream {
        let MissingItems(missing) = wait.evaluate(&cx.messages, nodes, audits).await?;
        let foreign = wait.barrier.foreign();
        let total = wait.snapshot.messages.saturating_sub(foreign);
        parts.push(Part { unit: MissingUnit::Messages, total, foreign, missing });
    }
    if let Some(wait) = bucket {
        let MissingItems(missing) = wait.evaluate(&cx.objects, nodes, *copies, audits).await?;
        // Rejected objects are those that no subscriber can ever sign for.
        let rejected: u64 = wait.barrier.rejected.0.iter().map(|missing| missing.count).sum();
        let total = wait.barrier.total() + rejected;
        parts.push(Part { unit: MissingUnit::Objects, total, foreign: wait.barrier.foreign(), missing });
    }
    Ok(parts)
}
