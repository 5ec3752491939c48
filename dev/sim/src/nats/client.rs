//! A process's handle of its connection to NATS.
//!
//! In a cluster, it applies the three rules of `docs/decisions/0049-a-stale-leader-undoes-nothing.md`. The daemon has those
//! in its NATS layer and not in rhio-core, so they are restated here.

use bytes::Bytes;
use rhio_core::jetstream::burst::LeaderWait;

use crate::base::{MS, NodeId, SECOND};
use crate::broken::Broken;
use crate::exec::Cx;
use crate::model::clients::{Client, ClientId, Lost, Request, RequestId, Response, Which};
use crate::model::publish::{Publish, Reply, ReplyTo};
use crate::model::raft::LEASE;
use crate::model::stream::{Info, Leadership, Message};
use crate::model::writes::Incident;

/// How long a request waits for a leader.
const ELECTION_TIMEOUT: u64 = 10 * SECOND;
/// The delay before `STREAM.INFO` is requested again.
const RETRY_INTERVAL: u64 = 200 * MS;

/// A request that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(RequestId);

/// A process's handle of its connection.
#[derive(Clone)]
pub struct Nats {
    cx: Cx,
    id: ClientId,
    /// The id of the server's run. A restart changes it.
    pub server: u64,
}

impl Nats {
    /// Connects, and retries until that succeeds.
    pub async fn connect(cx: &Cx) -> Self {
        loop {
            cx.sleep(cx.between(MS, 20 * MS)).await;
            if let Some((id, server)) = cx.with(|w| w.connect(cx.proc, cx.node)) {
                return Self { cx: cx.clone(), id, server };
            }
            cx.sleep(100 * MS).await;
        }
    }

    fn with<R>(&self, f: impl FnOnce(&mut Client) -> R) -> R {
        self.cx.with(|w| f(w.client(self.id)))
    }

    /// Fails once the connection is known to be gone.
    pub fn check(&self) -> Result<(), Lost> {
        if self.with(|client| client.lost) { Err(Lost) } else { Ok(()) }
    }

    /// Closes the connection.
    pub fn close(&self) {
        self.cx.with(|w| {
            w.break_client(self.id);
            w.lose(self.id);
        });
    }

    /// Claims the right to write an author's messages, until the connection ends. Fails while another connection has it.
    /// The daemon's claim is a subscription, which the server drops after it has read the connection to its end.
    pub fn claim(&self, author: NodeId) -> bool {
        let Cx { proc, node: site, .. } = self.cx;
        self.cx.with(|w| {
            let is_claimant = |client: &Client| !client.broken && client.site == site && client.claim == Some(author);
            if w.clients.all.values().any(is_claimant) {
                return false;
            }
            // Another process does not know what this one has seen acknowledged.
            if w.sites[site].claimant.replace(proc).is_some_and(|previous| previous != proc) {
                w.history.writes[site].record(w.now, Incident::Interrupted);
            }
            w.client(self.id).claim = Some(author);
            true
        })
    }

    /// Whether the users' stream has grown since the last call.
    pub fn news(&self) -> bool {
        self.with(|client| std::mem::take(&mut client.news))
    }

    /// Sends a request, without waiting for a sole leader.
    pub fn send(&self, request: Request) -> Ticket {
        Ticket(self.cx.with(|w| w.request(self.id, request)))
    }

    /// The response, if it has arrived.
    pub fn poll(&self, ticket: Ticket) -> Option<Result<Response, Lost>> {
        self.with(|client| client.answers.remove(&ticket.0).or(client.lost.then_some(Err(Lost))))
    }

    /// Sends a request without waiting for a sole leader, and returns the first response.
    pub async fn request(&self, request: Request) -> Result<Response, Lost> {
        let ticket = self.send(request);
        self.cx.until(|| self.poll(ticket)).await
    }

    /// Writes a message to the users' stream.
    pub fn publish(&self, publish: Publish) {
        self.send(Request::Publish(publish));
    }

    /// The next reply to a write, if one has arrived.
    pub fn next_reply(&self) -> Option<(ReplyTo, Reply)> {
        let now = self.cx.now();
        let arrived = self.with(|client| client.replies.pop_front_if(|(arrival, ..)| *arrival <= now));
        arrived.map(|(_, reply_to, reply)| (reply_to, reply))
    }

    /// Waits for a sole leader, sends a request, and returns the response.
    pub async fn call(&self, request: Request) -> Result<Response, Lost> {
        let which = request.stream();
        let response = match self.await_leader(which).await? {
            LeaderWait::TimedOut => Err(Lost),
            LeaderWait::Unchanged | LeaderWait::Elected => self.request(request).await,
        };
        response.inspect_err(|Lost| self.record_failure(which))
    }

