//! The ephemeral consumers in each stream's last listing. For minutes after a server has crashed, NATS lists its
//! consumers by name only, which does not show whether they are durable.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

/// Most names of all streams together.
const MAX_NAMES: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct Ephemerals(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    by_stream: HashMap<String, BTreeSet<String>>,
    total: usize,
}

impl Ephemerals {
    /// Stores a listing's `ephemeral` names. Moves to them those `missing` names that were ephemeral in the last one.
    pub fn update(&self, stream: &str, mut ephemeral: BTreeSet<String>, missing: &mut BTreeSet<String>) {
        let mut known = self.0.lock();
        let earlier = known.by_stream.remove(stream).unwrap_or_default();
        known.total -= earlier.len();
        ephemeral.extend(earlier.into_iter().filter(|name| missing.remove(name)));
        // Deleted streams leave their names behind.
        if known.total + ephemeral.len() > MAX_NAMES {
            *known = Known::default();
        }
        if !ephemeral.is_empty() {
            known.total += ephemeral.len();
            known.by_stream.insert(stream.to_owned(), ephemeral);
        }
    }
}
