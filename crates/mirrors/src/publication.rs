//! A stream that peers may mirror. It has no worker: each subscriber's session reads the stream.

use std::collections::BTreeMap;
use std::time::SystemTime;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::mirrors::StreamState;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::settings::router::{ConsumerPatterns, SharedConsumers};
use rhio_core::settings::streams::PublishMirror;
use rhio_replication::runtime::supervisor::Supervised;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::EntryStatus;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error_span;

use crate::wire::Receipt;

/// The most subscribers whose receipts are kept. Only an open publication can have more.
const MAX_RECEIPTS: usize = 1024;

/// A subscriber's last receipt. It is kept in memory, because each new session starts with one.
#[derive(Clone, Copy, Debug)]
pub struct Confirmation {
    receipt: Receipt,
    pub at: SystemTime,
}

impl Confirmation {
    /// An upper bound of the messages in this state of the stream that it does not cover.
    pub fn missing(&self, source: &StreamState) -> u64 {
        source.messages_after(if self.receipt.created == source.created { self.receipt.last } else { 0 })
    }

    /// Whether the subscriber has checked its mirror since [`Publication::request_receipts`] returned this.
    pub fn answers(&self, round: u64) -> bool {
        self.receipt.round >= round
    }
}

/// What a subscriber had not confirmed when its session last described the stream.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    pub messages: u64,
    /// Whether `messages` may count removed ones.
    pub is_upper_bound: bool,
    /// When it fell behind or last confirmed a part, whichever is later. `None` if it has confirmed everything.
    pub since: Option<SystemTime>,
    pub described_at: SystemTime,
}

#[derive(Debug)]
pub struct Publication {
    pub stream: String,
    pub access_list: AccessList,
    pub status: EntryStatus,
    pub stop: CancellationToken,
    consumers: Mutex<SharedConsumers>,
    pub(crate) round: watch::Sender<u64>,
    /// Held while the stream is handed over to a peer.
    pub(crate) handover: tokio::sync::Mutex<()>,
    confirmations: Mutex<BTreeMap<PublicKey, Confirmation>>,
    backlogs: Mutex<BTreeMap<PublicKey, Backlog>>,
}

impl Publication {
    pub fn new(entry: &PublishMirror, stop: CancellationToken) -> Self {
        let stream = entry.stream.clone();
        let id = format!("publication:mirror:{stream}");
        let span = error_span!(parent: None, "publication", publication = %id, %stream);
        let publication = Self {
            access_list: AccessList::new(AllowedPeers::Listed(Default::default())),
            status: EntryStatus::new(id, format!("publication of stream '{stream}' for mirrors"), span),
            stream,
            stop,
            consumers: Mutex::default(),
            round: watch::Sender::default(),
            handover: Default::default(),
            confirmations: Mutex::default(),
            backlogs: Mutex::default(),
        };
        publication.update(entry);
        publication.status.set_active();
        publication
    }

    pub fn update(&self, entry: &PublishMirror) {
        self.status.set_label(Some(entry.name.clone()));
        self.status.set_pattern(Some(entry.pattern.clone()));
        if self.access_list.allowed() != entry.readers {
            self.access_list.set_allowed(entry.readers.clone());
        }
        self.consumers.lock().clone_from(&entry.consumers);
    }

    pub(crate) fn consumers_for(&self, peer: &PublicKey) -> ConsumerPatterns {
        self.consumers.lock().patterns(|readers| readers.admit(peer))
    }

    /// Makes each connected subscriber compare its mirror, and send a receipt.
    pub fn request_receipts(&self) -> u64 {
        self.round.send_modify(|round| *round += 1);
        *self.round.borrow()
    }

    pub(crate) fn confirm(&self, peer: PublicKey, receipt: Receipt) {
        let mut all = self.confirmations.lock();
        all.retain(|reader, _| self.access_list.admits(reader));
        if all.len() < MAX_RECEIPTS || all.contains_key(&peer) {
            all.insert(peer, Confirmation { receipt, at: SystemTime::now() });
        }
    }

    /// Forgets a subscriber's receipt, because a new session may be for another mirror.
    pub(crate) fn withdraw(&self, peer: &PublicKey) {
        self.confirmations.lock().remove(peer);
        if let Some(backlog) = self.backlogs.lock().get_mut(peer) {
            backlog.since.get_or_insert_with(SystemTime::now);
        }
    }

    pub fn confirmations(&self) -> BTreeMap<PublicKey, Confirmation> {
        self.confirmations.lock().clone()
    }

    /// Compares a subscriber's receipt with the stream.
    pub(crate) fn measure_backlog(&self, peer: PublicKey, source: &StreamState, described_at: SystemTime) {
        let confirmation = self.confirmations.lock().get(&peer).copied();
        let messages = confirmation.map_or(source.messages, |it| it.missing(source));
        let mut all = self.backlogs.lock();
        let fell_behind = all.get(&peer).and_then(|earlier| earlier.since).unwrap_or_else(SystemTime::now);
        let since = match confirmation {
            Some(confirmation) => (messages > 0).then(|| fell_behind.max(confirmation.at)),
            None => Some(fell_behind),
        };
        if all.len() < MAX_RECEIPTS || all.contains_key(&peer) {
            all.insert(peer, Backlog { messages, is_upper_bound: source.holes() > 0, since, described_at });
        }
    }

    /// Those of the subscribers that have had a session with this process.
    pub fn backlogs(&self) -> BTreeMap<PublicKey, Backlog> {
        self.backlogs.lock().clone()
    }
}

impl Supervised for Publication {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}
