//! The board: an in-memory table in which each subscription posts a statement of what it stores of its author's logs.
//! Another task signs the statements, and sends them to the author as receipts.
//!
//! A receipt without an entry here is withdrawn. So entries follow the configuration, and outlive the tasks that post
//! them: a node that stops, or a reload that restarts a subscription, has lost no data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::receipts::format::{NumberSet, ReceiptScope};
use rhio_core::receipts::limits::MAX_NUMBERS_LEN;
use tokio::sync::watch;

/// How long a starting subscription may take to recover before its earlier receipts are withdrawn.
pub const RECOVERY_GRACE: Duration = Duration::from_secs(5);
/// How long after a change a subscription waits for more.
pub const DEBOUNCE: Duration = Duration::from_millis(50);
/// The shortest time between two receipts of a subscription.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(15);

/// The bytes that a bucket's receipt has for entry numbers.
pub fn max_numbers_len() -> usize {
    failpoint::setting("RHIO_TEST_RECEIPT_BYTES").map_or(MAX_NUMBERS_LEN, |bytes| bytes as usize)
}

/// What a subscription stores of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub log: LogId,
    /// The last operation of the log that the statement covers.
    pub head: Option<Head>,
    pub scope: ReceiptScope,
    /// The numbers of the log's messages or object entries that are stored.
    pub numbers: NumberSet,
}

/// The peer that a subscription replicates from.
type ProviderOf = Box<dyn Fn() -> Option<PublicKey> + Send + Sync>;

pub struct Entry {
    author: PublicKey,
    /// Counts the restarts of the subscription. Only its latest task posts.
    generation: u64,
    provider: ProviderOf,
    /// `None` while it recovers.
    statements: Option<Arc<[Statement]>>,
}

/// The configured subscriptions, by the number that their receipts carry.
#[derive(Clone, Default)]
pub struct Board(watch::Sender<BTreeMap<u64, Entry>>);

/// The handle with which a subscription's task updates its entry.
pub struct Posting {
    board: Board,
    subscription: u64,
    generation: u64,
}

fn number(id: &str) -> u64 {
    u64::from_be_bytes(blake3::hash(id.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default())
}

impl Board {
    /// Registers the subscription with this id as recovering, in place of an earlier one.
    pub fn register(&self, author: PublicKey, id: &str, provider: ProviderOf) -> Posting {
        let subscription = number(id);
        let mut generation = 0;
        self.0.send_modify(|entries| {
            generation = entries.get(&subscription).map_or(0, |previous| previous.generation + 1);
            entries.insert(subscription, Entry { author, generation, provider, statements: None });
        });
        Posting { board: self.clone(), subscription, generation }
    }

    pub fn retain<'a>(&self, ids: impl Iterator<Item = &'a str>) {
        let configured: BTreeSet<u64> = ids.map(number).collect();
        self.0.send_modify(|entries| entries.retain(|subscription, _| configured.contains(subscription)));
    }

    /// The statements about an author's logs, by subscription. `None` for one that is recovering.
    pub fn of(&self, author: PublicKey) -> BTreeMap<u64, Option<Arc<[Statement]>>> {
        let entries = self.0.borrow();
        let of_author = entries.iter().filter(|(_, entry)| entry.author == author);
        of_author.map(|(subscription, entry)| (*subscription, entry.statements.clone())).collect()
    }

    /// Each author, with the providers of its subscriptions.
    pub fn providers(&self) -> BTreeMap<PublicKey, BTreeSet<PublicKey>> {
        let mut providers = BTreeMap::<_, BTreeSet<_>>::new();
        for entry in self.0.borrow().values() {
            providers.entry(entry.author).or_default().extend((entry.provider)());
        }
        providers
    }

    pub fn has(&self, log: LogId) -> bool {
        let entries = self.0.borrow();
        entries.values().filter_map(|entry| entry.statements.as_deref()).flatten().any(|of| of.log == log)
    }

    pub fn changes(&self) -> watch::Receiver<BTreeMap<u64, Entry>> {
        self.0.subscribe()
    }
}

impl Posting {
    /// Replaces the subscription's statements. Returns how long to wait before the next ones: a receipt is always sent
    /// whole, so a large one is sent less often.
    pub fn post(&self, statements: Vec<Statement>) -> Duration {
        let ranges: usize = statements.iter().map(|statement| statement.numbers.ranges().count()).sum();
        let statements = Some(Arc::from(statements));
        let has_changed = self.board.0.send_if_modified(|entries| {
            let entry = entries.get_mut(&self.subscription).filter(|entry| entry.generation == self.generation);
            let entry = entry.filter(|entry| entry.statements != statements);
            entry.map(|entry| entry.statements = statements).is_some()
        });
        let interval = Duration::from_micros(ranges as u64 * 100).clamp(MIN_INTERVAL, MAX_INTERVAL);
        if has_changed { interval } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_outlives_its_task_and_ends_with_its_configuration() {
        let author = p2panda_core::SigningKey::from_bytes(&[7; 32]).verifying_key().into();
        let log = LogId::from_bytes([1; 32]);
        let statement = Statement { log, head: None, scope: ReceiptScope::Objects, numbers: NumberSet::default() };
        let board = Board::default();
        board.register(author, "s", Box::new(|| None)).post(vec![statement.clone()]);
        assert!(board.has(log), "the task has ended");

        let stopping = board.register(author, "s", Box::new(|| None));
        let restarted = board.register(author, "s", Box::new(|| None));
        stopping.post(Vec::new());
        assert_eq!(board.of(author), BTreeMap::from([(number("s"), None)]), "it is recovering");
        restarted.post(vec![statement]);
        board.retain(["s"].into_iter());
        assert!(board.has(log));

        board.retain(["other"].into_iter());
        assert!(board.of(author).is_empty());
    }
}
