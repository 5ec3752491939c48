//! Buckets: a server that keeps what it acknowledged, apps that change what is in it, and what must hold of both.
//!
//! Requests to a bucket are carried out some time after they were sent, whatever becomes of the process meanwhile; they
//! or their answers get lost. Writes name what they replace (`If-Match`), as the daemon's do. Some listings leave a key
//! out, and some of the time a bucket answers as if it were empty, as one does whose disk is not mounted.
//!
//! Not modelled: uploads in parts, content as bytes (a number stands for it, and its hash for itself), servers that do not
//! know conditions, and an app's write between the HEAD of an object and its removal: S3 has no conditional delete.

pub mod apps;
pub mod checker;
pub mod client;
