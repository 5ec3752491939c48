//! Decides which messages of the delta stream count.

use rhio_crdt::{Definition, Delta, DeltaId, Key, KeyLookup, SignedDelta};

use crate::store::{Record, Slot, Store};

/// The longest reason that is kept. It may quote a peer's input.
const MAX_REASON_CHARS: usize = 512;

/// A message that does not count.
#[derive(Debug)]
pub(crate) struct Rejected {
    /// Set if any copy of the delta would be rejected too, so fetching one is pointless.
    pub(super) id: Option<DeltaId>,
    pub(super) reason: String,
}

impl Rejected {
    fn new(id: Option<DeltaId>, reason: &str) -> Self {
        Self { id, reason: reason.chars().filter(|c| !c.is_control()).take(MAX_REASON_CHARS).collect() }
    }
}

/// Verifies a message, and returns its delta if that counts.
pub(crate) fn admit(store: &Store, definition: &Definition, record: &Record) -> Result<Delta, Rejected> {
    let signed = SignedDelta::decode(record.payload.clone());
    let (delta, _) = signed.map_err(|error| Rejected::new(None, &format!("not a signed delta: {error}")))?.into_parts();
    let reject = |id, reason: &str| {
        let (author, entity) = (delta.id.author.short(), &delta.entity);
        Rejected::new(id, &format!("delta of {author} for entity {entity:?}: {reason}"))
    };
    if !store.is_filed_under(&record.subject, &Slot::of(&delta)) {
        return Err(reject(None, "its subject does not match its entity and key"));
    }
    match definition.admit(&delta) {
        Ok(()) => Ok(delta),
        Err(invalid) => Err(reject((delta.collection == definition.name).then_some(delta.id), &invalid.to_string())),
    }
}

/// Looks up an idempotency key among the messages of its slot, up to a sequence.
pub(super) fn find_key(store: &Store, definition: &Definition, records: &[Record], key: &Key, last: u64) -> KeyLookup {
    let mut found = KeyLookup::Absent;
    for record in records.iter().filter(|record| record.seq <= last) {
        match admit(store, definition, record) {
            Ok(delta) if delta.key == Some(*key) => return KeyLookup::Same(delta.id),
            Ok(_) => found = KeyLookup::Different,
            Err(_) => {}
        }
    }
    found
}
