//! A client's request to change an entity.

use rhio_core::id::PublicKey;

use crate::Properties;
use crate::error::{Invalid, WriteError};
use crate::ids::{Key, Token, check_id};
use crate::limits::{MAX_ENTITY_BYTES, MAX_KEY_BYTES};
use crate::reference::collapse;
use crate::value::{canonical, check_values, size};

/// The kind of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Op {
    /// Like `Put`, but fails if the entity exists.
    Create,
    /// Replaces all properties.
    #[default]
    Put,
    /// Sets the given properties, removes those given as null, and applies `add`. Creates a missing entity.
    Patch,
    /// Deletes the entity.
    Delete,
}

/// A client's request to change an entity.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Write {
    /// The entity's id.
    pub id: String,
    /// The kind of write.
    pub op: Op,
    /// Values to set.
    pub properties: Properties,
    /// Numbers for `sum` properties and arrays for `union` properties. Only for `Patch`.
    pub add: Properties,
    /// The version that the entity must have, bare or as in HTTP: quoted, a list, or `*`.
    pub if_match: Option<String>,
    /// Requires that the entity does not exist.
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
        self.properties.values_mut().chain(self.add.values_mut()).for_each(collapse);
    }

    /// Checks the limits that need no state. [`plan`](crate::plan) does too; calling it earlier saves the IO.
    ///
    /// # Errors
    /// When the id, the key, the depth or the size is out of bounds, or the operation takes no such values.
    pub fn check(&self) -> Result<(), WriteError> {
        check_id(&self.id)?;
        if self.idempotency_key.as_ref().is_some_and(|key| key.is_empty() || key.len() > MAX_KEY_BYTES) {
            return Err(Invalid::new("/idempotency_key", format!("must have 1 to {MAX_KEY_BYTES} bytes")).into());
        }
        if self.op != Op::Patch && !self.add.is_empty() {
            return Err(Invalid::new("/add", "only a patch can add").into());
        }
        if self.op == Op::Delete && !self.properties.is_empty() {
            return Err(Invalid::new("/properties", "a delete takes no properties").into());
        }
        check_values("/properties", &self.properties)?;
        check_values("/add", &self.add)?;
        let parts = [&self.properties, &self.add].into_iter().filter(|part| !part.is_empty());
        if parts.map(size).sum::<usize>() > MAX_ENTITY_BYTES {
            return Err(WriteError::TooLarge { what: "request", max: MAX_ENTITY_BYTES });
        }
        Ok(())
    }

    /// The key that this write's delta carries. Preconditions are not part of the request's hash.
    pub fn key(&self, author: &PublicKey) -> Option<Key> {
        let token = Token::of_key(author, self.idempotency_key.as_ref()?);
        let mut hasher = blake3::Hasher::new();
        hasher.update(match self.op {
            Op::Create => b"c",
            Op::Put => b"u",
            Op::Patch => b"p",
            Op::Delete => b"d",
        });
        let mut put = |text: &str| _ = hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
        put(&self.id);
        for (kind, part) in [("set", &self.properties), ("add", &self.add)] {
            part.iter().for_each(|(name, value)| [kind, name, &canonical(value)].into_iter().for_each(&mut put));
        }
        Some(Key { token, request: Token::finish(&hasher) })
    }
}
