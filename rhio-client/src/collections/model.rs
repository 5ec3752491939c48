//! The types in a node's responses about collections: entities, deltas and erasures.

use std::collections::BTreeMap;
use std::fmt;

use rhio_core::id::PublicKey;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The properties of an entity without a type of its own.
pub type Properties = Map<String, Value>;

/// The lossless view: every live value of each property.
pub type Lossless = BTreeMap<String, Vec<Candidate>>;

/// An entity and its version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Entity<T = Properties> {
    /// Its id.
    pub id: String,
    /// Its properties.
    pub properties: T,
    /// For [`Write::if_match`](super::Write::if_match).
    pub version: Version,
}

/// An entity of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Listed<T = Properties> {
    /// Its id.
    pub id: String,
    /// Its properties.
    pub properties: T,
}

/// An entity of an export.
#[cfg(feature = "commands")]
#[derive(Deserialize)]
pub(crate) struct Exported {
    #[serde(flatten)]
    pub entity: Listed,
    /// Why an import would refuse it.
    pub import_error: Option<String>,
}

/// An entity's version: its ETag without the quotes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Version(String);

impl From<&str> for Version {
    /// Takes a version or an ETag. A proxy that compresses a response marks its ETag as weak.
    fn from(text: &str) -> Self {
        Self(text.trim_start_matches("W/").trim_matches('"').to_owned())
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// One live value of a property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Candidate {
    /// The value that was set, or what was added.
    pub value: Value,
    /// How it was written.
    pub op: Op,
    /// The key of the node that wrote it.
    pub author: PublicKey,
    /// The author's name on the queried node.
    pub node: Option<String>,
    /// When it was written, in RFC 3339.
    pub time: String,
    /// The id of its delta.
    pub delta: String,
    /// Whether it conflicts with another value.
    pub concurrent: bool,
}

/// How a value was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Op {
    /// It supersedes the values that its author had seen.
    Set,
    /// It adds to a `counter`, a `sum` or a `union`.
    Add,
    /// An operation of a newer node.
    #[serde(other)]
    Unknown,
}

/// One signed change of an entity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Delta {
    /// Its id.
    pub id: String,
    /// The entity that it changes.
    pub entity: String,
    /// The key of the node that wrote it.
    pub author: PublicKey,
    /// The author's name on the queried node.
    pub node: Option<String>,
    /// When it was written, in RFC 3339.
    pub time: String,
    /// What it does to the entity.
    pub op: DeltaOp,
    /// The properties that it sets.
    pub set: Properties,
    /// What it adds to `counter`, `sum` and `union` properties.
    pub add: Properties,
    /// The properties that it removes.
    pub remove: Vec<String>,
    /// The elements that it removes from `union` properties.
    #[serde(default)]
    pub remove_elements: Properties,
}

/// What a delta does to its entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DeltaOp {
    /// Creates or changes it.
    Write,
    /// Deletes it.
    Delete,
    /// Only records the idempotency key of a write that changed nothing.
    Noop,
    /// Erases its values and history.
    Erase = 4,
    /// Lists erased deltas that its author deletes.
    Purge = 5,
    /// Confirms that its author has carried out an erasure.
    Confirm = 6,
    /// An operation of a newer node.
    // Serde needs it last, and casts need the discriminant that it was released with.
    #[serde(other)]
    Unknown = 3,
}

/// An erasure of an entity, and which members have carried it out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Erasure {
    /// The entity's id.
    pub id: String,
    /// When it was erased, in RFC 3339.
    pub erased: String,
    /// The names of the members that have confirmed. The queried node counts as a member.
    pub confirmed: Vec<String>,
    /// The names of the other members.
    pub pending: Vec<String>,
}

impl Erasure {
    /// Whether every member has confirmed.
    pub fn is_complete(&self) -> bool {
        self.pending.is_empty()
    }
}

/// A collection of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CollectionInfo {
    /// Its name.
    pub name: String,
    /// The other fields, such as its state and members.
    #[serde(flatten)]
    pub details: Map<String, Value>,
}
