//! The server side of S3's wire format, for the read-only gateway. No IO. Not part of the public API.

mod auth;
mod dates;
mod document;
mod error;
mod head;
mod operation;
mod response;
#[cfg(test)]
mod tests;

pub use auth::authenticate;
pub use dates::{http_date, parse_http_date};
pub use error::{Code, S3Error};
pub use head::{RequestHead, without_signature};
pub use operation::{BucketsRequest, ListRequest, ObjectRequest, Operation, parse};
pub use response::{ListedObject, REGION, buckets_xml, etag, location_xml, object_headers, objects_xml};
