//! Keeps a local mirror equal to a peer's stream.
//!
//! | module | job |
//! | --- | --- |
//! | [`worker`] | starts each session: creates the mirror, or checks that the source continues it |
//! | `author` | talks to the author |
//! | `feeding`, `feeder` | push the author's messages, and confirm that they are stored |
//! | `following` | runs beside them, and applies `removals`, the `local` settings and `consumers` |
//! | `comparison` | compares all messages by digest |
//! | `replace` | keeps a mirror's messages in another stream, so that it can be created again |

pub(crate) mod author;
pub(crate) mod comparison;
mod consumers;
mod feeder;
mod feeding;
mod following;
pub(crate) mod local;
pub(crate) mod removals;
mod replace;
mod session;
mod source_config;
pub mod worker;
