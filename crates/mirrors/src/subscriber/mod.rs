//! Keeps a local mirror equal to a peer's stream.
//!
//! | module | job |
//! | --- | --- |
//! | [`worker`] | starts each session: creates the mirror, or checks that the source continues it |
//! | `author` | talks to the author |
//! | `feeding`, `feeder` | push the author's messages, and confirm that they are stored |
//! | `following` | runs beside them, and applies `removals`, the `local` settings and `consumers` |
//! | `receipts` | tells the author how far the mirror is complete |
//! | `comparison` | compares all messages by digest |
//! | `replace` | keeps a mirror's messages in another stream, so that it can be created again |
//! | `succession`, `demotion` | decide whether a demoted stream gives way to a mirror, and replace it |
//! | `refill` | fills that mirror from the site's own copy |

pub(crate) mod author;
pub(crate) mod comparison;
pub(crate) mod consumers;
mod demotion;
mod feeder;
mod feeding;
mod following;
pub(crate) mod local;
mod local_reader;
mod receipts;
mod refill;
pub(crate) mod removals;
mod replace;
mod session;
pub(crate) mod source_config;
mod succession;
pub mod worker;
