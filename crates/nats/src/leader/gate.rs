//! Holds requests back while two servers respond as a stream's leader.
//!
//! A client that reaches both sides of a partition gets a response from each, and the deposed leader's often comes
//! first. Only `STREAM.INFO` identifies its sender: a stored message, "not found" and a rejected write do not. So
//! before those, the gate collects the responses to `STREAM.INFO`, and opens for the lease of a sole leader. A `mark`
//! is a reply id.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::jetstream::burst::LeaderWait;
use tokio::time::{Instant, timeout_at};

use super::quorum::Leadership;
use crate::connection::protocol::encode::Publish;
use crate::connection::protocol::parse::Message;
use crate::connection::protocol::reply::is_no_responders;
use crate::connection::raw::Incoming;
use crate::connection::raw::exchange::{AskError, Exchange};
use crate::connection::reconnecting::{Outbound, Requester};
use crate::fault::NoLeader;
use crate::jetstream::stream_info::StreamSummary;
use crate::jetstream::types::ErrorCode;
use crate::jetstream::wire::ResponseError;

/// An election takes up to 9 s.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Requests get no response while followers wait for a leader that is gone.
const RESEND_INTERVAL: Duration = Duration::from_millis(500);
/// How long a second leader's response is awaited. One that is slower loses the race to respond anyway.
const RIVAL_WINDOW: Duration = Duration::from_millis(200);
/// Added to the reply ids of the gate's requests, so that they differ from those of writes on the same connection.
const MARK_OFFSET: u64 = 1 << 46;

/// Fails unless the wait has ended with a sole leader.
pub(crate) fn require_leader(wait: LeaderWait) -> Result<(), NoLeader> {
    if wait == LeaderWait::TimedOut { Err(NoLeader) } else { Ok(()) }
}

/// The connection whose requests are held back. Leases are per connected server, since each may reach other leaders.
pub(crate) trait Connection {
    /// The id of the server that it leads to.
    fn server(&self) -> String;

    /// Sends an empty request.
    async fn request(&mut self, subject: &str) -> Result<(), AskError>;

    /// The next response to any of its requests; `None` for "no responders". Cancel-safe.
    async fn response(&mut self) -> Result<Option<Bytes>, AskError>;
}

/// The time in which a sole leader is trusted without another request.
#[derive(Debug)]
struct Lease {
    /// The leader's server name.
    leader: Option<String>,
    until: Instant,
}

/// The leases, by server id and `STREAM.INFO` subject.
#[derive(Debug, Default)]
pub(crate) struct Gate(Mutex<HashMap<(String, String), Lease>>);

impl Gate {
    /// The name of the leader that [`Self::pass`] has last accepted through this server.
    pub fn leader(&self, server: String, subject: String) -> Option<String> {
        self.0.lock().get(&(server, subject))?.leader.clone()
    }

    /// Waits until exactly one leader responds to `subject`, a stream's `STREAM.INFO`. Sends nothing during its lease.
    /// Returns `Elected` if there were none or two meanwhile, `TimedOut` if that still holds, and otherwise
    /// `Unchanged`. Fails if the connection does, or no server responds at all.
    pub async fn pass(&self, connection: &mut impl Connection, subject: String) -> Result<LeaderWait, AskError> {
        let key = (connection.server(), subject);
        let start = Instant::now();
        if self.0.lock().get(&key).is_some_and(|lease| lease.until > start) {
            return Ok(LeaderWait::Unchanged);
        }
        let mut outcome = LeaderWait::Unchanged;
        while start.elapsed() < ELECTION_TIMEOUT {
            let sent = Instant::now();
            let responses = collect(connection, &key.1).await?;
            if let Some(lease) = responses.sole_lease() {
                let mut leases = self.0.lock();
                leases.retain(|_, lease| lease.until > start);
                leases
                    .insert(key, Lease { leader: responses.leaders.into_keys().flatten().next(), until: sent + lease });
                return Ok(outcome);
            }
            if !responses.leaders.is_empty() || responses.is_leaderless {
                outcome = LeaderWait::Elected;
            } else if responses.has_error {
                return Ok(outcome);
            }
        }
        if outcome == LeaderWait::Elected {
            Ok(LeaderWait::TimedOut)
        } else {
            Err(AskError::TimedOut(ELECTION_TIMEOUT))
        }
    }
}

/// Sends one request, and collects responses until another leader's is unlikely to follow.
async fn collect(connection: &mut impl Connection, subject: &str) -> Result<Responses, AskError> {
    let sending = timeout_at(Instant::now() + ELECTION_TIMEOUT, connection.request(subject));
    sending.await.map_err(|_| AskError::TimedOut(ELECTION_TIMEOUT))??;
    let mut responses = Responses::default();
    let mut deadline = Instant::now() + RESEND_INTERVAL;
    let mut is_first = true;
    while let Ok(response) = timeout_at(deadline, connection.response()).await {
        responses.add(response?.as_deref());
        if responses.is_conclusive() {
            break;
        }
        if std::mem::take(&mut is_first) {
            deadline = Instant::now() + RIVAL_WINDOW;
        }
    }
    Ok(responses)
}

