//! Tracks the deletes and read-backs of shard handovers, across configuration reloads.
//!
//! The members of a shard divide a bucket's keys among themselves. In a handover, a member deletes a copy that it no
//! longer owns, once the owners have read theirs back. An owner must not confirm a copy that it may be deleting itself.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_blobs::bucket::Etag;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_replication::runtime::quotas::Quotas;
use tokio::time::Instant;

/// How long a DELETE without a response may still take effect. Servers reject a signed request after that.
const DELETE_WINDOW: Duration = Duration::from_secs(15 * 60);
/// Handover requests that are served concurrently.
const MAX_REQUESTS: usize = 16;
const MAX_REQUESTS_PER_PEER: usize = 2;
const MAX_READS: usize = 16;
/// The cached results of read-backs are dropped when there are this many.
const MAX_RESULTS: usize = 10_000;

/// A local bucket's name, and a key in it.
pub type LocalKey = (String, ObjectKey);
/// A version of an object, and the content that it should have.
pub type ExpectedContent = (LocalKey, Etag, BlobHash);

#[derive(Debug)]
pub struct ShardCopies {
    pub requests: Quotas,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Until when each delete may take effect, by ticket. `None` while it is in flight.
    deletes: HashMap<u64, (LocalKey, Option<Instant>)>,
    next_ticket: u64,
    reading: Vec<ExpectedContent>,
    /// Whether the content matched. `None` for a failed read.
    results: HashMap<ExpectedContent, Option<bool>>,
}

pub enum Verification {
    /// The caller has to read the object, and [report](ShardCopies::verified) the result.
    Started,
    /// It is being read, or too many others are.
    Busy,
    /// Whether the content matched. `None` for a failed read, which the next call repeats.
    Done(Option<bool>),
}

/// A delete in flight.
pub struct Deleting<'a> {
    copies: &'a ShardCopies,
    ticket: u64,
    /// The caller sets it while a DELETE has no response. If set on drop, the delete counts for `DELETE_WINDOW` more.
    pub may_apply: bool,
}

impl Drop for Deleting<'_> {
    fn drop(&mut self) {
        let deletes = &mut self.copies.state.lock().deletes;
        let now = Instant::now();
        if let Some((key, _)) = deletes.remove(&self.ticket).filter(|_| self.may_apply) {
            // Keep the deletes in flight. Drop the expired ones, and this key's earlier ones, which this one outlasts.
            deletes.retain(|_, (other, until)| until.is_none_or(|until| until > now && *other != key));
            deletes.insert(self.ticket, (key, Some(now + DELETE_WINDOW)));
        }
    }
}

impl Default for ShardCopies {
    fn default() -> Self {
        Self { requests: Quotas::new(MAX_REQUESTS, MAX_REQUESTS_PER_PEER), state: Mutex::default() }
    }
}

impl ShardCopies {
    pub fn begin_delete(&self, key: LocalKey) -> Deleting<'_> {
        let mut state = self.state.lock();
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        state.deletes.insert(ticket, (key, None));
        Deleting { copies: self, ticket, may_apply: false }
    }

    pub fn is_deleting(&self, key: &LocalKey) -> bool {
        let now = Instant::now();
        self.state.lock().deletes.values().any(|(other, until)| other == key && until.is_none_or(|until| until > now))
    }

    pub fn verify(&self, expected: &ExpectedContent) -> Verification {
        let mut state = self.state.lock();
        match state.results.get(expected).copied() {
            Some(matches) => {
                let has_failed = matches.is_none();
                if has_failed {
                    state.results.remove(expected);
                }
                Verification::Done(matches)
            }
            None if state.reading.len() >= MAX_READS || state.reading.contains(expected) => Verification::Busy,
            None => {
                state.reading.push(expected.clone());
                Verification::Started
            }
        }
    }

    pub fn verified(&self, expected: ExpectedContent, matches: Option<bool>) {
        let mut state = self.state.lock();
        state.reading.retain(|other| *other != expected);
        if state.results.len() >= MAX_RESULTS {
            state.results.clear();
        }
        state.results.insert(expected, matches);
    }
}
