//! The leader election among a node's instances: a task that alternates between standing by and leading. `replica` here
//! means an instance.
//!
//! The lease is a record in rhio's state stream. A standby polls it, and acquires it by compare-and-set once it is
//! released or has expired. The leader renews it until a renewal is late or another record supersedes it. While the
//! stream is full, records are broadcast instead (*unrecorded*). A standby fences a leader that is late, by making NATS
//! close its connections, and waits for an *unleased* process: one that has the node's key but takes no part in
//! elections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rhio_core::lease::{RENEW_INTERVAL, Record, Standby, StandbyDecision, VALIDITY};
use rhio_core::throttle::Throttle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::broadcast::{Channel, Notice};
use super::guard::Lease;
use super::hedge::hedged;
use super::store::{LeaseStore, LeaseWrite};
use super::{fence, unleased};
use crate::client::Client;
use crate::state::{StateError, StateStore};

/// How often a standby reads the lease, and a leader retries a renewal.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How soon a request without a response is repeated.
const HEDGE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a release may take. If it fails, the lease expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a candidate that cannot store its record listens for a rival's.
const TIE_WINDOW: Duration = Duration::from_millis(300);
/// Old records are purged once per this many renewals.
const PURGE_EVERY: u64 = 16;
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_DEPARTURES: usize = 16;

#[derive(Clone, Debug)]
pub enum ElectionRole {
    Standby {
        /// The instance that holds an unexpired lease.
        leader: Option<Record>,
        /// The latest known term.
        term: u64,
    },
    /// It leads for as long as the lease is held.
    Leader(Lease),
}

/// A running election. Dropping it lets the lease expire.
pub struct Election {
    /// Changes with the role, the leader and its addresses.
    pub role: watch::Receiver<ElectionRole>,
    /// Standbys forward peers' packets to the leader. This yields the source addresses of each that is shutting down.
    pub departures: mpsc::Receiver<Vec<SocketAddr>>,
    /// Takes the addresses under which standbys reach this process while it leads.
    pub addresses: watch::Sender<Vec<SocketAddr>>,
    pub config_digest: watch::Sender<String>,
    leave: oneshot::Sender<Leave>,
    task: AbortOnDropHandle<()>,
}

struct Leave {
    drained: bool,
    forwarded_from: Vec<SocketAddr>,
}

impl Election {
    /// Joins the election as a standby. `me` identifies the process.
    pub fn start(client: &Client, state: Arc<StateStore>, private_key: &[u8; 32], me: Record) -> Self {
        let (role_sender, role_receiver) = watch::channel(ElectionRole::Standby { leader: None, term: 0 });
        let (departure_sender, departures) = mpsc::channel(MAX_DEPARTURES);
        let (addresses, address_receiver) = watch::channel(Vec::new());
        let (config_digest, digest_receiver) = watch::channel(String::new());
        let (leave, leaving) = oneshot::channel();
        let store = LeaseStore(state);
        let mut candidate = Candidate {
            channel: Channel::open(client, store.0.node, private_key),
            client: client.clone(),
            store,
            standby: Standby::new(me.clone()),
            record: me,
            seq: 0,
            lease: None,
            last_term: 0,
            is_recorded: true,
            started: Instant::now(),
            role: role_sender,
            departures: departure_sender,
            addresses: address_receiver,
            config_digest: digest_receiver,
            eviction: None,
            purge: None,
            stream_check: None,
        };
        let task = tokio::spawn(async move {
            tokio::select! {
                Ok(leave) = leaving => candidate.leave(leave).await,
                never = candidate.run() => match never {},
            }
        });
        Self { role: role_receiver, departures, addresses, config_digest, leave, task: AbortOnDropHandle::new(task) }
    }

