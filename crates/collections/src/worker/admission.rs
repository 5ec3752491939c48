//! Decides which messages of the delta stream count.

use rhio_crdt::{DecodeError, Definition, Delta, DeltaId, Invalid, Rejection, SignedDelta};

use crate::store::{Record, Slot, Store};

/// The longest detail that is kept. It may quote a peer's property names.
const MAX_DETAIL_CHARS: usize = 640;

/// A message that does not count, or not in full.
#[derive(Debug)]
pub(crate) struct Rejected {
    /// Set if any copy of the delta would be rejected too, so fetching one is pointless.
    pub(super) id: Option<DeltaId>,
    /// The author and the kind of fault. The status shows it without a token.
    pub(super) reason: String,
    /// For the log: the entity and the path, but no value. Empty, or a suffix for `reason`.
    pub(super) detail: String,
    /// Set if it is a signed and correctly filed delta of this collection. It may hold values that are to be erased.
    pub(super) delta: Option<Box<Delta>>,
    /// Whether a member wrote it, and only the schema rejects it.
    pub(super) breaks_schema: bool,
}

impl Rejected {
    fn new(delta: &Delta, id: Option<DeltaId>, kind: &str, invalid: Option<&Invalid>) -> Self {
        let rule = invalid.map(|invalid| format!(", {invalid}")).unwrap_or_default();
        let detail = format!("; entity {:?}{rule}", delta.entity);
        let detail = detail.chars().filter(|c| !c.is_control()).take(MAX_DETAIL_CHARS).collect();
        let reason = format!("delta of {}: {kind}", delta.id.author.short());
        Self { id, reason, detail, delta: None, breaks_schema: false }
    }

    fn undecodable(error: &DecodeError) -> Self {
        let reason = match error {
            // The parser's message may quote a value.
            DecodeError::Malformed(_) => "it is not a well-formed delta".to_owned(),
            other => format!("it {other}"),
        };
        Self { id: None, reason, detail: String::new(), delta: None, breaks_schema: false }
    }

    /// The report for an admitted delta of which changes were dropped.
    pub(super) fn in_part(delta: &Delta) -> Option<Self> {
        let kind = "some of its changes break the schema; the others count";
        delta.dropped.as_deref().map(|invalid| Self::new(delta, None, kind, Some(invalid)))
    }
}

/// Verifies a message, and returns what counts of its delta.
pub(crate) fn admit(store: &Store, definition: &Definition, record: &Record) -> Result<Delta, Rejected> {
    let signed = SignedDelta::decode(record.payload.clone());
    let (mut delta, _) = signed.map_err(|error| Rejected::undecodable(&error))?.into_parts();
    if !store.is_filed_under(&record.subject, &Slot::of(&delta)) {
        return Err(Rejected::new(&delta, None, "its subject does not match its entity and key", None));
    }
    let Err(rejection) = definition.restrict(&mut delta) else { return Ok(delta) };
    let (id, invalid) = match &rejection {
        Rejection::Collection => (None, None),
        Rejection::Author => (Some(delta.id), None),
        Rejection::Vote(invalid) | Rejection::Schema(invalid) => (Some(delta.id), Some(invalid)),
    };
    let rejected = Rejected::new(&delta, id, &rejection.to_string(), invalid);
    let breaks_schema = matches!(rejection, Rejection::Schema(_));
    Err(Rejected { delta: id.map(|_| Box::new(delta)), breaks_schema, ..rejected })
}

/// The delta of a message that belongs to an entity, whether it counts or not.
pub(super) fn delta_of(admitted: &Result<Delta, Rejected>) -> Option<&Delta> {
    admitted.as_ref().map_or_else(|rejected| rejected.delta.as_deref(), Some)
}
