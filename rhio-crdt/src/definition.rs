//! What sites must agree on to have equal views.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::{Digest, PublicKey};
use serde::{Deserialize, Serialize};

use crate::delta::{Delta, DeltaOp};
use crate::error::Invalid;
use crate::resolver::Resolver;
use crate::schema::Schema;
use crate::value::size;

/// The built-in collection of votes. A member can change only the properties `<its key>` and `<its key>.validator`.
pub const VOTES: &str = "_votes";
/// Keeps one voter from filling the entity.
const MAX_VOTE_BYTES: usize = 4096;

/// What sites must agree on to have equal views.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definition {
    /// The collection's name.
    pub name: String,
    /// The authors whose deltas count, including this node and former members.
    pub members: BTreeSet<PublicKey>,
    /// The schema of an entity's properties.
    pub schema: Option<Schema>,
    /// By property. The default is `lww`.
    pub resolvers: BTreeMap<String, Resolver>,
}

/// Hashes of a definition's parts, which members compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests {
    /// Of the members' keys.
    pub members: Digest,
    /// Of the schema, whatever the order of its keys.
    pub schema: Digest,
    /// Of the resolvers other than `lww`.
    pub resolvers: Digest,
}

impl Digests {
    /// The names of the parts that differ: `members`, `schema` and `resolvers`.
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let parts = [
            ("members", self.members != other.members),
            ("schema", self.schema != other.schema),
            ("resolvers", self.resolvers != other.resolvers),
        ];
        parts.into_iter().filter_map(|(name, differs)| differs.then_some(name)).collect()
    }
}

impl Definition {
    /// The resolver of a property.
    pub fn resolver(&self, property: &str) -> Resolver {
        self.resolvers.get(property).copied().unwrap_or_default()
    }

    /// Hashes of the members, the schema and the resolvers.
    pub fn digests(&self) -> Digests {
        let members: Vec<u8> = self.members.iter().flat_map(|member| *member.as_bytes()).collect();
        let resolvers: BTreeMap<_, _> = self.resolvers.iter().filter(|entry| *entry.1 != Resolver::Lww).collect();
        let resolvers = serde_json::to_vec(&resolvers).unwrap_or_default();
        Digests {
            members: Digest::from_bytes(blake3::derive_key("rhio collection members v1", &members)),
            schema: self.schema.as_ref().map_or(Digest::from_bytes([0; 32]), Schema::digest),
            resolvers: Digest::from_bytes(blake3::derive_key("rhio collection resolvers v1", &resolvers)),
        }
    }

    /// Decides whether a decoded delta counts. The result depends on neither other deltas nor the resolvers.
    ///
    /// # Errors
    /// When it belongs to another collection, its author is no member, or a value breaks the schema.
    pub fn admit(&self, delta: &Delta) -> Result<(), Invalid> {
        if delta.collection != self.name {
            return Err(Invalid::new("", "the delta belongs to another collection"));
        }
        if !self.members.contains(&delta.id.author) {
            return Err(Invalid::new("", format!("the author {} is not a member", delta.id.author)));
        }
        if self.name == VOTES {
            check_vote(delta)?;
        }
        if let Some(schema) = &self.schema {
            schema.check_sets(&delta.set)?;
            schema.check_adds(&delta.add)?;
        }
        Ok(())
    }
}

fn check_vote(delta: &Delta) -> Result<(), Invalid> {
    let (observed, own) = (&delta.observed, delta.id.author.to_string());
    let mut names = delta.set.keys().chain(observed.properties.keys());
    let is_own = names.all(|name| name.strip_suffix(".validator").unwrap_or(name) == own)
        && observed.authors.iter().all(|author| author.0 == *delta.id.author.as_bytes());
    if !is_own || delta.op == DeltaOp::Delete || observed.sweep.is_some() || !delta.add.is_empty() {
        return Err(Invalid::new("", "a voter can only set or remove its own vote"));
    }
    if size(&delta.set) > MAX_VOTE_BYTES {
        return Err(Invalid::new("/properties", format!("a vote must not exceed {MAX_VOTE_BYTES} bytes")));
    }
    Ok(())
}