    /// Releases the lease, if this process holds it; `drained` means that it has no request in flight. A standby names
    /// the addresses from which it forwards, so that the leader can have those peers reconnect.
    pub async fn leave(self, drained: bool, forwarded_from: Vec<SocketAddr>) {
        if self.leave.send(Leave { drained, forwarded_from }).is_ok() {
            let _ = timeout(RELEASE_TIMEOUT, self.task).await;
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("NATS request timed out")]
    Timeout,
    #[error(transparent)]
    State(#[from] StateError),
    #[error("no renewal was confirmed in time: NATS is slow or unreachable, or this process was paused")]
    Expired,
    #[error("another instance, {0:?}, holds the lease")]
    Superseded(String),
}

/// Reads or writes the lease. The attempts of a write expect the same sequence number, so at most one is stored.
async fn request<T, F>(attempt: impl Fn() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, StateError>>,
{
    Ok(timeout(REQUEST_TIMEOUT, hedged(HEDGE_INTERVAL, attempt)).await.map_err(|_| Failure::Timeout)??)
}

struct Candidate {
    client: Client,
    store: LeaseStore,
    channel: Channel,
    standby: Standby,
    /// This process's record, and the sequence number that its next write expects.
    record: Record,
    seq: u64,
    lease: Option<Lease>,
    last_term: u64,
    /// Whether the last renewal was stored, and not only broadcast.
    is_recorded: bool,
    started: Instant,
    role: watch::Sender<ElectionRole>,
    departures: mpsc::Sender<Vec<SocketAddr>>,
    addresses: watch::Receiver<Vec<SocketAddr>>,
    config_digest: watch::Receiver<String>,
    /// The instance whose connections are being fenced. The eviction continues after the takeover.
    eviction: Option<(String, AbortOnDropHandle<()>)>,
    purge: Option<AbortOnDropHandle<()>>,
    stream_check: Option<AbortOnDropHandle<()>>,
}

impl Candidate {
    async fn run(&mut self) -> ! {
        loop {
            let (lease, acquired) = self.stand_by().await;
            let term = lease.term();
            let after_failure = lease.follows_failure();
            self.lease = Some(lease.clone());
            self.last_term = term;
            info!(code = "leader_elected", term, after_failure, "acquired the lease; this instance is the leader");
            self.role.send_replace(ElectionRole::Leader(lease.clone()));

            let reason = self.lead(&lease, acquired).await;
            lease.set_deadline(Instant::now());
            self.lease = None;
            warn!(code = "leadership_lost", term, %reason, "lost the lease; stopping replication on this instance");
            self.standby = Standby::after_term(self.record.clone());
            self.role.send_replace(ElectionRole::Standby { leader: None, term });
        }
    }

    /// Watches the lease until this process has acquired it. Returns it with the time at which the write was sent.
    async fn stand_by(&mut self) -> (Lease, Instant) {
        // Only a process that has never led probes for an unleased one. A frozen leader would stall the probe, so the
        // probe runs concurrently with the reads of the lease.
        let mut probe = (self.last_term == 0).then(|| self.probe(Duration::ZERO));
        let mut reported = None;
        let mut failure_log = Throttle::new(LOG_INTERVAL);
        loop {
            match self.try_acquire(&mut reported).await {
                Ok(Some(acquired)) => return acquired,
                Ok(None) => {}
                Err(error) => {
                    if failure_log.allow(Instant::now()) {
                        warn!(code = "lease_unavailable", %error, "failed to read or write the lease; retrying");
                    }
                    self.publish_role();
                    self.standby.unavailable();
                    self.ensure_stream(&error);
                }
            }
            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                notice = self.channel.next() => self.on_notice(notice),
                Some(outcome) = OptionFuture::from(probe.as_mut()) => {
                    let now = self.started.elapsed();
                    if let Ok(Some(responded)) = outcome {
                        self.standby.probed(now, responded);
                    }
                    probe = self.standby.needs_probe(now).then(|| self.probe(POLL_INTERVAL));
                }
            }
        }
    }

    fn probe(&self, delay: Duration) -> AbortOnDropHandle<Option<bool>> {
        let client = self.client.clone();
        let node = self.store.0.node;
        AbortOnDropHandle::new(tokio::spawn(async move {
            sleep(delay).await;
            unleased::responds(&client, node).await
        }))
    }

    /// `reported` is the id of the leader that was logged last. An empty id stands for an unleased process.
    async fn try_acquire(&mut self, reported: &mut Option<String>) -> Result<Option<(Lease, Instant)>, Failure> {
        let (seq, stored) = request(|| self.store.read()).await?;
        let now = self.started.elapsed();
        self.standby.stored(now, seq, stored);
        self.fence_suspect(now);
        self.publish_role();
        match self.standby.decide(now) {
            StandbyDecision::Acquire { seq, term, follows_failure } => {
                return self.acquire(seq, term, follows_failure).await;
            }
            StandbyDecision::WaitForUnleased if reported.replace(String::new()).is_none_or(|id| !id.is_empty()) => {
                info!(
                    code = "standby",
                    "a process without a lease is running with this key; standing by until it has stopped"
                )
            }
            StandbyDecision::WaitForUnleased => {}
            StandbyDecision::Wait => {
                if let Some(leader) = self.standby.leader(now)
                    && reported.replace(leader.replica_id.clone()).is_none_or(|id| id != leader.replica_id)
                {
                    info!(
                        code = "standby",
                        leader = leader.replica,
                        term = leader.term,
                        "another instance leads; standing by"
                    );
                }
            }
        }
        Ok(None)
    }

    fn on_notice(&mut self, notice: Notice) {
        if let Notice::Unrecorded(record) = notice
            && record.replica_id != self.record.replica_id
        {
            self.standby.broadcast(self.started.elapsed(), record);
        }
    }

    fn publish_role(&self) {
        let current = self.standby.leader(self.started.elapsed());
        let term = self.standby.term();
        self.role.send_if_modified(|role| {
            let is_same = matches!(role, ElectionRole::Standby { leader, term: known } if leader.as_ref() == current && *known == term);
            *role = ElectionRole::Standby { leader: current.cloned(), term };
            !is_same
        });
    }

    fn fence_suspect(&mut self, now: Duration) {
        let Some(suspect) = self.standby.suspect(now) else { return self.eviction = None };
        if self.eviction.as_ref().is_none_or(|(id, _)| *id != suspect.replica_id) {
            debug!(leader = suspect.replica, "the lease was not renewed in time; fencing its holder");
            let client = self.client.clone();
            let id = suspect.replica_id.clone();
            let task = tokio::spawn(async move { fence::evict(&client, &id).await });
            self.eviction = Some((suspect.replica_id.clone(), AbortOnDropHandle::new(task)));
        }
    }

    async fn acquire(
        &mut self,
        seq: u64,
        term: u64,
        follows_failure: bool,
    ) -> Result<Option<(Lease, Instant)>, Failure> {
        // The state stream may have lost this process's last term.
        let term = term.max(self.last_term + 1);
        self.record.term = term;
        self.seq = seq;
        self.record.addresses.clear();
        let sent = Instant::now();
        match request(|| self.store.write(&self.record, seq)).await? {
            LeaseWrite::Stored(seq) => {
                self.on_stored(seq);
                self.channel.send(&Notice::Changed).await;
            }
            // Leading without a record is allowed once another leader that only broadcasts would have been heard.
            LeaseWrite::Full if self.standby.may_lead_unrecorded(self.started.elapsed()) && self.wins_tie().await => {
                self.on_stream_full();
            }
            LeaseWrite::Full | LeaseWrite::Conflict => return Ok(None),
        }
        Ok(Some((Lease::new(term, follows_failure, sent + VALIDITY), sent)))
    }

    /// Broadcasts the record, and returns whether no rival's outranks it by a higher term, or else a higher instance id.
    async fn wins_tie(&mut self) -> bool {
        if !self.channel.send(&Notice::Unrecorded(self.record.clone())).await {
            return false;
        }
        let deadline = Instant::now() + TIE_WINDOW;
        while let Ok(notice) = timeout_at(deadline, self.channel.next()).await {
            if matches!(&notice, Notice::Unrecorded(rival) if rival.outranks(&self.record)) {
                self.on_notice(notice);
                return false;
            }
        }
        true
    }

    /// Renews the lease until it is lost, and returns why.
    async fn lead(&mut self, lease: &Lease, mut renewed: Instant) -> Failure {
        let mut due = renewed + RENEW_INTERVAL;
        let mut failure = Failure::Expired;
        let mut renewals = 0;
        loop {
            let deadline = renewed + VALIDITY;
            let notice = tokio::select! {
                () = sleep_until(due.min(deadline)) => None,
                Ok(()) = self.addresses.changed() => None,
                notice = self.channel.next() => Some(notice),
            };
            match notice {
                _ if !lease.is_held() => return failure,
                Some(Notice::Unrecorded(rival)) if rival.outranks(&self.record) => {
                    return Failure::Superseded(rival.replica);
                }
                // When the queue is full, those peers find out by their idle timeout.
                Some(Notice::Leaving(addresses)) => drop(self.departures.try_send(addresses)),
                Some(_) => {}
                None => {
                    let sent = Instant::now();
                    match timeout_at(deadline, self.renew()).await.unwrap_or(Err(Failure::Expired)) {
                        Ok(()) => {
                            lease.set_deadline(sent + VALIDITY);
                            renewed = sent;
                            due = sent + RENEW_INTERVAL;
                            failure = Failure::Expired;
                            if renewals % PURGE_EVERY == 0 && self.is_recorded {
                                self.purge_old_records();
                            }
                            renewals += 1;
                        }
                        Err(superseded @ Failure::Superseded(_)) => return superseded,
                        Err(error) => {
                            debug!(%error, "failed to renew the lease; retrying");
                            self.ensure_stream(&error);
                            due = Instant::now() + POLL_INTERVAL;
                            failure = error;
                        }
                    }
                }
            }
        }
    }

    async fn renew(&mut self) -> Result<(), Failure> {
        let addresses = self.addresses.borrow_and_update().clone();
        let has_moved = std::mem::replace(&mut self.record.addresses, addresses) != self.record.addresses;
        self.record.config_digest.clone_from(&self.config_digest.borrow());
        self.write().await?;
        if has_moved {
            self.channel.send(&Notice::Changed).await;
        }
        Ok(())
    }

    /// Stores the record, or broadcasts it if the stream is full. A conflict may be with this process's own timed-out write.
    async fn write(&mut self) -> Result<(), Failure> {
        loop {
            let outcome = request(|| self.store.write(&self.record, self.seq)).await?;
            if let LeaseWrite::Stored(seq) = outcome {
                self.on_stored(seq);
                return Ok(());
            }
            let (seq, stored) = request(|| self.store.read()).await?;
            if seq != self.seq && self.record.is_superseded_by(stored.as_ref()) {
                return Err(Failure::Superseded(stored.unwrap_or_default().replica));
            }
            let is_unchanged = std::mem::replace(&mut self.seq, seq) == seq;
            if outcome == LeaseWrite::Full {
                self.on_stream_full();
                let is_sent = self.channel.send(&Notice::Unrecorded(self.record.clone())).await;
                return if is_sent { Ok(()) } else { Err(Failure::Timeout) };
            }
            // A replicated stream has not committed the other write yet.
            if is_unchanged {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn on_stored(&mut self, seq: u64) {
        self.seq = seq;
        self.is_recorded = true;
    }

    fn on_stream_full(&mut self) {
        if std::mem::take(&mut self.is_recorded) {
            warn!(
                code = "lease_unrecorded",
                "the state stream is full, so the lease is renewed by broadcast; raise the stream's or the account's limit"
            );
            self.purge_old_records();
        }
    }

    /// Purges in a task, because that is slow in a large stream.
    fn purge_old_records(&mut self) {
        // NATS takes 0 for "everything".
        if self.seq > 1 {
            let store = self.store.clone();
            let keep_from = self.seq;
            self.purge = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                if let Err(error) = store.prune(keep_from).await {
                    debug!(%error, "failed to purge old lease records");
                }
            })));
        }
    }

    /// Recreates a deleted state stream: a standby has no router that would. It runs in a task, because a stream
    /// that is electing a leader does not respond.
    fn ensure_stream(&mut self, after: &Failure) {
        if matches!(after, Failure::State(_)) && self.stream_check.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            let store = self.store.clone();
            self.stream_check = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                if let Ok(Err(error)) = timeout(REQUEST_TIMEOUT, store.0.ensure()).await {
                    debug!(%error, "failed to check the state stream");
                }
            })));
        }
    }

    async fn leave(&mut self, Leave { drained, forwarded_from }: Leave) {
        let Some(lease) = self.lease.take().filter(Lease::is_held) else {
            if !forwarded_from.is_empty() {
                self.channel.send(&Notice::Leaving(forwarded_from)).await;
            }
            return;
        };
        lease.set_deadline(Instant::now());
        self.record.released = true;
        self.record.drained = drained;
        match self.write().await {
            Ok(()) => {
                info!(code = "leadership_released", term = self.record.term, "released the lease");
                self.channel.send(&Notice::Changed).await;
            }
            Err(error) => warn!(code = "lease_release_failed", %error, "failed to release the lease; it will expire"),
        }
    }
}
