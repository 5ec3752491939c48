//! Compares with one member whenever either side has changed, and fetches from it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_crdt::{Digests, Seen, SignedDelta};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::fetch_plan::{Backlog, Outlook, Search};
use super::state::{MemberState, State};
use super::wire::{self, Query, Request, Response, Summary};
use crate::collection::Collection;
use crate::peers::{PeerError, Peers, Replication};
use crate::status::{Phase, Progress, Source};
use crate::store::{Rejection, Slot, deltas_stream};

/// How often changes are polled for, without IO. The shorter interval applies during [`STARTUP`], and while a recovery
/// holds requests.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(100);
const STARTUP: Duration = Duration::from_secs(5);
/// How often members compare while nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
const METERED_IDLE_INTERVAL: Duration = Duration::from_secs(1800);
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// A member that is starting refuses or fails for a moment, so these are reported only once they have lasted this long.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
const FAILURE_DELAY: Duration = Duration::from_secs(30);
/// How long a problem lasts before it is logged. Sites are rarely reconfigured at the same instant.
const LOG_DELAY: Duration = Duration::from_secs(15);
/// When deltas that a complete search did not yield are searched for again.
const SEARCH_RETRY: Duration = Duration::from_secs(600);

#[derive(Debug)]
enum Failure {
    Peer(PeerError),
    Refused,
    /// One side's collection is starting or has failed, which its own status shows.
    NotReady,
    Other(String),
}

impl Failure {
    fn invalid() -> Self {
        Self::Other("its response is invalid".into())
    }

    fn local(error: impl std::fmt::Display) -> Self {
        Self::Other(error.to_string())
    }
}

/// The local facts whose change calls for a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Trigger {
    progress: Progress,
    digests: Digests,
    /// A member that drops this node announces nothing, but ends the subscription.
    is_subscribed: bool,
}

struct Client<'a> {
    local: &'a Collection,
    state: &'a State,
    peers: &'a dyn Peers,
    collection: String,
    name: &'a str,
    peer: PublicKey,
    /// The member's summary in its last response.
    theirs: Option<Summary>,
    /// The local generation and the member's epoch for which the fields below hold.
    epochs: (u64, u64),
    backlog: Backlog,
    search: Option<Search>,
    /// What a complete search did not yield, and when that ended.
    unobtainable: Option<(Seen, Instant)>,
    /// During a recovery, what the member had and this node lacked at their first comparison. Later writes do not
    /// prolong it.
    target: Option<(Source, Seen)>,
    /// A lasting failure, until a round succeeds. A comparison alone does not clear it.
    failure: Option<String>,
    /// Since when there is a problem, and whether it has been logged.
    problem: Option<(Instant, bool)>,
}

