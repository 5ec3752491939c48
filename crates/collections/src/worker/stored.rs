//! An entity's message in the index, and its value in the KV bucket.

use bytes::Bytes;
use rhio_crdt::{Definition, EntityState, Properties};
use serde::Serialize;

/// The part of NATS's `max_payload` that is left for headers.
const HEADER_ROOM: usize = 256;

/// An index message: `first` and `last` in little-endian, then the state unless it exceeds `max_payload`.
#[derive(Debug)]
pub(super) struct Stored {
    /// The stream sequence of the entity's first delta.
    pub(super) first: u64,
    /// That of its last one.
    pub(super) last: u64,
    /// `None` if it must be folded from the delta stream.
    pub(super) state: Option<EntityState>,
}

impl Stored {
    /// Returns the message, and the size of the encoded state.
    pub(super) fn encode(first: u64, state: &EntityState, max_payload: usize) -> (Bytes, usize) {
        let encoded = state.encode();
        let body: &[u8] = if encoded.len() + HEADER_ROOM <= max_payload { &encoded } else { &[] };
        ([&first.to_le_bytes(), &state.sequence.to_le_bytes(), body].concat().into(), encoded.len())
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (first, rest) = bytes.split_first_chunk()?;
        let (last, body) = rest.split_first_chunk()?;
        let state = if body.is_empty() { None } else { Some(EntityState::decode(body).ok()?) };
        Some(Self { first: u64::from_le_bytes(*first), last: u64::from_le_bytes(*last), state })
    }
}

#[derive(Serialize)]
struct Entity<'a> {
    id: &'a str,
    properties: &'a Properties,
}

/// The KV value of an entity, or `None` if it does not exist. One that exceeds `max_payload` gets a placeholder.
pub(super) fn view_value(state: &EntityState, definition: &Definition, max_payload: usize) -> Option<Bytes> {
    let entity = Entity { id: state.id(), properties: &state.resolved(definition)? };
    let value = serde_json::to_vec(&entity).ok().filter(|value| value.len() + HEADER_ROOM <= max_payload);
    let placeholder = || serde_json::json!({ "id": state.id(), "oversized": true }).to_string().into_bytes();
    Some(value.unwrap_or_else(placeholder).into())
}
