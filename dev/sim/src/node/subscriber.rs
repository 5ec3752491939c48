//! The subscriber's side: pulls an author's logs, one after another, and applies them.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::{LocalSeq, LogId};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_core::log::start::startable;
use rhio_core::messages::subscriber::applier::{Applier, LossBounds, PartialOperations, Violation, Write};
use rhio_core::messages::subscriber::resume::{Copies, ResumePoint, end, is_done, load};
use rhio_core::peers::grant::{RetainedRange, SignedGrant, listed};
use rhio_core::sources::providers::{Gap, Providers};
use rhio_core::subject::Filter;
use rhio_core::wire::{Floor, Frame, Interest, LogState, Slot};

use super::copies::{End, Of};
use super::store::{descriptor_subject, grant_subject, source};
use super::writer::{RetryState, Writer};
use super::{recall, replica};
use crate::base::{MS, NodeId, SECOND};
use crate::config::Broken;
use crate::exec::Cx;
use crate::invariant::Invariant;
use crate::model::site::SKIPPED;
use crate::nats::{Nats, Request, Response, Ticket, Which};
use crate::network::{Connection, SILENCE, Wire};

/// How long a replica may deliver nothing before another one is tried.
const REPLICA_IDLE_TIMEOUT: u64 = 4 * SECOND;

/// Who is asked.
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
    let mut providers = Providers::new(cx.with(|w| w.public_key(author)), cx.with(|w| w.public_key(cx.node)));
    let (mut pieces, mut retry) = (AllPieces::new(), RetryState::new(&cx));
    loop {
        let nats = Nats::connect(&cx).await;
        let provider = choose(&cx, author, &mut providers);
        let end = session(&cx, &nats, author, &filter, &provider, &mut pieces, &mut retry).await.err();
        nats.close();
        remember(&cx, provider.peer, end.as_ref(), &mut providers);
        cx.note(|| format!("subscriber's session ends: {end:?}"));
        let rest = if matches!(end, Some(End::StandBack)) { 2 * SECOND } else { 0 };
        cx.sleep(rest + cx.between(20 * MS, 300 * MS)).await;
    }
}

/// The author, or who holds its logs.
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

fn remember(cx: &Cx, peer: NodeId, end: Option<&End>, providers: &mut Providers) {
    let (peer, now) = (cx.with(|w| w.public_key(peer)), cx.now() / MS);
    match end {
        Some(End::Lacking(gap)) => {
            providers.lacks(peer, *gap, now);
        }
        Some(End::Lied) => providers.ban(peer, now),
        Some(End::Network | End::Stalled | End::Refused) => providers.failed(peer, now),
        _ => {}
    }
}

async fn session(
    cx: &Cx,
    nats: &Nats,
    author: NodeId,
    filter: &Filter,
    provider: &Provider,
    pieces: &mut AllPieces,
    retry: &mut RetryState,
) -> Result<(), End> {
    let (key, broken) = cx.with(|w| (w.public_key(author), w.config.broken));
    // The users' stream knows no compare-and-set, so two must never write to it, nor one that is dead to the other.
    if broken != Some(Broken::SkipClaim) && !nats.claim(author) {
        return Err(End::StandBack);
    }
    // The connection comes last, so that nothing is in flight when a recall is served.
    let created = nats.info(Which::Data).await?.created;
    let id = super::identity::destination_id(cx, nats, key, created).await?;
    let conn = Connection::dial(cx, provider.peer).await?;
    let of = Of { cx, nats, author: key, filter, created, id, broken };
    let mut active = None;
    let result = follow(&of, &conn, provider, &mut active, pieces, retry).await;
    if let (Err(end), Some(active)) = (&result, active) {
        active.writer.failed(&of, retry, end, &active.applier);
    }
    conn.close();
    result
}

