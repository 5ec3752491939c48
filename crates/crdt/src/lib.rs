//! Signed deltas and their order-independent fold into entities; free of IO.
//!
//! [`plan`] turns a [`Write`] into a [`Delta`], which travels as a [`SignedDelta`]. Every site checks it with
//! [`Definition::restrict`] and folds it into an [`EntityState`], from which the resolved and lossless views are read.
//! Times are microseconds since the Unix epoch. `docs/design/collections.md` describes the format and the fold.

mod decimal;
mod definition;
mod delta;
mod erasure;
mod error;
mod ids;
mod limits;
pub mod names;
mod plan;
mod reference;
mod reissue;
mod resolver;
mod schema;
mod seen;
mod state;
mod stored;
mod value;
mod write;

pub use definition::{Definition, Digests, VOTES};
pub use delta::signed::{FORMAT, SignedDelta};
pub use delta::{Delta, DeltaOp, Observed};
pub use erasure::{confirm_erasure, list_erased};
pub use error::{DecodeError, Invalid, Rejection, WriteError};
pub use ids::{DeltaId, Key, Token, check_id, entity_token, id_from_kv_key, kv_key};
pub use limits::*;
pub use plan::{check_import, plan};
pub use reference::{Reference, references, replace_references};
pub use reissue::{Reissues, SupersededAdds, complete_reissue};
pub use resolver::Resolver;
pub use schema::Schema;
pub use seen::Seen;
pub use state::view::{Change, Entry};
pub use state::{EntityState, KeyLookup};
pub use value::size as json_len;
pub use write::{Op, Write};

/// The properties of an entity, by name.
pub type Properties = serde_json::Map<String, serde_json::Value>;
