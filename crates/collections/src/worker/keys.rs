//! Looks up idempotency keys: in the entity's state, and in the delta stream if the state does not list them all.

use rhio_crdt::{Key, KeyLookup};

use super::admission::admit;
use super::session::{Fault, Session, retry};
use crate::store::{Record, Slot};

pub(super) struct KeyQuery<'a> {
    pub(super) entity: &'a str,
    pub(super) key: Key,
    /// The last message of the delta stream that counts.
    pub(super) last_seq: u64,
}

impl Session {
    pub(super) async fn find_keys(&self, queries: &[KeyQuery<'_>]) -> Result<Vec<KeyLookup>, Fault> {
        let mut lookups: Vec<_> =
            queries.iter().map(|query| self.cache.state(query.entity).find_key(&query.key)).collect();
        let unknown: Vec<_> =
            queries.iter().zip(&mut lookups).filter(|(_, lookup)| **lookup == KeyLookup::Unknown).collect();
        if !unknown.is_empty() {
            let slots: Vec<_> =
                unknown.iter().map(|(query, _)| Slot::new(query.entity, Some(&query.key.token))).collect();
            for ((query, lookup), records) in unknown.into_iter().zip(retry(|| self.store.keyed(&slots)).await?) {
                *lookup = self.search_slot(query, &records);
            }
        }
        Ok(lookups)
    }

    fn search_slot(&self, query: &KeyQuery<'_>, records: &[Record]) -> KeyLookup {
        let mut found = KeyLookup::Absent;
        for record in records.iter().filter(|record| record.seq <= query.last_seq) {
            match admit(&self.store, &self.definition, record) {
                Ok(delta) if delta.key == Some(query.key) => return KeyLookup::Same(delta.id),
                Ok(_) => found = KeyLookup::Different,
                Err(_) => {}
            }
        }
        found
    }
}
