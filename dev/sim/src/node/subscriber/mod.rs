//! The subscriber: chooses a provider, and replicates an author's logs one after another.

mod burst;
mod dedup;
mod early;
mod error;
mod intents;
mod peaks;
mod peer;
mod pull;
mod recovery;
mod rejections;
mod session;
mod sink;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::{LocalSeq, LogId};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::start::startable;
use rhio_core::peers::grant::{SignedGrant, listed};
use rhio_core::sources::loss_bounds::LossBounds;
use rhio_core::sources::providers::{Gap, Providers};
use rhio_core::subject::Filter;
use rhio_core::wire::{Frame, Interest, LogState};
use rhio_messages_proto::subscriber::applier::PartialOperations;
use rhio_messages_proto::subscriber::resume::is_done;
use rhio_messages_proto::subscriber::writer::WriteError;

use super::store::{grant_subject, source};
use super::{identity, recall, replica};
use crate::base::{MS, NodeId, SECOND};
use crate::broken::Broken;
use crate::exec::Cx;
use crate::nats::{Nats, Which};
use crate::network::{Connection, SILENCE};
use error::SessionError;
use peer::Peer;
use pull::Pull;
use session::{RetryState, Session};

/// How long a replica may deliver nothing before another one is tried.
const REPLICA_IDLE_TIMEOUT: u64 = 4 * SECOND;

/// The node that serves the logs.
struct Provider {
    peer: NodeId,
    /// It is not the author itself.
    is_replica: bool,
    /// The operations that no reachable provider has.
    agreed: Option<Gap>,
}

/// Parts of operations that no single replica has in full.
type AllPieces = BTreeMap<LogId, PartialOperations>;

pub async fn run(cx: Cx, author: NodeId, filter: Filter) {
    cx.until(|| cx.with(|w| !w.awaits_backup).then_some(())).await;
    let mut providers = Providers::new(cx.with(|w| w.public_key(author)), cx.with(|w| w.public_key(cx.node)));
    let mut pieces = AllPieces::new();
    let retry = RefCell::new(RetryState::default());
    retry.borrow_mut().history.has_other_writers = cx.with(|w| w.config.destination.is_known_shared);
    loop {
        let nats = Nats::connect(&cx).await;
        let provider = choose(&cx, author, &mut providers);
        let end = run_session(&cx, &nats, author, &filter, &provider, &mut pieces, &retry).await.err();
        nats.close();
        remember(&cx, provider.peer, end.as_ref(), &mut providers);
        cx.note(|| format!("subscriber's session ends: {end:?}"));
        let backoff = if matches!(end, Some(SessionError::Conflict)) { 2 * SECOND } else { 0 };
        cx.sleep(backoff + cx.between(20 * MS, 300 * MS)).await;
    }
}

/// The author, or a replica.
fn choose(cx: &Cx, author: NodeId, providers: &mut Providers) -> Provider {
    let (itself, now) = (Provider { peer: author, is_replica: false, agreed: None }, cx.now() / MS);
    if cx.with(|w| w.config.replicas.is_none()) || providers.prefers_author(now) {
        return itself;
    }
    let others = cx.with(|w| {
        let others = w.config.readers(author).into_iter().filter(|reader| *reader != cx.node);
        others.map(|reader| w.public_key(reader)).collect()
    });
    let Some(choice) = providers.choose(&others, &BTreeSet::new(), now) else { return itself };
    let peer = cx.with(|w| w.node_of(choice.peer)).expect("one of the nodes");
    Provider { peer, is_replica: true, agreed: choice.agreed }
}

fn remember(cx: &Cx, peer: NodeId, end: Option<&SessionError>, providers: &mut Providers) {
    let (peer, now) = (cx.with(|w| w.public_key(peer)), cx.now() / MS);
    match end {
        Some(SessionError::Lacking(gap)) => {
            providers.lacks(peer, *gap, now);
        }
        Some(SessionError::Lied) => providers.ban(peer, now),
        Some(SessionError::Network | SessionError::Stalled | SessionError::Refused) => providers.failed(peer, now),
        _ => {}
    }
}

