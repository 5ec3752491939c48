//! Adds to references the entities they name. One that dangles, closes a cycle or exceeds a bound stays as it is.

use std::collections::{BTreeMap, HashMap};

use rhio_crdt::{Properties, Reference, json_len, references, replace_references};
use serde_json::Value;

use super::max_bytes;
use super::view::{Found, View};
use crate::collection::Collection;
use crate::error::Error;

/// Levels of references that are followed. With values 32 deep, the result stays below the 128 levels of common JSON parsers.
const MAX_DEPTH: usize = 2;
/// Distinct entities that are read for one entity.
const MAX_TARGETS: usize = 256;
/// Entities that are read at once.
const BATCH: usize = 32;

/// A collection's name and an id.
type Target = (String, String);

fn target(reference: &Reference, holder: &str) -> Target {
    (reference.collection.as_deref().unwrap_or(holder).to_owned(), reference.id.clone())
}

/// Expands an entity. The targets are read in the same view.
pub(super) async fn expand(collection: &Collection, view: &View, mut found: Found) -> Result<Found, Error> {
    let root = (collection.name().to_owned(), found.id.clone());
    let budget = max_bytes(collection.store().max_payload()).saturating_sub(json_len(&found));
    let targets = load(collection, view, &root, &found.properties, budget).await?;
    Expansion { targets: &targets, path: vec![root], bytes_left: budget }.replace(&mut found.properties);
    Ok(found)
}

/// Reads the reachable entities, nearest first, until their JSON exceeds `budget`.
async fn load(
    collection: &Collection,
    view: &View,
    root: &Target,
    properties: &Properties,
    budget: usize,
) -> Result<HashMap<Target, Option<Found>>, Error> {
    let mut loaded = HashMap::from([(root.clone(), None)]);
    let mut bytes = 0;
    let mut level: Vec<_> = references(properties).iter().map(|reference| target(reference, &root.0)).collect();
    for _ in 0..MAX_DEPTH {
        let mut wanted = BTreeMap::<String, Vec<String>>::new();
        for target in std::mem::take(&mut level) {
            if loaded.len() <= MAX_TARGETS && !loaded.contains_key(&target) {
                loaded.insert(target.clone(), None);
                wanted.entry(target.0).or_default().push(target.1);
            }
        }
        for (name, ids) in wanted {
            let Some(owner) = collection.sibling(&name) else { continue };
            for ids in ids.chunks(BATCH) {
                if bytes > budget {
                    return Ok(loaded);
                }
                for found in view.states(&owner, ids).await?.iter().filter_map(|state| view.render(&owner, state)) {
                    bytes += json_len(&found);
                    level.extend(references(&found.properties).iter().map(|reference| target(reference, &name)));
                    loaded.insert((name.clone(), found.id.clone()), Some(found));
                }
            }
        }
    }
    Ok(loaded)
}

struct Expansion<'a> {
    targets: &'a HashMap<Target, Option<Found>>,
    /// The entities that enclose the current one, and itself.
    path: Vec<Target>,
    bytes_left: usize,
}

impl Expansion<'_> {
    fn replace(&mut self, properties: &mut Properties) {
        if self.path.len() <= MAX_DEPTH {
            replace_references(properties, |reference| self.entity(reference));
        }
    }

    fn entity(&mut self, reference: &Reference) -> Option<Value> {
        let target = target(reference, &self.path.last()?.0);
        let found =
            self.targets.get(&target)?.as_ref().filter(|_| self.bytes_left > 0 && !self.path.contains(&target))?;
        let Some(bytes_left) = self.bytes_left.checked_sub(json_len(found)) else {
            self.bytes_left = 0;
            return None;
        };
        self.bytes_left = bytes_left;
        let mut properties = found.properties.clone();
        self.path.push(target);
        self.replace(&mut properties);
        self.path.pop();
        Some(reference.expanded(properties))
    }
}
