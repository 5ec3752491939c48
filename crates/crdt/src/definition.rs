//! What sites must agree on to have equal views.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::{Digest, PublicKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Properties;
use crate::delta::{Delta, DeltaOp};
use crate::error::{Invalid, Rejection};
use crate::resolver::Resolver;
use crate::schema::Schema;
use crate::value::size;

/// The built-in collection of votes. A member can change only the properties `<its key>` and `<its key>.validator`.
pub const VOTES: &str = "_votes";
/// Keeps one voter from filling the entity.
const MAX_VOTE_BYTES: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definition {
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
    pub fn resolver(&self, property: &str) -> Resolver {
        self.resolvers.get(property).copied().unwrap_or_default()
    }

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

    /// Checks that all of a delta counts, as that of a local write must: its collection, its author and its values.
    pub fn admit(&self, delta: &Delta) -> Result<(), Invalid> {
        self.check_origin(delta)?;
        self.check_values(delta)
    }

    /// Reduces a decoded delta to what counts: it drops each set that breaks the schema, with what that set observed, and each such
    /// add. It fails if nothing is left. The result depends on neither other deltas nor the resolvers.
    pub fn restrict(&self, delta: &mut Delta) -> Result<(), Rejection> {
        self.check_origin(delta)?;
        let (Some(schema), Err(invalid)) = (&self.schema, self.check_values(delta)) else { return Ok(()) };
        let alone = |name: &String, value: &Value| Properties::from_iter([(name.clone(), value.clone())]);
        let Delta { set, add, observed, .. } = delta;
        set.retain(|name, value| {
            let is_valid = schema.check_sets(&alone(name, value)).is_ok();
            if !is_valid {
                observed.properties.remove(name);
                observed.counters.remove(name);
            }
            is_valid
        });
        // Twins have equal adds but may differ in their sets, so an add must not depend on a set.
        add.retain(|name, value| schema.check_adds(&alone(name, value)).is_ok());
        if !delta.has_changes() {
            return Err(Rejection::Schema(invalid));
        }
        delta.dropped = Some(Box::new(invalid));
        Ok(())
    }

    fn check_origin(&self, delta: &Delta) -> Result<(), Rejection> {
        if delta.collection != self.name {
            return Err(Rejection::Collection);
        }
        if !self.members.contains(&delta.id.author) {
            return Err(Rejection::Author);
        }
        if self.name == VOTES { check_vote(delta).map_err(Rejection::Vote) } else { Ok(()) }
    }

    fn check_values(&self, delta: &Delta) -> Result<(), Invalid> {
        let Some(schema) = &self.schema else { return Ok(()) };
        schema.check_sets(&delta.set)?;
        schema.check_adds(&delta.add)
    }
}

fn check_vote(delta: &Delta) -> Result<(), Invalid> {
    let observed = &delta.observed;
    let own = delta.id.author.to_string();
    let mut names = delta.set.keys().chain(observed.properties.keys());
    let is_own = names.all(|name| name.strip_suffix(".validator").unwrap_or(name) == own)
        && observed.authors.iter().all(|author| author.0 == *delta.id.author.as_bytes());
    let only_sets = delta.op != DeltaOp::Delete && observed.sweep.is_none() && delta.add.is_empty();
    if !is_own || !only_sets || delta.format() > 1 {
        return Err(Invalid::new("", "a voter can only set or remove its own vote"));
    }
    if size(&delta.set) > MAX_VOTE_BYTES {
        return Err(Invalid::new("/properties", format!("a vote must not exceed {MAX_VOTE_BYTES} bytes")));
    }
    Ok(())
}
