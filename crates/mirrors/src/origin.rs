//! Plays the origin of all of a node's mirrors, on one leaf node connection.
//!
//! A server that gets no response to its request for a consumer waits for up to minutes before it asks again. So this
//! responds at once and sends heartbeats, also while a mirror is paused or its author is away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::mirrors::feed::Feed;
use rhio_core::mirrors::names::{self, Subjects};
use rhio_nats::connection::protocol::encode::Publish;
use rhio_nats::mirror::leaf::{Connector, Event, Events, Leaf, LeafError};
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::status::{Diagnostic, ErrorCode};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info};

use crate::open_ports::OpenPorts;

/// The server replaces a consumer that is silent for 10 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const HEARTBEAT: &[u8] = b"NATS/1.0 100 Idle Heartbeat\r\n\r\n";
/// Claims deliveries that the server has missed, so that it requests another consumer.
const RESET: &[u8] = b"NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: 9223372036854775807\r\n\r\n";
/// A restarted server requests its consumers within 200 ms, so the first reconnects are quick.
const QUICK_RECONNECT: Duration = Duration::from_millis(40);
const QUICK_PERIOD: Duration = Duration::from_secs(10);
const SLOW_RECONNECT: Duration = Duration::from_secs(2);
/// How long a connection may fail before the mirrors report it.
const GRACE: Duration = Duration::from_secs(2);
const WAKE_INTERVAL: Duration = Duration::from_secs(2);
/// The most inboxes that are remembered. A client can subscribe to any number of lookalikes.
const MAX_INBOXES: usize = 16_384;

/// One mirror's view of the connection.
#[derive(Debug, Default)]
pub(crate) struct Line {
    pub feed: Feed,
    /// Set once the connection is subscribed to the mirror's requests.
    pub leaf: Option<Leaf>,
    /// Why there is no connection.
    pub failure: Option<Diagnostic>,
}

#[derive(Debug)]
struct Slot {
    stream: String,
    /// The subject of its requests.
    requests: String,
    inbox_prefix: String,
    /// The JetStream domain of the mirror, if it is known to have one.
    domain: Mutex<Option<String>>,
    line: watch::Sender<Line>,
}

pub struct Origin {
    connector: Option<Connector>,
    /// By their inbox prefix.
    slots: Mutex<BTreeMap<String, Arc<Slot>>>,
    slots_changed: Notify,
    wake_requested: Notify,
    pub open_ports: OpenPorts,
}

/// A mirror whose requests are answered until this is dropped.
pub(crate) struct Attachment {
    origin: Arc<Origin>,
    slot: Arc<Slot>,
    pub subjects: Subjects,
}

impl Attachment {
    pub fn stream(&self) -> &str {
        &self.slot.stream
    }

    pub fn line(&self) -> &watch::Sender<Line> {
        &self.slot.line
    }

    pub fn set_domain(&self, domain: Option<String>) {
        *self.slot.domain.lock() = domain;
    }

    /// Makes the server request another consumer.
    pub async fn reset(&self) -> Result<(), LeafError> {
        let mut target = None;
        self.slot.line.send_modify(|line| {
            target = line.leaf.clone().zip(line.feed.inbox().map(str::to_owned));
            line.feed.close();
        });
        match target {
            Some((leaf, inbox)) => send_status(&leaf, &inbox, RESET).await,
            None => Ok(()),
        }
    }

    /// Ends the backoff of a server that has given up on this origin for now.
    pub fn wake_server(&self) {
        self.origin.wake_requested.notify_one();
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.origin.slots.lock().retain(|_, slot| !Arc::ptr_eq(slot, &self.slot));
        self.origin.slots_changed.notify_one();
    }
}

impl Origin {
    pub(crate) fn new(connector: Option<Connector>) -> Self {
        Self {
            connector,
            slots: Mutex::default(),
            slots_changed: Notify::new(),
            wake_requested: Notify::new(),
            open_ports: OpenPorts::default(),
        }
    }

    /// `subjects` are those in the mirror's configuration, and `domain` is its JetStream domain.
    pub(crate) fn attach(self: &Arc<Self>, subjects: Subjects, stream: &str, domain: Option<String>) -> Attachment {
        let unset = || Diagnostic::new(ErrorCode::LeafUnreachable, "nats.leaf_endpoint is not set");
        let line = watch::Sender::new(Line { failure: self.connector.is_none().then(unset), ..Line::default() });
        let slot = Arc::new(Slot {
            stream: stream.to_owned(),
            requests: subjects.consumer_requests(stream),
            inbox_prefix: subjects.inbox_prefix(stream),
            domain: Mutex::new(domain),
            line,
        });
        self.slots.lock().insert(slot.inbox_prefix.clone(), Arc::clone(&slot));
        self.slots_changed.notify_one();
        Attachment { origin: Arc::clone(self), slot, subjects }
    }

