//! Streams that rhio creates for its own data: logs, tables with one message per subject, and KV buckets.
//!
//! | module | job |
//! | --- | --- |
//! | `spec` | the configuration that is created, and the check of an existing one |
//! | `stream` | opening, pipelined reads, scans and purges |
//! | `writer` | pipelined publishes on a connection that never reconnects |

mod error;
mod spec;
mod stream;
mod writer;

pub use error::Error;
pub use spec::{Layout, Spec};
pub use stream::{ManagedStream, StreamInfo};
pub use writer::{Put, Rejection, Writer, publish};

pub use crate::jetstream::wire::Lookup;
