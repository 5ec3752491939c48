//! The read-only S3 gateway. Its wire format is in `rhio_blobs::bucket::s3::gateway`.
//!
//! | module | job |
//! | --- | --- |
//! | `server` | authenticates a request, bounds those in flight, and runs it here or at the leader |
//! | `listing`, `object` | the operations on a bucket and on an object |
//! | `response` | errors, and the headers that every response has |

mod listing;
mod object;
mod response;
mod server;

pub use response::{HOST_ID, host_id};
pub use server::{router, with_forwarded_route};