    /// Connects once a mirror is attached, and reconnects without end.
    pub fn run(self: Arc<Self>) -> BoxedTask {
        Box::pin(async move {
            let Some(connector) = &self.connector else { return };
            tokio::join!(
                self.stay_connected(connector),
                self.wake_servers(connector),
                self.open_ports.watch(connector)
            );
        })
    }

    fn slots(&self) -> Vec<Arc<Slot>> {
        self.slots.lock().values().cloned().collect()
    }

    fn slot(&self, inbox_prefix: &str) -> Option<Arc<Slot>> {
        self.slots.lock().get(inbox_prefix).cloned()
    }

    async fn stay_connected(&self, connector: &Connector) {
        let mut failing_since = None;
        loop {
            while self.slots.lock().is_empty() {
                self.slots_changed.notified().await;
            }
            let Err(error) = self.serve(connector, &mut failing_since).await;
            debug!(%error, "the leaf node connection failed");
            let is_refused_again = failing_since.is_some() && error.is_from_server();
            let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
            let is_outage = !is_refused_again
                && matches!(ErrorCode::from(&error), ErrorCode::LeafUnreachable | ErrorCode::NatsLost);
            let failure = (!is_outage || failing_for >= GRACE).then(|| Diagnostic::from(&error));
            for slot in self.slots() {
                slot.line.send_modify(|line| {
                    line.feed.close();
                    line.leaf = None;
                    line.failure.clone_from(&failure);
                });
            }
            sleep(if is_outage && failing_for < QUICK_PERIOD { QUICK_RECONNECT } else { SLOW_RECONNECT }).await;
        }
    }

    async fn serve(&self, connector: &Connector, failing_since: &mut Option<Instant>) -> Result<!, LeafError> {
        let (leaf, mut events) = connector.connect().await?;
        let mut connection = Connection { origin: self, leaf, subjects: BTreeSet::new(), inboxes: BTreeMap::new() };
        // Before the check, which takes longer than a restarted server waits.
        if let Err(error) = connection.subscribe().await {
            return Err(events.cause(error));
        }
        let checked = connection.leaf.clone();
        tokio::select! {
            Err(error) = connection.handle_all(&mut events) => return Err(error),
            outcome = connector.check(&checked) => if let Err(error) = outcome {
                return Err(events.cause(error));
            },
        }
        *failing_since = None;
        info!(code = "leaf_connected", "connected to NATS as a leaf node, to feed mirrors");
        let mut next_heartbeat = Instant::now();
        self.slots_changed.notify_one();
        loop {
            tokio::select! {
                event = events.next() => connection.handle(event?).await?,
                () = self.slots_changed.notified() => {
                    connection.subscribe().await?;
                    connection.announce().await?;
                }
                () = sleep_until(next_heartbeat) => {
                    connection.send_heartbeats().await?;
                    next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
                }
            }
        }
    }

    /// A server retries its mirrors whenever a leaf node connects to it. Each connection reaches a random server.
    async fn wake_servers(&self, connector: &Connector) {
        loop {
            self.wake_requested.notified().await;
            if let Err(error) = connector.connect().await {
                debug!(%error, "failed to wake a server");
            }
            sleep(WAKE_INTERVAL).await;
        }
    }
}

struct Connection<'a> {
    origin: &'a Origin,
    leaf: Leaf,
    /// Those that it is subscribed to.
    subjects: BTreeSet<String>,
    /// The inboxes to which the servers subscribe, by their prefix.
    inboxes: BTreeMap<String, String>,
}