/// Runs until it is dropped.
pub async fn run(local: &Collection, state: &State, peers: &dyn Peers, name: &str, peer: PublicKey) {
    let collection = local.definition().name.clone();
    let stream = deltas_stream(&collection);
    let started = Instant::now();
    let mut client = Client {
        local,
        state,
        peers,
        collection,
        name,
        peer,
        theirs: None,
        epochs: (0, 0),
        backlog: Backlog::default(),
        search: None,
        unobtainable: None,
        target: None,
        failure: None,
        problem: None,
    };
    let mut compared = None;
    let mut due = started;
    let mut failing_since = None;
    let mut definition = local.definition();
    let mut digests = definition.digests();
    loop {
        let current = local.definition();
        if !Arc::ptr_eq(&current, &definition) {
            (digests, definition) = (current.digests(), current);
        }
        let is_subscribed = peers.replication(&stream, &peer) != Replication::Waiting;
        let trigger = Trigger { progress: local.progress(), digests, is_subscribed };
        let is_announced = state.take_announced(&peer).is_some_and(|summary| Some(summary) != client.theirs);
        if !peers.is_connected(&peer) {
            (compared, failing_since) = (None, None);
            client.report_failure(Failure::Peer(PeerError::NotConnected), Duration::ZERO);
        } else if is_announced || compared != Some(trigger) || Instant::now() >= due {
            compared = Some(trigger);
            let interval = match client.round(trigger).await {
                Ok(is_settled) => {
                    failing_since = None;
                    let has_recovered = client.failure.take().is_some();
                    round_interval(is_settled && !has_recovered, is_subscribed, peers.is_metered(&peer))
                }
                Err(failure) => {
                    let lasted = failing_since.get_or_insert_with(Instant::now).elapsed();
                    client.report_failure(failure, lasted);
                    lasted.clamp(MIN_BACKOFF, MAX_BACKOFF)
                }
            };
            due = Instant::now() + interval;
        }
        client.log_problem();
        let is_urgent = started.elapsed() < STARTUP || local.progress().is_holding;
        tokio::time::sleep(if is_urgent { STARTUP_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

/// The time from a successful round to the next, unless a [`Trigger`] comes first.
fn round_interval(is_settled: bool, is_subscribed: bool, is_metered: bool) -> Duration {
    match (is_settled, is_subscribed) {
        (false, _) => MIN_BACKOFF,
        // No subscription would end if the member dropped this node, so only a round can detect it.
        (true, false) => MAX_BACKOFF,
        (true, true) if is_metered => METERED_IDLE_INTERVAL,
        (true, true) => IDLE_INTERVAL,
    }
}

impl Client<'_> {
    /// Compares, and fetches what is due. Returns whether nothing is left to wait for.
    async fn round(&mut self, Trigger { progress, digests, .. }: Trigger) -> Result<bool, Failure> {
        let seen = match progress.phase {
            Phase::Unavailable => return Err(Failure::NotReady),
            Phase::Rebuilding => None,
            Phase::Ready => Some(self.seen().await?),
        };
        let summary = self.state.summary(progress, digests, seen.as_ref());
        let (Response::Summary { summary: theirs, last_seq }, data) =
            self.request(Query::Compare { summary }, &[]).await?
        else {
            return Err(Failure::invalid());
        };
        self.theirs = Some(theirs);
        if std::mem::replace(&mut self.epochs, (progress.generation, theirs.epoch)) != self.epochs {
            (self.backlog, self.search, self.unobtainable, self.target) = Default::default();
        }
        let differs = digests.differences(&theirs.digests);
        let (Some(seen), Some(_)) = (seen, theirs.seen) else {
            self.report(&differs, None);
            // The side that is rebuilding compares when it is done.
            return Ok(true);
        };
        let mut missing = Seen::default();
        if theirs.seen != summary.seen {
            missing = Seen::decode(&data).map_err(|_| Failure::invalid())?.difference(&seen);
            let definition = self.local.definition();
            // A removed peer must not write through another member. A recovery needs its old deltas.
            let revoked = if progress.is_recovering { Vec::new() } else { self.local.revoked() };
            missing.retain_authors(|author| definition.members.contains(author) && !revoked.contains(author));
        }
        let mut wanted = missing.clone();
        self.unobtainable.take_if(|(_, at)| at.elapsed() >= SEARCH_RETRY);
        if let Some((unobtainable, _)) = &self.unobtainable {
            wanted = wanted.difference(unobtainable);
        }
        if progress.is_recovering {
            self.track_recovery(if theirs.recovering { Source::Recovering } else { Source::Intact }, &wanted);
        }
        let local = self.local;
        let peers = self.peers;
        let due = self.backlog.due(&wanted, |author| outlook(local, peers, author), Instant::now());
        if self.search.is_none() && !due.is_empty() {
            self.search = Some(Search::new(due, last_seq));
        }
        self.report(&differs, Some(&missing));
        let state = self.state;
        if self.search.is_some()
            && let Ok(_fetching) = state.fetching.try_lock()
        {
            self.fetch().await?;
            return Ok(false);
        }
        if self.search.is_none() {
            // What is not due yet is left to replication, for a limited time.
            self.note_refill();
        }
        Ok(self.search.is_none() && wanted.is_empty())
    }

    /// Takes what can still be had from the member, and reports when none of the target is among it.
    fn track_recovery(&mut self, source: Source, wanted: &Seen) {
        let earlier = self.target.take().filter(|(before, _)| *before == source);
        let left = earlier.map_or_else(|| wanted.clone(), |(_, target)| target.intersection(wanted));
        if left.is_empty() {
            self.local.note_caught_up(self.epochs.0, self.peer, source);
        }
        self.target = Some((source, left));
    }

    /// Extends a hold, unless this member has nothing more to give to it.
    fn note_refill(&self) {
        let mut authors = self.target.iter().flat_map(|(_, target)| target.ranges()).map(|(author, ..)| author);
        if authors.any(|author| outlook(self.local, self.peers, &author) != Outlook::Paused) {
            self.local.note_refill();
        }
    }

    /// Continues the search to its end.
    async fn fetch(&mut self) -> Result<(), Failure> {
        let mut total = 0;
        loop {
            // This waits for the fold, which limits the rate.
            let seen = self.seen().await?;
            let Some(search) = &self.search else { break };
            let wanted = search.wanted.difference(&seen);
            if wanted.is_empty() || self.local.progress().generation != self.epochs.0 {
                break;
            }
            let Some((from, to)) = search.range() else {
                let (unobtainable, _) = self.unobtainable.get_or_insert_with(|| (Seen::default(), Instant::now()));
                unobtainable.merge(&wanted);
                break;
            };
            let (Response::Page { next, lengths }, data) =
                self.request(Query::Fetch { from, to }, &wanted.encode()).await?
            else {
                return Err(Failure::invalid());
            };
            let page = wire::split_page(&lengths, data).filter(|_| next > from).ok_or_else(Failure::invalid)?;
            let stored = self.store(page, &wanted).await?;
            total += stored;
            self.note_refill();
            self.state.update(self.peer, |status| {
                status.fetched += stored;
                status.missing = status.missing.saturating_sub(stored);
            });
            if let Some(search) = &mut self.search {
                search.advance(next);
            }
        }
        self.search = None;
        debug!(collection = self.collection, peer = %self.peer, deltas = total, "fetched deltas from a member");
        Ok(())
    }

    /// Stores the deltas of a page that verify and are still wanted, and returns their number.
    async fn store(&self, page: Vec<Bytes>, wanted: &Seen) -> Result<u64, Failure> {
        if page.is_empty() {
            return Ok(0);
        }
        let verify = move || page.into_iter().filter_map(|bytes| SignedDelta::decode(bytes).ok()).collect::<Vec<_>>();
        let mut deltas = tokio::task::spawn_blocking(verify).await.map_err(Failure::local)?;
        // Replication may have brought some during the request.
        let mut seen = self.seen().await?;
        deltas.retain(|signed| {
            let delta = signed.delta();
            delta.collection == self.collection && wanted.contains(&delta.id) && seen.insert(delta.id)
        });
        let batch: Vec<_> = deltas.iter().map(|signed| (Slot::of(signed.delta()), signed.bytes().clone())).collect();
        let mut stored = 0;
        for outcome in self.local.store().append_fetched(&batch).await.map_err(Failure::local)? {
            match outcome {
                Ok(_) => stored += 1,
                // It is reported as unobtainable, and must not block the others.
                Err(Rejection::TooLarge(_)) => {}
                Err(rejection) => return Err(Failure::local(rejection)),
            }
        }
        Ok(stored)
    }

    async fn seen(&self) -> Result<Seen, Failure> {
        self.local.seen().await.map_err(|_| Failure::NotReady)
    }

    async fn request(&self, query: Query, data: &[u8]) -> Result<(Response, Bytes), Failure> {
        // This task outlives a removal by up to one poll of the members.
        if !self.local.is_member(&self.peer) {
            return Err(Failure::NotReady);
        }
        let is_fetch = matches!(query, Query::Fetch { .. });
        let request = wire::encode(&Request { collection: self.collection.clone(), query }, data);
        let response = self.peers.request(self.peer, request).await.map_err(Failure::Peer)?;
        match wire::decode(&response).ok_or_else(Failure::invalid)? {
            (Response::Refused, _) => Err(Failure::Refused),
            (Response::Unavailable, _) if is_fetch => Err(Failure::Other("it cannot read its delta stream".into())),
            (Response::Unavailable, _) => Err(Failure::NotReady),
            response => Ok(response),
        }
    }

    /// `missing` is unknown while one side is rebuilding.
    fn report(&mut self, differs: &[&'static str], missing: Option<&Seen>) {
        let name = self.name;
        let unobtainable = self.unobtainable.as_ref().zip(missing);
        let unobtainable = unobtainable.map_or(0, |((ids, _), missing)| ids.intersection(missing).len());
        let (state, problem) = match missing.map(Seen::len) {
            _ if !differs.is_empty() => {
                let parts = differs.join(" and ");
                let mut problem =
                    format!("member '{name}' differs in its {parts}; views may differ until the sites agree");
                if differs.contains(&"members") {
                    problem
                        .push_str(" (if the lists are equal, one site cannot resolve a name: see `rhio status` there)");
                }
                (MemberState::Mismatch, Some(problem))
            }
            _ if self.failure.is_some() => (MemberState::Failing, self.failure.clone()),
            _ if unobtainable > 0 => {
                let problem = format!(
                    "cannot fetch {unobtainable} of the deltas that member '{name}' lists: they are gone from its stream, \
                     invalid, or exceed this site's NATS max_payload"
                );
                (MemberState::Failing, Some(problem))
            }
            None => (MemberState::Connecting, None),
            Some(0) => (MemberState::Synced, None),
            Some(_) => (MemberState::Syncing, None),
        };
        self.set_status(state, differs, missing.map_or(0, Seen::len), problem);
    }

    fn report_failure(&mut self, failure: Failure, lasted: Duration) {
        let name = self.name;
        self.theirs = None;
        let (state, problem) = match failure {
            // Its subscription reports this.
            Failure::Peer(PeerError::NotConnected) => (MemberState::Unreachable, None),
            Failure::NotReady => (MemberState::Connecting, None),
            Failure::Peer(PeerError::Unsupported) => (
                MemberState::Unsupported,
                Some(format!("member '{name}' lacks a request that this release needs; upgrade it")),
            ),
            Failure::Refused if lasted < REFUSAL_DELAY => (MemberState::Connecting, None),
            Failure::Refused => {
                let problem =
                    format!("member '{name}' has no such collection, or its 'members' does not list this node");
                (MemberState::Refused, Some(problem))
            }
            Failure::Peer(PeerError::Failed(error)) | Failure::Other(error) if lasted < FAILURE_DELAY => {
                debug!(collection = self.collection, peer = %self.peer, error, "anti-entropy failed; retrying");
                // The last comparison is no evidence any more.
                self.state.update(self.peer, |status| {
                    if status.state == MemberState::Synced {
                        status.state = MemberState::Connecting;
                    }
                });
                return;
            }
            Failure::Peer(PeerError::Failed(error)) | Failure::Other(error) => {
                (MemberState::Failing, Some(format!("cannot synchronize with member '{name}': {error}")))
            }
        };
        self.failure = problem.clone().filter(|_| state == MemberState::Failing);
        self.set_status(state, &[], 0, problem);
    }

    fn set_status(&mut self, state: MemberState, differs: &[&'static str], missing: u64, problem: Option<String>) {
        if problem.is_some() {
            self.problem.get_or_insert((Instant::now(), false));
        } else if matches!(self.problem.take(), Some((_, true))) && state != MemberState::Unreachable {
            info!(
                code = "collection_member_recovered",
                collection = self.collection,
                peer_name = self.name,
                "the problem with a collection's member has ended"
            );
        }
        self.state.update(self.peer, |status| {
            (status.state, status.differs, status.missing) = (state, differs.to_vec(), missing);
            status.problem.clone_from(&problem);
            status.generation = self.epochs.0;
        });
    }

    fn log_problem(&mut self) {
        let Some((since, is_logged @ false)) = &mut self.problem else { return };
        if since.elapsed() >= LOG_DELAY {
            *is_logged = true;
            let status = self.state.members().into_iter().find(|status| status.key == Some(self.peer));
            warn!(
                code = "collection_member_problem",
                collection = self.collection,
                peer_name = self.name,
                problem = status.and_then(|status| status.problem),
                "a collection is not in sync with a member; compare both sites' configurations"
            );
        }
    }
}

fn outlook(local: &Collection, peers: &dyn Peers, author: &PublicKey) -> Outlook {
    if !local.is_member(author) {
        return Outlook::Never;
    }
    match peers.replication(&deltas_stream(&local.definition().name), author) {
        Replication::Paused => Outlook::Paused,
        Replication::CaughtUp => Outlook::Unlikely,
        Replication::Waiting if !peers.is_connected(author) => Outlook::Unlikely,
        Replication::Behind | Replication::Waiting => Outlook::Likely,
    }
}
