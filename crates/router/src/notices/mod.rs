//! Exchanges [notices](rhio_replication::notices) with peers, and turns them into status. A notice says that an error
//! blocks a publication, or that the publication skips items which were replicated into its source from a third node.
//!
//! The publishing node sends its notices to each subscriber whenever they change. Skipped items are no problem for a
//! subscriber that is the third node, or also subscribes to it, as in a two-way pair or a mesh. So the subscriber
//! reports back which of them it really lacks, and both sides warn only of those.

mod collect;
mod exchange;
mod warnings;

pub use collect::{bucket_scope, refresh, stream_scope};
pub use exchange::{run, serve};
pub use warnings::{NoticeSnapshot, SkipWarning, annotate};