async fn follow(
    of: &Of<'_>,
    conn: &Connection,
    provider: &Provider,
    active: &mut Option<Active>,
    pieces: &mut AllPieces,
    retry: &mut RetryState,
) -> Result<(), End> {
    let Of { cx, nats, author, broken, .. } = *of;
    let watch = conn.open();
    let interest = Interest::Messages(of.filter.clone());
    watch.send(&if provider.is_replica { Frame::Seek { author, interest } } else { Frame::Watch(interest) });
    let mut listing = Listing::begin(of, provider).await?;
    let mut listed: Vec<LogState> = Vec::new();
    let mut done: BTreeSet<LogId> = BTreeSet::new();
    let mut progress = cx.now();
    let mut fed = cx.now();
    let mut tick = 0;
    loop {
        nats.check()?;
        conn.check()?;
        if cx.now() >= tick {
            tick = cx.now() + SECOND;
            cx.wake_in(SECOND);
            poll(of, provider).await?;
        }
        while let Some(frame) = watch.receive()? {
            listing.receive(of, frame).await?;
            (listed, progress) = (listing.listed(), cx.now());
        }
        if let Some(wire) = conn.accepted() {
            // The outcome of every write must be known before the recall is served.
            if let Some(active) = active.take() {
                active.finish(of).await?;
            }
            recall::answer(cx, nats, author, &wire).await?;
            // Frames that arrived meanwhile cause no second wake-up.
            progress = cx.now();
            continue;
        }
        if let Some(running) = active {
            let stepped = running.step(of, retry).await;
            if let Err(End::Lacking(_)) = stepped {
                pieces.insert(running.id, running.applier.take_pieces());
            }
            if stepped? {
                (progress, fed) = (cx.now(), cx.now());
            }
            // Where its author lists it no more, its messages may come through another log, which begins where it ends.
            let state = listed.iter().find(|state| state.descriptor.id() == running.id).ok_or(End::Refused)?;
            if running.applier.is_idle() && is_done(state, &running.applier.durable()) {
                done.insert(running.id);
                running.wire.finish();
                *active = None;
                continue;
            }
        } else if let Some(state) = pick(&listed, &done, broken) {
            let kept = pieces.remove(&state.descriptor.id()).unwrap_or_default();
            *active = Active::start(of, conn, state, &listing, kept, retry).await?;
            if active.is_none() {
                done.insert(state.descriptor.id());
            }
            progress = cx.now();
            continue;
        }
        // Two replicas could follow each other indefinitely while a third one has more.
        if provider.is_replica && cx.now() > fed + REPLICA_IDLE_TIMEOUT {
            return Err(End::Exhausted);
        }
        // No progress although the provider has more, or no log list at all.
        let behind = active.as_ref().is_some_and(|running| {
            let held = running.applier.durable().head.map(|head| head.seq);
            listed.iter().any(|s| s.descriptor.id() == running.id && s.head.map(|head| head.seq) > held)
        });
        if (behind || listed.is_empty()) && cx.now() > progress + SILENCE {
            return Err(End::Stalled);
        }
        cx.changed().await;
    }
}

