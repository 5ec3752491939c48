//! The views of an entity's state.

use std::collections::BTreeMap;

use rhio_core::id::PublicKey;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Properties;
use crate::definition::Definition;
use crate::ids::{DeltaId, Token};
use crate::resolver::{Live, Resolver};
use crate::state::EntityState;
use crate::state::property::{Cell, Stamp};
use crate::value;

/// How a value was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// It supersedes what its author observed.
    Set,
    /// It supersedes nothing.
    Add,
}

/// A live value in the lossless view.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The value that was set, the elements of one add, or the total of one author's numeric adds.
    pub value: Value,
    pub op: Change,
    pub author: PublicKey,
    /// In microseconds since the Unix epoch. For a total, that of the newest add.
    pub time: u64,
    /// Its delta. For a total, the newest add.
    pub delta: DeltaId,
    /// Whether it is one of several sets that did not observe each other. Adds never conflict.
    pub concurrent: bool,
}

/// A property's live values with their stamps and their authors' slots, oldest first.
fn stamped(cells: &[Cell]) -> Vec<(Stamp, usize, Live)> {
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap_or_default();
    let mut live = Vec::new();
    for (slot, cell) in cells.iter().enumerate() {
        live.extend(cell.set.as_ref().map(|(stamp, text)| (*stamp, slot, Live::Set(parse(text)))));
        live.extend(cell.live_total().map(|(stamp, total)| (stamp, slot, Live::Total(total))));
        let mut adds = BTreeMap::<Stamp, Vec<Value>>::new();
        cell.elements.iter().for_each(|(text, stamp)| adds.entry(*stamp).or_default().push(parse(text)));
        live.extend(adds.into_iter().map(|(stamp, elements)| (stamp, slot, Live::Elements(elements))));
    }
    live.sort_by_key(|(stamp, slot, _)| (stamp.time, *slot, *stamp));
    live
}

/// A property's live values, oldest first.
pub(crate) fn live(cells: &[Cell]) -> Vec<Live> {
    let mut live: Vec<_> = stamped(cells).into_iter().map(|(_, _, live)| live).collect();
    if live.is_empty() && cells.iter().any(Cell::is_live) {
        live.push(Live::Elements(Vec::new()));
    }
    live
}

/// The resolver that the kind of a property's values suggests.
fn implied_resolver(cells: &[Cell]) -> Resolver {
    if cells.iter().any(|cell| cell.live_total().is_some()) {
        Resolver::Sum
    } else if cells.iter().any(|cell| !cell.elements.is_empty()) {
        Resolver::Union
    } else {
        Resolver::Lww
    }
}

impl EntityState {
    /// One value for each property, or `None` if the entity does not exist.
    pub fn resolved(&self, definition: &Definition) -> Option<Properties> {
        let properties = self.properties.iter().filter_map(|(name, cells)| {
            definition.resolver(name).resolve(live(cells)).map(|value| (name.clone(), value))
        });
        self.exists().then(|| properties.collect())
    }

    /// Each property's live values, oldest first, or `None` if the entity does not exist.
    pub fn lossless(&self) -> Option<BTreeMap<String, Vec<Entry>>> {
        let authors: Vec<_> = self.authors.iter().map(|author| PublicKey::from_bytes(author.key.0).ok()).collect();
        let properties = self.properties.iter().filter_map(|(name, cells)| {
            let has_conflict = cells.iter().filter(|cell| cell.set.is_some()).count() > 1;
            let entries = stamped(cells).into_iter().filter_map(|(Stamp { time, session, n }, slot, live)| {
                let author = (*authors.get(slot)?)?;
                let op = if matches!(live, Live::Set(_)) { Change::Set } else { Change::Add };
                let delta = DeltaId { author, session, n };
                let concurrent = has_conflict && op == Change::Set;
                Some(Entry { value: live.into_value(), op, author, time, delta, concurrent })
            });
            let entries: Vec<_> = entries.collect();
            (!entries.is_empty()).then(|| (name.clone(), entries))
        });
        self.exists().then(|| properties.collect())
    }

    /// The entity's ETag, without quotes: the [`version`](Self::version), and a hash of the resolved values that the
    /// version does not imply. Most ETags thus equal those of 0.3 members, which ignore the resolvers.
    pub fn etag(&self, definition: &Definition) -> String {
        let mut version = self.version();
        for (name, cells) in &self.properties {
            let resolver = definition.resolver(name);
            let implied = implied_resolver(cells);
            if resolver != implied
                && let Some(value) = resolver.resolve(live(cells))
                && Some(&value) != implied.resolve(live(cells)).as_ref()
            {
                let text = format!("{version}{}:{name}{}", name.len(), value::text(&value));
                version = Token::finish(blake3::Hasher::new().update(text.as_bytes())).to_string();
            }
        }
        version
    }

    /// A hash of what is live, equal at all sites that have the same deltas.
    pub fn version(&self) -> String {
        let mut bytes = Vec::with_capacity(512);
        let mut put = |tag: u8, number: u64, data: &[u8]| {
            bytes.push(tag);
            bytes.extend_from_slice(&number.to_le_bytes());
            bytes.extend_from_slice(&(data.len() as u32).to_le_bytes());
            bytes.extend_from_slice(data);
        };
        for author in self.authors.iter().filter(|author| author.written > author.deleted) {
            put(b'w', author.written, &author.key.0);
        }
        for (name, cells) in &self.properties {
            for (cell, author) in cells.iter().zip(&self.authors).filter(|(cell, _)| cell.is_live()) {
                put(b'p', 0, name.as_bytes());
                put(b'a', 0, &author.key.0);
                cell.set.iter().for_each(|(stamp, text)| put(b's', stamp.time, text.as_bytes()));
                cell.live_total().iter().for_each(|(stamp, total)| put(b't', stamp.time, &total.to_le_bytes()));
                cell.elements.iter().for_each(|(text, stamp)| put(b'e', stamp.time, text.as_bytes()));
            }
        }
        Token::finish(blake3::Hasher::new().update(&bytes)).to_string()
    }
}