async fn run_session(
    cx: &Cx,
    nats: &Nats,
    author: NodeId,
    filter: &Filter,
    provider: &Provider,
    pieces: &mut AllPieces,
    retry: &RefCell<RetryState>,
) -> Result<(), SessionError> {
    // Plain writes have no compare-and-set, so only one connection may write at a time.
    if !cx.breaks(Broken::SkipClaim) && !nats.claim(author) {
        return Err(SessionError::Conflict);
    }
    let author = cx.with(|w| w.public_key(author));
    let created = nats.info(Which::Data).await?.created;
    let id = identity::destination_id(cx, nats, author, created).await?;
    // The connection comes last, so that nothing is in flight when a recall is served.
    let conn = Connection::dial(cx, provider.peer).await?;
    let destination = cx.with(|w| w.config.destination);
    let broken = cx.with(|w| w.config.broken);
    let session = Session { cx, nats, author, filter, destination, created, id, broken, retry };
    let mut active = None;
    let result = follow(session, &conn, provider, &mut active, pieces).await;
    if let Err(error) = &result
        && let Some(pull) = active
    {
        pull.abort(error).await;
    }
    conn.close();
    result
}

/// Replicates the provider's logs until an error.
async fn follow<'a>(
    session: Session<'a>,
    conn: &Connection,
    provider: &Provider,
    active: &mut Option<Pull<'a>>,
    pieces: &mut AllPieces,
) -> Result<(), SessionError> {
    let Session { cx, nats, author, broken, .. } = session;
    let watch = conn.open();
    let interest = Interest::Messages(session.filter.clone());
    watch.send(&if provider.is_replica { Frame::Seek { author, interest } } else { Frame::Watch(interest) });
    let mut listing = Listing::begin(&session, provider).await?;
    let mut listed: Vec<LogState> = Vec::new();
    let mut done: BTreeSet<LogId> = BTreeSet::new();
    let mut progress_at = cx.now();
    let mut committed_at = cx.now();
    let mut poll_at = 0;
    loop {
        nats.check()?;
        conn.check()?;
        if cx.now() >= poll_at {
            poll_at = cx.now() + SECOND;
            cx.wake_in(SECOND);
            poll(&session, provider, active.as_ref().map(|pull| pull.applier.durable().local)).await?;
        }
        while let Some(frame) = watch.receive()? {
            listing.receive(&session, frame).await?;
            listed = listing.listed();
            progress_at = cx.now();
        }
        if let Some(wire) = conn.accepted() {
            // The outcome of every write must be known before the recall is served.
            if let Some(pull) = active.take()
                && !pull.abort(&SessionError::Recalled).await
            {
                return Err(SessionError::Recalled);
            }
            recall::answer(cx, nats, author, &wire).await?;
            // Frames that arrived meanwhile cause no second wake-up.
            progress_at = cx.now();
            continue;
        }
        if let Some(pull) = active {
            let stepped = pull.step().await;
            if let Err(SessionError::Lacking(_)) = stepped {
                pieces.insert(pull.id, pull.applier.take_pieces());
            }
            if stepped? {
                progress_at = cx.now();
                committed_at = cx.now();
            }
            // The messages of a log that is no longer listed may come through another one.
            let state = listed.iter().find(|state| state.descriptor.id() == pull.id).ok_or(SessionError::Refused)?;
            if pull.applier.is_idle() && is_done(state, &pull.applier.durable()) {
                done.insert(pull.id);
                pull.finish();
                *active = None;
                continue;
            }
        } else if let Some(state) = pick(&listed, &done, broken) {
            let kept = pieces.remove(&state.descriptor.id()).unwrap_or_default();
            let peer = Peer { conn, watch: &watch, logs: RefCell::new(std::mem::take(&mut listing.logs)) };
            *active = Pull::start(session, &peer, state, listing.conceded(&state.descriptor), kept).await?;
            if active.is_none() {
                done.insert(state.descriptor.id());
            }
            listing.logs = peer.logs.into_inner();
            listed = listing.listed();
            progress_at = cx.now();
            continue;
        }
        // Two replicas could follow each other indefinitely while a third one has more.
        if provider.is_replica && cx.now() > committed_at + REPLICA_IDLE_TIMEOUT {
            return Err(SessionError::Exhausted);
        }
        // No progress although the provider has more, or no log list at all.
        let is_behind = active.as_ref().is_some_and(|pull| {
            let held = pull.applier.durable().head.map(|head| head.seq);
            listed.iter().any(|state| state.descriptor.id() == pull.id && state.head.map(|head| head.seq) > held)
        });
        if (is_behind || listed.is_empty()) && cx.now() > progress_at + SILENCE {
            return Err(SessionError::Stalled);
        }
        // A wait for a leader can outlast the poll's timer.
        if cx.now() < poll_at {
            cx.changed().await;
        }
    }
}