/// The responses to one request.
#[derive(Default)]
struct Responses {
    /// By server name.
    leaders: HashMap<Option<String>, Leadership>,
    /// A server knows no leader.
    is_leaderless: bool,
    /// Any other failure, such as a missing stream.
    has_error: bool,
}

impl Responses {
    fn add(&mut self, payload: Option<&[u8]>) {
        match payload.map(StreamSummary::parse) {
            Some(Ok(StreamSummary { config, cluster, .. })) => {
                match Leadership::of(config.num_replicas, cluster.as_ref()) {
                    Some(leader) => _ = self.leaders.insert(cluster.and_then(|cluster| cluster.leader), leader),
                    None => self.is_leaderless = true,
                }
            }
            Some(Err(ResponseError::Server { err_code, .. }))
                if u64::from(err_code) == ErrorCode::CLUSTER_NOT_AVAILABLE.0 =>
            {
                self.is_leaderless = true;
            }
            _ => self.has_error = true,
        }
    }

    fn sole_lease(&self) -> Option<Duration> {
        self.leaders.values().next().filter(|_| self.leaders.len() == 1)?.lease()
    }

    /// Whether a leader has shown that it has no rival.
    fn is_conclusive(&self) -> bool {
        self.sole_lease().is_some() && self.leaders.values().all(|leader| !leader.may_have_rival)
    }
}

/// A raw connection. `on_other_reply` takes the replies to other messages, with their reply ids.
pub(crate) struct Raw<'a, F> {
    exchange: &'a mut Exchange,
    mark: u64,
    on_other_reply: F,
}

impl<'a, F: FnMut(u64, &Message)> Raw<'a, F> {
    pub fn new(exchange: &'a mut Exchange, on_other_reply: F) -> Self {
        let mark = MARK_OFFSET + exchange.next_reply_id();
        Self { exchange, mark, on_other_reply }
    }
}

impl<F: FnMut(u64, &Message)> Connection for Raw<'_, F> {
    fn server(&self) -> String {
        self.exchange.writer.info().server_id.clone()
    }

    async fn request(&mut self, subject: &str) -> Result<(), AskError> {
        let reply = self.exchange.reply_subject(self.mark);
        let payload = Bytes::new();
        let request =
            Publish { subject: subject.as_bytes(), reply: Some(reply.as_bytes()), headers: &[], payload: &payload };
        Ok(self.exchange.writer.publish(&request).await?)
    }

    async fn response(&mut self) -> Result<Option<Bytes>, AskError> {
        loop {
            match self.exchange.reader.next().await? {
                Incoming::Message(message) => match Exchange::reply_id(&message) {
                    Some(mark) if mark == self.mark => {
                        return Ok((!is_no_responders(&message)).then(|| message.shared_payload()));
                    }
                    Some(mark) => (self.on_other_reply)(mark, &message),
                    None => {}
                },
                Incoming::Denied(denied) => return Err(AskError::Denied(denied)),
                Incoming::Info(_) | Incoming::Interest(_) => {}
            }
        }
    }
}

impl Connection for Requester<'_> {
    fn server(&self) -> String {
        self.server_id()
    }

    async fn request(&mut self, subject: &str) -> Result<(), AskError> {
        Ok(self.send(Outbound::new(subject.to_owned(), Bytes::new())).await?)
    }

    async fn response(&mut self) -> Result<Option<Bytes>, AskError> {
        let message = self.receive().await?;
        Ok((!is_no_responders(&message)).then(|| message.shared_payload()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The response of a leader whose two followers last responded so many milliseconds ago.
    fn leader(name: &str, silences: [u64; 2]) -> Vec<u8> {
        let replicas = silences.map(|millis| json!({"name": "other", "current": true, "active": millis * 1_000_000}));
        json!({"config": {"num_replicas": 3}, "cluster": {"leader": name, "replicas": replicas}}).to_string().into()
    }

    #[test]
    fn a_leader_in_contact_with_every_replica_needs_no_second_response() {
        let mut responses = Responses::default();
        responses.add(Some(&leader("a", [100, 900])));
        assert!(responses.is_conclusive());
    }

    #[test]
    fn a_deposed_leader_keeps_the_gate_shut_also_when_it_responds_second() {
        let mut responses = Responses::default();
        responses.add(Some(&leader("b", [100, 6_000])));
        assert!(responses.sole_lease().is_some() && !responses.is_conclusive());
        responses.add(Some(&leader("a", [6_000, 6_000])));
        assert_eq!(responses.sole_lease(), None);
    }
}
