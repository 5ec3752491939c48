//! A client's request to change an entity.

use rhio_core::id::PublicKey;
use serde_json::Value;

use crate::Properties;
use crate::definition::Definition;
use crate::delta::Delta;
use crate::error::{Invalid, WriteError};
use crate::ids::{Key, Token, check_id};
use crate::limits::{MAX_ENTITY_BYTES, MAX_KEY_BYTES};
use crate::reference::collapse;
use crate::resolver::Resolver;
use crate::value::{canonical, check_elements, check_values, size};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Op {
    /// Like `Put`, but fails if the entity exists.
    Create,
    /// Replaces all properties.
    #[default]
    Put,
    /// Sets the given properties, removes those given as null, and applies `add` and `remove`. Creates a missing entity.
    Patch,
    Delete,
    /// Erases the entity's deltas at every member, including those that this site has not received.
    Erase,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Write {
    pub id: String,
    pub op: Op,
    pub properties: Properties,
    /// Numbers for `counter` and `sum` properties, and arrays for `union` properties. Only for `Patch`.
    pub add: Properties,
    /// Arrays of elements to remove from `union` properties. Only for `Patch`.
    pub remove: Properties,
    /// Merges objects in `properties` into the current values, by RFC 7396. Only for `Patch`.
    pub merge: bool,
    /// Takes the last of several values for an `all` property, as an export lists them, instead of refusing the write.
    pub keep_newest: bool,
    /// The version that the entity must have, bare or as in HTTP: quoted, a list, or `*`.
    pub if_match: Option<String>,
    pub if_none_match: bool,
    /// Makes a retry of this request harmless.
    pub idempotency_key: Option<String>,
}

impl Write {
    /// A write without values, preconditions or key.
    pub fn new(op: Op, id: impl Into<String>) -> Self {
        Self { id: id.into(), op, ..Self::default() }
    }

    /// Replaces expanded references by plain ones. It comes before [`check`](Self::check) and [`key`](Self::key), since
    /// the referenced entities are not part of the write.
    pub fn collapse_references(&mut self) {
        let parts = [&mut self.properties, &mut self.add, &mut self.remove];
        parts.into_iter().flat_map(Properties::values_mut).for_each(collapse);
    }

    /// Checks what needs no state: the id, the key, the depth, the size, and that the operation takes such values.
    /// [`plan`](crate::plan) does too; calling it earlier saves the IO.
    pub fn check(&self) -> Result<(), WriteError> {
        check_id(&self.id)?;
        if self.idempotency_key.as_ref().is_some_and(|key| key.is_empty() || key.len() > MAX_KEY_BYTES) {
            return Err(Invalid::new("/idempotency_key", format!("must have 1 to {MAX_KEY_BYTES} bytes")).into());
        }
        let verbs = [("add", !self.add.is_empty()), ("remove", !self.remove.is_empty()), ("merge", self.merge)];
        if let Some((verb, _)) = verbs.into_iter().find(|(_, is_used)| *is_used && self.op != Op::Patch) {
            return Err(Invalid::new(format!("/{verb}"), format!("only a patch can {verb}")).into());
        }
        if let Some(name) = self.remove.keys().find(|name| self.properties.contains_key(*name)) {
            return Err(Invalid::at("/remove", name, "a patch cannot both set a property and remove from it").into());
        }
        if matches!(self.op, Op::Delete | Op::Erase) && !self.properties.is_empty() {
            return Err(Invalid::new("/properties", "a delete takes no properties").into());
        }
        // An `all` property is written as an array of its values. The delta's own check covers the other properties.
        for (name, value) in &self.properties {
            let items = value.as_array().filter(|items| !items.is_empty());
            check_elements("/properties", name, items.map_or(std::slice::from_ref(value), Vec::as_slice))?;
        }
        check_values("/add", &self.add)?;
        check_values("/remove", &self.remove)?;
        let parts = [&self.properties, &self.add, &self.remove].into_iter().filter(|part| !part.is_empty());
        // The values that an import drops do not count, so `plan` measures it.
        if !self.keep_newest && parts.map(size).sum::<usize>() > MAX_ENTITY_BYTES {
            return Err(WriteError::TooLarge { what: "request", max: MAX_ENTITY_BYTES });
        }
        Ok(())
    }

    /// Whether its delta holds only the newest of several values that it lists for an `all` property.
    pub fn drops_values(&self, definition: &Definition, delta: &Delta) -> bool {
        let has_several =
            |name: &String| self.properties.get(name).and_then(Value::as_array).is_some_and(|values| values.len() > 1);
        self.keep_newest && delta.set.keys().any(|name| definition.resolver(name) == Resolver::All && has_several(name))
    }

    /// The key that this write's delta carries in an epoch. Preconditions are not part of the request's hash.
    pub fn key(&self, author: &PublicKey, epoch: u64) -> Option<Key> {
        let token = Token::of_key(author, self.idempotency_key.as_ref()?);
        let mut hasher = blake3::Hasher::new();
        hasher.update(match self.op {
            Op::Create => b"c",
            Op::Put => b"u",
            Op::Patch if self.merge => b"m",
            Op::Patch => b"p",
            Op::Delete => b"d",
            Op::Erase => b"e",
        });
        let mut put = |text: &str| _ = hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
        put(&self.id);
        for (kind, part) in [("set", &self.properties), ("add", &self.add), ("remove", &self.remove)] {
            part.iter().for_each(|(name, value)| [kind, name, &canonical(value)].into_iter().for_each(&mut put));
        }
        Some(Key { token, request: Token::finish(&hasher) }.in_epoch(epoch))
    }
}