/// Checks that the destination is the same stream and reaches the checkpoint, and whether the author is reachable again.
async fn poll(session: &Session<'_>, provider: &Provider, checkpoint: Option<LocalSeq>) -> Result<(), SessionError> {
    let Session { cx, nats, .. } = *session;
    // A poll that fails does not end the session: the writer reports what happens to its writes.
    let is_changed = nats
        .try_info(Which::Data)
        .await
        .is_some_and(|info| info.created != session.created || checkpoint > Some(LocalSeq(info.last)));
    if is_changed && !session.breaks(Broken::SkipCreated) {
        return Err(WriteError::Changed.into());
    }
    let author = cx.with(|w| w.node_of(session.author)).expect("one of the nodes");
    if provider.is_replica
        && let Ok(direct) = Connection::dial(cx, author).await
    {
        direct.close();
        return Err(SessionError::AuthorReturned);
    }
    Ok(())
}

/// The log to pull: of those whose turn it is, the latest.
fn pick<'a>(listed: &'a [LogState], done: &BTreeSet<LogId>, broken: Option<Broken>) -> Option<&'a LogState> {
    let is_done = |state: &LogState| done.contains(&state.descriptor.id());
    let mut ready = startable(listed, is_done);
    if broken == Some(Broken::SkipTurn) {
        ready = listed.iter().filter(|state| !is_done(state)).collect();
    }
    ready.into_iter().max_by_key(|state| (source(&state.descriptor).created, state.descriptor.epoch))
}

/// A provider's list of the author's logs, and the author's grant.
struct Listing<'a> {
    provider: &'a Provider,
    /// The provider is a replica, so only the grant counts.
    is_doubted: bool,
    grant: Option<SignedGrant>,
    logs: Vec<LogState>,
}

impl<'a> Listing<'a> {
    async fn begin(session: &Session<'_>, provider: &'a Provider) -> Result<Self, SessionError> {
        let is_doubted = provider.is_replica && session.broken != Some(Broken::TrustReplica);
        let keeps = session.cx.with(|w| w.config.replicas.is_some());
        let grant = if keeps { replica::grant(session.nats, session.author).await? } else { None };
        Ok(Self { provider, is_doubted, grant, logs: Vec::new() })
    }

    async fn receive(&mut self, session: &Session<'_>, frame: Frame) -> Result<(), SessionError> {
        match frame {
            Frame::Logs(logs) => self.logs = logs,
            Frame::Charter(raw) => {
                let grant = SignedGrant::read(raw).ok().filter(|grant| grant.by() == session.author);
                let grant = grant.ok_or(SessionError::Lied)?;
                if self.grant.as_ref().is_none_or(|known| known.statement().version < grant.statement().version) {
                    let subject = grant_subject(session.author);
                    if let Some(seq) = session.nats.put(&subject, grant.raw().clone(), None).await? {
                        session.nats.purge(&subject, seq).await?;
                    }
                    self.grant = Some(grant);
                }
            }
            _ => return Err(SessionError::Refused),
        }
        Ok(())
    }

    /// The author's logs. A revoked subscriber does not stop by itself, because its providers must enforce that.
    fn listed(&self) -> Vec<LogState> {
        if !self.is_doubted || self.logs.is_empty() {
            return self.logs.clone();
        }
        listed(&self.grant.iter().collect::<Vec<_>>(), &self.logs)
    }

    /// What counts as gone of a log that the provider does not have.
    fn conceded(&self, log: &LogDescriptor) -> Option<LossBounds> {
        let terms = self.grant.as_ref().and_then(|grant| grant.statement().terms(log.author, log.id()));
        let agreed = self.provider.agreed.filter(|gap| gap.log == log.id());
        let trimmed = terms.map(|terms| terms.trimmed).unwrap_or_default();
        self.is_doubted.then(|| LossBounds { trimmed, before: agreed.map(|gap| gap.until).unwrap_or_default() })
    }
}