    /// A subscriber's failed read of its destination has the effect of a lost connection.
    fn record_failure(&self, which: Which) {
        if which == Which::Data && self.with(|client| client.claim.is_some()) {
            self.cx.with(|w| w.history.writes[self.cx.node].record(w.now, Incident::Interrupted));
        }
    }

    /// Waits until exactly one leader responds. Sends nothing during that leader's lease.
    pub async fn await_leader(&self, which: Which) -> Result<LeaderWait, Lost> {
        let start = self.cx.now();
        let is_needed = self.cx.with(|w| w.config.cluster.is_some()) && !self.cx.breaks(Broken::SkipLeaderGate);
        let mut outcome = LeaderWait::Unchanged;
        if !is_needed || self.with(|client| client.lease_ends[which as usize]) > start {
            return Ok(outcome);
        }
        while self.cx.now() < start + ELECTION_TIMEOUT {
            let sent = self.cx.now();
            let Ok(Response::Leaders(leaders)) = self.request(Request::Leaders(which)).await else {
                self.check()?;
                continue;
            };
            if let [(term, leader)] = leaders[..]
                && let Some(lease) = LEASE.checked_sub(leader.silence)
            {
                self.with(|client| client.lease_ends[which as usize] = sent + lease);
                self.with(|client| client.lease_terms[which as usize] = term);
                return Ok(outcome);
            }
            outcome = LeaderWait::Elected;
            self.cx.sleep(RETRY_INTERVAL).await;
        }
        Ok(LeaderWait::TimedOut)
    }

    /// The term of the users' stream's leader, as [`Self::await_leader`] has last found it.
    pub fn known_term(&self) -> u64 {
        self.with(|client| client.lease_terms[Which::Data as usize])
    }

    /// The stream's info, from a leader within its lease.
    pub async fn info(&self, which: Which) -> Result<Info, Lost> {
        self.try_info(which).await.ok_or(Lost).inspect_err(|Lost| self.record_failure(which))
    }

    /// The same for a caller that carries on after a failure.
    pub async fn try_info(&self, which: Which) -> Option<Info> {
        self.current_info(which, false).await
    }

    /// The last sequence of the users' stream, from a leader to which a majority has responded since this call.
    pub async fn confirmed_last(&self) -> Result<u64, Lost> {
        let needs_quorum = self.cx.with(|w| w.config.cluster.is_some()) && !self.cx.breaks(Broken::SkipQuorum);
        let last = self.current_info(Which::Data, needs_quorum).await.map(|info| info.last);
        last.ok_or(Lost).inspect_err(|Lost| self.record_failure(Which::Data))
    }

    async fn current_info(&self, which: Which, needs_quorum: bool) -> Option<Info> {
        let start = self.cx.now();
        while self.cx.now() < start + ELECTION_TIMEOUT {
            let max_silence = if needs_quorum { LEASE.min(self.cx.now() - start) } else { LEASE };
            let Ok(Response::Info(info)) = self.request(Request::Info(which)).await else { break };
            let is_current = |leader: Leadership| leader.silence <= max_silence;
            if info.leader.is_some_and(is_current) || self.cx.breaks(Broken::IgnoreLease) {
                return Some(info);
            }
            self.cx.sleep(RETRY_INTERVAL).await;
        }
        None
    }

    /// Reads messages.
    pub async fn messages(&self, request: Request) -> Result<Vec<Message>, Lost> {
        match self.call(request).await? {
            Response::Messages(messages, _) => Ok(messages),
            _ => Err(Lost),
        }
    }

    /// The state stream's messages on a subject, or all of them.
    pub async fn state(&self, subject: Option<String>) -> Result<Vec<Message>, Lost> {
        self.messages(Request::Read { which: Which::State, from: 0, max: usize::MAX, subject }).await
    }

    /// Purges a subject of the state stream below a sequence.
    pub async fn purge(&self, subject: &str, below: u64) -> Result<(), Lost> {
        self.call(Request::Purge(subject.to_owned(), below)).await.map(|_| ())
    }

    /// Appends to the state stream, if the subject's last sequence is `expected`. `None` for a conflict.
    pub async fn put(&self, subject: &str, payload: Bytes, expected: Option<u64>) -> Result<Option<u64>, Lost> {
        match self.call(Request::Append { subject: subject.to_owned(), payload, expected }).await? {
            Response::Stored(seq) => Ok(Some(seq)),
            Response::Refused => Ok(None),
            _ => Err(Lost),
        }
    }
}
