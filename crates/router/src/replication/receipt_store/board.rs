//! What this node's subscriptions are ready to sign for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::receipts::format::{NumberSet, Scope};
use tokio::sync::watch;

/// How long a starting subscription may take to recover before its earlier receipts are withdrawn.
pub const RECOVERY_GRACE: Duration = Duration::from_secs(5);
/// How long after a change a subscription waits for more.
pub const DEBOUNCE: Duration = Duration::from_millis(50);
/// The shortest time between two receipts of a subscription.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(15);

/// What a subscription stores of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub log: LogId,
    pub head: Option<Head>,
    pub scope: Scope,
    pub numbers: NumberSet,
}

/// The peer that a subscription replicates from.
type ProviderOf = Box<dyn Fn() -> Option<PublicKey> + Send + Sync>;

struct Entry {
    author: PublicKey,
    subscription: u64,
    provider: ProviderOf,
    /// `None` while it recovers.
    statements: Option<Arc<[Statement]>>,
}

/// The subscriptions, in the order of their registration.
#[derive(Clone, Default)]
pub struct Board(watch::Sender<BTreeMap<u64, Entry>>);

/// A subscription's place on the board, until it is dropped.
pub struct Posting {
    board: Board,
    key: u64,
}

impl Board {
    /// Registers the subscription with this id.
    pub fn register(&self, author: PublicKey, id: &str, provider: ProviderOf) -> Posting {
        let subscription =
            u64::from_be_bytes(blake3::hash(id.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default());
        let mut key = 0;
        self.0.send_modify(|entries| {
            key = entries.last_key_value().map_or(0, |(last, _)| last + 1);
            entries.insert(key, Entry { author, subscription, provider, statements: None });
        });
        Posting { board: self.clone(), key }
    }

    /// The statements about an author's logs, by subscription. `None` for one that is recovering.
    pub fn of(&self, author: PublicKey) -> BTreeMap<u64, Option<Arc<[Statement]>>> {
        let entries = self.0.borrow();
        let of_author = entries.values().filter(|entry| entry.author == author);
        of_author.map(|entry| (entry.subscription, entry.statements.clone())).collect()
    }

    /// Each author, with the providers of its subscriptions.
    pub fn providers(&self) -> BTreeMap<PublicKey, BTreeSet<PublicKey>> {
        let mut providers = BTreeMap::<_, BTreeSet<_>>::new();
        for entry in self.0.borrow().values() {
            providers.entry(entry.author).or_default().extend((entry.provider)());
        }
        providers
    }

    /// Whether a subscription has a statement about this log.
    pub fn has(&self, log: LogId) -> bool {
        let entries = self.0.borrow();
        entries.values().filter_map(|entry| entry.statements.as_deref()).flatten().any(|of| of.log == log)
    }

    /// Resolves whenever the board has changed since the last time.
    pub fn changes(&self) -> Changes {
        Changes(self.0.subscribe())
    }
}

pub struct Changes(watch::Receiver<BTreeMap<u64, Entry>>);

impl Changes {
    /// Cancel-safe.
    pub async fn next(&mut self) {
        // The board outlives its readers.
        let _ = self.0.changed().await;
    }
}

impl Posting {
    /// Replaces the subscription's statements. Returns how long to wait before the next ones: a receipt is always sent whole,
    /// so a large one is sent less often.
    pub fn post(&self, statements: Vec<Statement>) -> Duration {
        let ranges: usize = statements.iter().map(|statement| statement.numbers.ranges().count()).sum();
        let statements = Some(Arc::from(statements));
        let has_changed = self.board.0.send_if_modified(|entries| {
            let entry = entries.get_mut(&self.key).filter(|entry| entry.statements != statements);
            entry.map(|entry| entry.statements = statements).is_some()
        });
        let interval = Duration::from_micros(ranges as u64 * 100).clamp(MIN_INTERVAL, MAX_INTERVAL);
        if has_changed { interval } else { Duration::ZERO }
    }
}

impl Drop for Posting {
    fn drop(&mut self) {
        self.board.0.send_modify(|entries| drop(entries.remove(&self.key)));
    }
}
