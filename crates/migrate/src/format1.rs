//! Format 1 of the state stream, which release 0.1 wrote.
//!
//! It differs from the current format in its descriptors, and so in the ids of its logs, and in its operations. Commits,
//! the progress in a catalog and the ids of subscriptions are the same.

pub mod descriptor;
pub mod operation;

use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::log::descriptor::Kind;
use rhio_nats::state::{StateError, StateMessage, StateStore};

/// The first byte of descriptors, operations and bodies.
const VERSION: u8 = 1;

/// The next descriptor to migrate. Message logs come first, because purging an own one frees storage.
pub async fn next_descriptor(state: &StateStore) -> Result<Option<(Kind, StateMessage)>, StateError> {
    // Current descriptors share these subjects, but are all newer: 0.1 cannot run after a later release.
    let oldest = state.oldest_under("log.*.*").await?;
    if let Some(message) = oldest.filter(|message| message.payload.first() == Some(&VERSION)) {
        return Ok(Some((Kind::Messages, message)));
    }
    Ok(state.oldest_under("catalog.*.*").await?.map(|message| (Kind::Bucket, message)))
}

fn read_version(reader: &mut Decoder, what: &'static str) -> Result<(), DecodeError> {
    match reader.u8("version")? {
        VERSION => Ok(()),
        got => Err(DecodeError::Version { what, got, known: VERSION }),
    }
}