/// Checks that the destination is the same stream, and whether the author is reachable again.
async fn poll(of: &Of<'_>, provider: &Provider) -> Result<(), End> {
    // Only polling shows that the destination was re-created.
    let same = of.nats.info(Which::Data).await?.created == of.created;
    if !same && of.broken != Some(Broken::SkipCreated) {
        return Err(End::Recreated);
    }
    let author = of.cx.with(|w| w.node_of(of.author)).expect("one of the nodes");
    if provider.is_replica
        && let Ok(better) = Connection::dial(of.cx, author).await
    {
        better.close();
        return Err(End::Better);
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
    /// Its word is not taken for the author's.
    is_doubted: bool,
    grant: Option<SignedGrant>,
    logs: Vec<LogState>,
}

impl<'a> Listing<'a> {
    async fn begin(of: &Of<'_>, provider: &'a Provider) -> Result<Self, End> {
        let is_doubted = provider.is_replica && of.broken != Some(Broken::TrustReplica);
        let keeps = of.cx.with(|w| w.config.replicas.is_some());
        let grant = if keeps { replica::grant(of.nats, of.author).await? } else { None };
        Ok(Self { provider, is_doubted, grant, logs: Vec::new() })
    }

    async fn receive(&mut self, of: &Of<'_>, frame: Frame) -> Result<(), End> {
        match frame {
            Frame::Logs(logs) => self.logs = logs,
            Frame::Charter(raw) => {
                let grant = SignedGrant::read(raw).ok().filter(|grant| grant.by() == of.author);
                let grant = grant.ok_or(End::Lied)?;
                if self.grant.as_ref().is_none_or(|known| known.statement().version < grant.statement().version) {
                    let subject = grant_subject(of.author);
                    if let Some(seq) = of.nats.put(&subject, grant.raw().clone(), None).await? {
                        of.nats.purge(&subject, seq).await?;
                    }
                    self.grant = Some(grant);
                }
            }
            _ => return Err(End::Refused),
        }
        Ok(())
    }

    /// The logs that there are. Readers here take whatever they get, also when they may not have it: that they get nothing
    /// then is for others to see to.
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

/// Whether subscriptions have `missing: skip`.
fn skips_missing(cx: &Cx) -> bool {
    cx.with(|w| w.config.queue.as_ref().is_some_and(|queue| queue.skips_missing))
}

/// Records that messages of a queue may be skipped in or before a replica's batch.
async fn record_skip(Of { cx, nats, .. }: &Of<'_>, write: &Write, is_incomplete: bool) -> Result<(), End> {
    let limit = cx.with(|w| w.config.destination.max_payload.filter(|_| w.faulty && w.config.queue.is_some()));
    let is_oversized = limit.is_some_and(|limit| write.records.iter().any(|record| record.parts.payload.len() > limit));
    if is_oversized || is_incomplete && skips_missing(cx) {
        let through = write.operation.through().max(cx.with(|w| w.sites[cx.node].skipped()));
        nats.put(SKIPPED, serde_json::to_vec(&(through.seq.0, through.time)).expect("JSON").into(), None).await?;
    }
    Ok(())
}

/// The log that is being applied.
struct Active {
    id: LogId,
    applier: Applier,
    wire: Wire,
    subject: String,
    expected: u64,
    writer: Writer,
    committing: Option<Ticket>,
    last_staged: Option<Head>,
    is_from_replica: bool,
    /// The provider may send false frames.
    from_liar: bool,
    /// What the provider does not have: the next one is asked when all that came before it is committed.
    lacking: Option<Gap>,
}

impl Active {
    /// Pulls a log. `None` when it has nothing more to give.
    async fn start(
        of: &Of<'_>,
        conn: &Connection,
        state: &LogState,
        listing: &Listing<'_>,
        kept: PartialOperations,
        retry: &RetryState,
    ) -> Result<Option<Self>, End> {
        let Of { cx, nats, broken, .. } = *of;
        let descriptor = &state.descriptor;
        let id = descriptor.id();
        if state.closed && is_done(state, &end(of, &[], of, descriptor).await?) {
            return Ok(None);
        }
        let ResumePoint { mut cursor, state_seq: expected, found, mut floors, bygone } =
            load(of, &[], of, descriptor, false).await?;
        if bygone > 0 {
            cx.note(|| format!("has lost up to {bygone} records of earlier lives of the author's stream"));
        }
        if broken == Some(Broken::OneLogOnly) {
            cursor.local = of.last(descriptor).await?.map_or(LocalSeq(0), |commit| commit.cursor.local);
        }
        if broken == Some(Broken::IgnoreFloors) {
            floors.clear();
        }
        let filter = &source(descriptor).filter;
        let (acknowledged, losses) = retry.acknowledged(of, id).unzip();
        floors.extend(acknowledged.map(|through| Floor { filter: filter.clone(), through }));
        // Refused when it is there: as good.
        nats.put(&descriptor_subject(descriptor.author, id), descriptor.encode(), Some(0)).await?;
        cx.note(|| format!("pulls {id:?} from {:?}, found {found:?}, floors {floors:?}", cursor.next()));
        let log = (descriptor.author, id, filter.clone());
        let mut applier = Applier::new(log, of.filter.clone(), floors, cursor, found).with_pieces(kept);
        if let Some(losses) = losses.filter(|_| broken != Some(Broken::DropPendingLosses)) {
            applier = applier.with_pending_losses(losses);
        }
        if let Some(conceded) = listing.conceded(descriptor) {
            if state.head.is_none_or(|head| head.seq < cursor.next()) {
                return Err(End::Exhausted);
            }
            let trimmed = if skips_missing(cx) { RetainedRange::ALL } else { conceded.trimmed };
            applier = applier.with_replica_provider(LossBounds { trimmed, ..conceded });
        }
        let liar = cx.with(|w| w.config.replicas.as_ref().and_then(|replicas| replicas.liar));
        let from_liar = liar == Some(conn.peer);
        let wire = conn.open();
        wire.send(&Frame::Pull(applier.pull()));
        // A queue's author may have missed the last acknowledgement.
        if let Some(head) = cursor.head.filter(|_| state.consumed) {
            wire.send(&Frame::Applied(head));
        }
        let (subject, writer) = (of.subject(id), Writer::new(state, cursor.local));
        let (committing, last_staged, lacking) = (None, None, None);
        Ok(Some(Self {
            id,
            applier,
            wire,
            subject,
            expected,
            writer,
            committing,
            last_staged,
            is_from_replica: listing.is_doubted,
            from_liar,
            lacking,
        }))
    }

    /// Does what can be done now. Returns whether a commit was stored.
    async fn step(&mut self, of: &Of<'_>, retry: &mut RetryState) -> Result<bool, End> {
        let Of { cx, nats, broken, .. } = *of;
        while self.applier.has_capacity()
            && self.lacking.is_none()
            && let Some(frame) = self.wire.receive()?
        {
            let lacks_records = matches!(&frame, Frame::Batch(batch) if batch.slots.contains(&Slot::Gone));
            let expected = self.last_staged.map_or(self.applier.durable().next(), |head| head.seq.next());
            let accepted = match frame {
                Frame::Batch(batch) => match self.applier.accept(batch) {
                    Ok(write) => {
                        if self.is_from_replica {
                            record_skip(of, &write, lacks_records || write.operation.seq() > expected).await?;
                        }
                        self.last_staged = Some(write.operation.head());
                        self.writer.write(of, retry, &mut self.applier, write).await?;
                        Ok(())
                    }
                    Err(violation) => Err(violation),
                },
                Frame::Pruned { first } => self.applier.pruned(first),
                _ => return Err(End::Refused),
            };
            if let Err(Violation::Lacking { from, until }) = accepted {
                self.lacking = Some(Gap { log: self.id, from, until });
                break;
            }
            self.judge(cx, accepted)?;
        }
        self.writer.read_acks(of, &mut self.applier)?;
        if self.commit(cx, nats, broken)? {
            return Ok(true);
        }
        match self.lacking.filter(|_| self.applier.is_idle()) {
            Some(gap) => {
                while self.applier.gathers()
                    && let Some(Frame::Batch(batch)) = self.wire.receive()?
                {
                    let gathered = self.applier.gather(batch);
                    self.judge(cx, gathered)?;
                }
                Err(End::Lacking(gap))
            }
            None => Ok(false),
        }
    }

    /// Stores what is complete. Returns whether a commit was stored.
    fn commit(&mut self, cx: &Cx, nats: &Nats, broken: Option<Broken>) -> Result<bool, End> {
        if self.committing.is_none()
            && let Some(commit) = self.applier.commit()
        {
            let (which, subject, headers) = (Which::State, self.subject.clone(), vec![]);
            let expected = (broken != Some(Broken::NoCompareAndSet)).then_some(self.expected);
            let request = Request::Append { which, subject, headers, payload: commit.encode(), expected };
            self.committing = Some(nats.send(request));
            if broken == Some(Broken::AcknowledgeBeforeCommit)
                && let Some(head) = self.last_staged
            {
                self.acknowledge(cx, head);
            }
        }
        if let Some(ticket) = self.committing
            && let Some(answer) = nats.poll(ticket)
        {
            self.committing = None;
            let Response::Stored(seq) = answer? else { return Err(End::StandBack) };
            self.expected = seq;
            if let Some(head) = self.applier.committed() {
                self.acknowledge(cx, head);
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Only a liar sends what can't be accepted.
    fn judge(&self, cx: &Cx, accepted: Result<(), Violation>) -> Result<(), End> {
        let Err(violation) = accepted else { return Ok(()) };
        if self.from_liar {
            return Err(End::Lied);
        }
        let node = cx.node;
        cx.with(|w| {
            w.history.fail(
                Invariant::ValidFrames,
                format!("node {node} holds an honest author's frame against it: {violation}"),
            )
        });
        Ok(())
    }

    fn acknowledge(&self, cx: &Cx, head: Head) {
        let (node, id) = (cx.node, self.id);
        let gone = self.applier.durable().gone;
        cx.note(|| format!("acknowledges {id:?} up to {}, {gone} gone", head.seq));
        cx.with(|w| w.history.acknowledged(node, id, head, w.now, &w.sites));
        self.wire.send(&Frame::Applied(head));
    }

    /// Stops pulling, and waits for the outcome of everything in flight.
    async fn finish(self, of: &Of<'_>) -> Result<(), End> {
        self.wire.finish();
        self.writer.finish(of).await?;
        if let Some(ticket) = self.committing {
            of.cx.until(|| of.nats.poll(ticket)).await?;
        }
        Ok(())
    }
}
