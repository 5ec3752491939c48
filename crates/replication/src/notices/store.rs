//! Holds notices in memory: this node's own, and those that its peers have sent.
//!
//! A notice warns a subscriber that a publication is blocked, or skips *foreign* items: those that were replicated into
//! its source stream or bucket from another author. [`ForeignAuthors`] collects those authors, to which the subscriber
//! must subscribe too. It responds with a report of the skipped items that it does not get elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::peers::access::AllowedPeers;
use tokio::sync::watch;

use super::format::Notices;
use crate::runtime::quotas::Quotas;

/// Notice streams served in total, and per peer: its current one, one of a dead connection, and those of `rhio verify`.
const MAX_STREAMS: (usize, usize) = (2048, 8);
/// A bound is needed because any application can write the header or metadata that names an author.
const MAX_AUTHORS: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicationNotices {
    pub id: String,
    pub readers: AllowedPeers,
    pub notices: Notices,
}

/// The latest frame of a peer's stream.
#[derive(Debug)]
pub struct ReceivedNotices {
    pub peer: PublicKey,
    pub notices: Notices,
    pub at: SystemTime,
}

/// The latest notices of each open stream. An entry ends with its stream, so none predates a reconnect.
#[derive(Debug, Default)]
pub struct LatestNotices(Mutex<Vec<Weak<ReceivedNotices>>>);

impl LatestNotices {
    /// Lists the notices for as long as the result is kept.
    #[must_use]
    pub fn insert(&self, peer: PublicKey, notices: Notices) -> Arc<ReceivedNotices> {
        let received = Arc::new(ReceivedNotices { peer, notices, at: SystemTime::now() });
        let mut all = self.0.lock();
        all.retain(|earlier| earlier.strong_count() > 0);
        all.push(Arc::downgrade(&received));
        received
    }

    /// The newest first.
    pub fn all(&self) -> Vec<Arc<ReceivedNotices>> {
        self.0.lock().iter().rev().filter_map(Weak::upgrade).collect()
    }
}

pub struct NoticeStore {
    /// This node's publications, as far as they have notices.
    pub published: watch::Sender<Vec<PublicationNotices>>,
    /// From the nodes that this one subscribes to.
    pub notices: LatestNotices,
    /// From subscribers.
    pub reports: LatestNotices,
    /// Limits the QUIC streams on which this node serves notices.
    pub streams: Quotas,
}

impl Default for NoticeStore {
    fn default() -> Self {
        Self {
            published: watch::Sender::default(),
            notices: LatestNotices::default(),
            reports: LatestNotices::default(),
            streams: Quotas::new(MAX_STREAMS.0, MAX_STREAMS.1),
        }
    }
}

/// Indexed by hex digits, because parsing a key is too slow for each message.
#[derive(Debug, Default)]
pub struct ForeignAuthors(Mutex<BTreeMap<Vec<u8>, PublicKey>>);

impl ForeignAuthors {
    /// Records an item's author. Anything but a key in hex digits is ignored.
    pub fn record(&self, hex: &[u8]) {
        let mut authors = self.0.lock();
        if authors.len() < MAX_AUTHORS
            && !authors.contains_key(hex)
            && let Some(author) = std::str::from_utf8(hex).ok().and_then(|hex| hex.parse().ok())
        {
            authors.insert(hex.to_vec(), author);
        }
    }

    pub fn all(&self) -> BTreeSet<PublicKey> {
        self.0.lock().values().copied().collect()
    }
}
