//! The frames of a mirror's session. The mirrors crate defines their payloads.

/// The kind of the subscriber's frames, the first of which opens the session.
pub const REQUEST: u8 = 52;
/// The kind of the author's frames.
pub const RESPONSE: u8 = 53;
