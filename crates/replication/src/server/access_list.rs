//! Who may read a publication or a forwarded subscription, and which peers are reading it now. Each open QUIC stream of
//! one of its logs is a session. Sessions are kept in memory only, for the status and to redirect readers to others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::{Mutex, RwLock};
use rhio_core::id::{OpSeq, PublicKey};
use rhio_core::peers::access::AllowedPeers;
use rhio_core::subject::Filter;

/// A peer with at least one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reader {
    pub peer: PublicKey,
    /// When its oldest session began.
    pub since: SystemTime,
    /// The last operation (signed log entry) that it has acknowledged as durable.
    pub applied: Option<OpSeq>,
}

#[derive(Debug)]
pub struct AccessList {
    allowed: RwLock<AllowedPeers>,
    changed: Mutex<SystemTime>,
    sessions: Arc<Mutex<Sessions>>,
}

/// A session's reader and, for messages, its filter.
type Session = (Reader, Option<Filter>);

#[derive(Debug, Default)]
struct Sessions {
    last_number: u64,
    open: BTreeMap<u64, Session>,
}

impl AccessList {
    pub fn new(readers: AllowedPeers) -> Self {
        Self { allowed: RwLock::new(readers), changed: Mutex::new(SystemTime::now()), sessions: Arc::default() }
    }

    pub fn admits(&self, peer: &PublicKey) -> bool {
        self.allowed.read().admit(peer)
    }

    /// Whether any peer may read.
    pub fn is_open(&self) -> bool {
        matches!(*self.allowed.read(), AllowedPeers::Anyone)
    }

    pub fn allowed(&self) -> AllowedPeers {
        self.allowed.read().clone()
    }

    pub fn set_allowed(&self, readers: AllowedPeers) {
        *self.allowed.write() = readers;
        *self.changed.lock() = SystemTime::now();
    }

    /// When the access rule was last set.
    pub fn changed(&self) -> SystemTime {
        *self.changed.lock()
    }

    /// Registers a session until the guard is dropped.
    pub fn register(&self, peer: PublicKey, subjects: Option<Filter>) -> SessionGuard {
        let mut sessions = self.sessions.lock();
        sessions.last_number += 1;
        let number = sessions.last_number;
        sessions.open.insert(number, (Reader { peer, since: SystemTime::now(), applied: None }, subjects));
        SessionGuard { sessions: Arc::clone(&self.sessions), number }
    }

    /// Each reader once, though it may have a session for each of several logs.
    pub fn list(&self) -> Vec<Reader> {
        let mut readers: BTreeMap<PublicKey, Reader> = BTreeMap::new();
        for (reader, _) in self.sessions.lock().open.values() {
            let known = readers.entry(reader.peer).or_insert(*reader);
            known.since = known.since.min(reader.since);
            known.applied = reader.applied.or(known.applied);
        }
        readers.into_values().collect()
    }

    /// Whether one of the peer's sessions requests every subject under `filter`.
    pub fn covers(&self, peer: &PublicKey, filter: &Filter) -> bool {
        let is_all = |(reader, subjects): &Session| {
            reader.peer == *peer && subjects.as_ref().is_some_and(|subjects| subjects.covers(filter))
        };
        self.sessions.lock().open.values().any(is_all)
    }
}

#[derive(Debug)]
pub struct SessionGuard {
    sessions: Arc<Mutex<Sessions>>,
    number: u64,
}

impl SessionGuard {
    pub fn applied(&self, seq: OpSeq) {
        if let Some((reader, _)) = self.sessions.lock().open.get_mut(&self.number) {
            reader.applied = Some(seq);
        }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.sessions.lock().open.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_is_listed_once_while_it_reads() {
        let access_list = AccessList::new(AllowedPeers::Anyone);
        let peer = p2panda_core::SigningKey::from_bytes(&[7; 32]).verifying_key().into();
        let first = access_list.register(peer, None);
        let second = access_list.register(peer, None);
        second.applied(OpSeq(4));
        let [reader] = &access_list.list()[..] else { panic!("one reader") };
        assert_eq!(reader.applied, Some(OpSeq(4)));
        drop(first);
        assert_eq!(access_list.list().len(), 1);
        drop(second);
        assert!(access_list.list().is_empty());
    }
}