impl Connection<'_> {
    async fn subscribe(&mut self) -> Result<(), LeafError> {
        let wanted: BTreeSet<String> = self.origin.slots().iter().map(|slot| slot.requests.clone()).collect();
        self.subjects.difference(&wanted).for_each(|subject| self.leaf.unsubscribe(subject));
        for subject in wanted.difference(&self.subjects) {
            self.leaf.subscribe(subject).await?;
        }
        self.subjects = wanted;
        self.leaf.flush().await
    }

    /// Gives the connection to the mirrors that it is subscribed for, and resets the consumers of an earlier process.
    async fn announce(&self) -> Result<(), LeafError> {
        for slot in self.origin.slots() {
            if slot.line.borrow().leaf.is_some() || !self.subjects.contains(&slot.requests) {
                continue;
            }
            slot.line.send_modify(|line| {
                line.leaf = Some(self.leaf.clone());
                line.failure = None;
            });
            if let Some(inbox) = self.inboxes.get(&slot.inbox_prefix) {
                self.reset_if_unknown(&slot, inbox).await?;
            }
        }
        Ok(())
    }

    async fn reset_if_unknown(&self, slot: &Slot, inbox: &str) -> Result<(), LeafError> {
        let is_known = slot.line.borrow().feed.inbox().is_some();
        if is_known { Ok(()) } else { send_status(&self.leaf, inbox, RESET).await }
    }

    async fn send_heartbeats(&self) -> Result<(), LeafError> {
        for slot in self.origin.slots() {
            let inbox = slot.line.borrow().feed.open_consumer().map(|consumer| consumer.inbox.clone());
            if let Some(inbox) = inbox {
                send_status(&self.leaf, &inbox, HEARTBEAT).await?;
            }
        }
        Ok(())
    }

    async fn handle_all(&mut self, events: &mut Events) -> Result<!, LeafError> {
        loop {
            self.handle(events.next().await?).await?;
        }
    }

    async fn handle(&mut self, event: Event) -> Result<(), LeafError> {
        match event {
            Event::Request { subject, reply, payload } => self.respond(&subject, &reply, &payload).await?,
            Event::Subscribed(inbox) => {
                let Some(prefix) = names::prefix_of_inbox(&inbox) else { return Ok(()) };
                if self.inboxes.len() < MAX_INBOXES {
                    self.inboxes.insert(prefix.to_owned(), inbox.clone());
                }
                let Some(slot) = self.origin.slot(prefix) else { return Ok(()) };
                slot.line.send_modify(|line| line.feed.subscribed(&inbox));
                self.reset_if_unknown(&slot, &inbox).await?;
            }
            Event::Unsubscribed(inbox) => {
                let Some(prefix) = names::prefix_of_inbox(&inbox) else { return Ok(()) };
                if self.inboxes.get(prefix) == Some(&inbox) {
                    self.inboxes.remove(prefix);
                }
                if let Some(slot) = self.origin.slot(prefix) {
                    slot.line.send_modify(|line| line.feed.unsubscribed(&inbox));
                }
            }
        }
        Ok(())
    }

    async fn respond(&self, subject: &str, reply: &str, payload: &[u8]) -> Result<(), LeafError> {
        let request = ConsumerRequest::read(payload).filter(|_| names::is_server_reply(reply));
        let slot = request.as_ref().and_then(|request| self.origin.slot(names::prefix_of_inbox(&request.inbox)?));
        let Some((slot, request)) = slot.zip(request).filter(|(slot, it)| slot.requests == subject && it.is_from(slot))
        else {
            debug!(subject, reply, "ignored a request that is not from the mirror's server");
            return Ok(());
        };
        let id = fastrand::u64(..);
        let mut position = 0;
        slot.line.send_modify(|line| position = line.feed.accept(id, request.inbox.clone(), request.stored));
        let response = json!({
            "stream_name": slot.stream,
            "name": consumer_name(id),
            "config": { "deliver_subject": request.inbox },
            "delivered": { "stream_seq": position },
        });
        self.leaf.send(&Publish::new(reply, &response.to_string().into())).await
    }
}

struct ConsumerRequest {
    inbox: String,
    /// The mirror's last sequence.
    stored: u64,
    /// The mirror's name and JetStream domain, if the server states them.
    stream: Option<String>,
    domain: Option<String>,
}

impl ConsumerRequest {
    fn read(payload: &[u8]) -> Option<Self> {
        let request: Value = serde_json::from_slice(payload).ok()?;
        let config = request.get("config")?;
        let stated = |key: &str| Some(config.get("metadata")?.get(key)?.as_str()?.to_owned());
        let start = config.get("opt_start_seq").and_then(Value::as_u64).unwrap_or_default();
        Some(Self {
            inbox: config.get("deliver_subject")?.as_str()?.to_owned(),
            stored: start.saturating_sub(1),
            stream: stated("_nats.mirror.stream"),
            domain: stated("_nats.mirror.domain"),
        })
    }

    /// A mirror in another domain has the same subjects if they name no subscriber, or if it was restored from this one.
    fn is_from(&self, slot: &Slot) -> bool {
        let own_domain = slot.domain.lock();
        let is_elsewhere = self.domain.is_some() && own_domain.is_some() && self.domain != *own_domain;
        !is_elsewhere && self.stream.as_ref().is_none_or(|stream| *stream == slot.stream)
    }
}

pub(crate) fn consumer_name(id: u64) -> String {
    format!("{id:x}")
}

async fn send_status(leaf: &Leaf, inbox: &str, status: &[u8]) -> Result<(), LeafError> {
    leaf.send(&Publish { subject: inbox.as_bytes(), reply: None, headers: &[status], payload: &Bytes::new() }).await
}
