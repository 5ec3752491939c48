//! Checks what entries refer to: nodes and streams.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use rhio_core::id::PublicKey;
use rhio_core::settings::router::{Node, PeerRef};

use crate::key::Key;
use crate::reader::{Item, Table};
use crate::types::Type;
use crate::{mistakes, values};

/// Most unknown node names that are compared with every configured one.
const MAX_UNKNOWN_NAMES: usize = 256;

/// The parts of the configuration that entries refer to.
pub struct Context<'a> {
    /// The public keys of the named nodes.
    pub keys: HashMap<&'a str, PublicKey>,
    state_stream: &'a str,
    own_name: Option<&'a str>,
    /// The streams of collections, each with its collection and whether it may be published.
    collection_streams: HashMap<String, (String, bool)>,
    /// Whether there is a `validation` section.
    pub has_validation: bool,
    pub has_leaf_endpoint: bool,
    /// Whether `s3.storage_class` makes written objects unreadable.
    pub archives_objects: bool,
    /// Names that entries use and `nodes` lacks.
    unknown: RefCell<HashSet<String>>,
}

impl<'a> Context<'a> {
    pub fn new(nodes: &'a [Node], state_stream: &'a str, own_name: Option<&'a str>) -> Self {
        let keys = nodes.iter().filter_map(|node| Some((node.name.as_deref()?, node.public_key))).collect();
        Self {
            keys,
            state_stream,
            own_name,
            collection_streams: HashMap::new(),
            has_validation: false,
            has_leaf_endpoint: false,
            archives_objects: false,
            unknown: RefCell::default(),
        }
    }

    /// Keeps entries out of a collection's streams.
    pub fn reserve_streams(&mut self, collection: &str) {
        let [view, deltas, index] = rhio_crdt::names::streams(collection).map(|(stream, _)| stream);
        for (stream, is_view) in [(view, true), (deltas, false), (index, false)] {
            self.collection_streams.insert(stream, (collection.to_owned(), is_view));
        }
    }

    /// An entry's stream, unless it is reserved.
    pub fn stream(&self, table: &Table, key: &Key<String>, is_written: bool) -> Option<String> {
        let item = key.item(table)?;
        self.unreserved_stream(&item, key.decode(&item)?, is_written)
    }

    /// Reports a reserved `name` at `item`.
    pub fn unreserved_stream(&self, item: &Item, name: String, is_written: bool) -> Option<String> {
        if name == self.state_stream {
            item.problem(format!("\"{name}\" is rhio's state stream (nats.state.stream), expected another stream"));
            return None;
        }
        if let Some((collection, is_view)) = self.collection_streams.get(&name)
            && (is_written || !is_view)
        {
            item.problem(format!("\"{name}\" belongs to the collection \"{collection}\", expected another stream"));
            return None;
        }
        Some(name)
    }

    /// Whether both refer to one node, according to `nodes`.
    pub fn is_same(&self, one: &PeerRef, other: &PeerRef) -> bool {
        self.resolve(one) == self.resolve(other)
    }

    /// The peer's key if `nodes` has its name.
    pub fn resolve(&self, peer: &PeerRef) -> PeerRef {
        match peer {
            PeerRef::Name(name) => self.keys.get(name.as_str()).map_or(peer.clone(), |key| PeerRef::Key(*key)),
            PeerRef::Key(_) => peer.clone(),
        }
    }

    /// A name that `nodes` lacks is valid, because that peer may join later.
    pub fn peer(&self, item: &Item) -> Option<PeerRef> {
        let peer = values::PEER.parse_item(item)?;
        let mut unknown = self.unknown.borrow_mut();
        if let PeerRef::Name(name) = &peer
            && !self.keys.contains_key(name.as_str())
            && self.own_name != Some(name)
            && unknown.len() < MAX_UNKNOWN_NAMES
            && unknown.insert(name.clone())
            && let Some(meant) = self.keys.keys().filter(|known| mistakes::is_typo_of(name, known)).min()
        {
            item.warning(&format!(
                "\"{name}\" is not in nodes (did you mean \"{meant}\"?), so it refers to a peer that joins under this name"
            ));
        }
        Some(peer)
    }
}
