//! State that other versions of rhio have left.
//!
//! Each module has a scenario in two halves: a released daemon runs the first, and the current one must
//! finish it. Between them the state is kept in `dev/e2e/fixtures/state/<commit>`.

pub mod buckets;
pub mod features;
pub mod moves;
pub mod patterns;
pub mod standby;
pub mod store;
pub mod streams;

use std::path::{Path, PathBuf};

use async_nats::jetstream;
use futures_util::StreamExt;
use testkit::Cluster;

/// The error text for an unknown format.
pub const SAYS_SO: &str = "written by another version of rhio";

/// The checked-in state of a released commit.
pub fn fixture(commit: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/state").join(commit)
}

/// The executable of a released commit.
pub fn released(commit: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.servers/released").join(commit).join("rhio");
    assert!(path.is_file(), "{} is missing: scripts/released builds it", path.display());
    path
}

/// Where a test records the state of a commit: in `temporary`, or among the checked-in fixtures for `make state-fixtures`.
pub fn recording(commit: &str, temporary: &Path) -> PathBuf {
    std::env::var_os("RHIO_TEST_WRITE_FIXTURES").map_or_else(|| temporary.to_owned(), PathBuf::from).join(commit)
}

/// Gives every descriptor in a node's state stream a format version that this program does not know.
pub async fn use_unknown_format(cluster: &Cluster) {
    let context = jetstream::new(cluster.client().await);
    let stream = context.get_stream("RHIO").await.expect("a state stream");
    let filter_subject = format!("$RHIO.{}.log.>", cluster.rhio.public_key());
    let mut subjects = stream.info_with_subjects(filter_subject.clone()).await.expect("its subjects");
    let mut changed = 0;
    while let Some(found) = subjects.next().await {
        let (subject, _) = found.expect("a subject");
        let message = stream.get_last_raw_message_by_subject(&subject).await.expect("a descriptor");
        let mut payload = message.payload.to_vec();
        assert_eq!(payload[0], rhio_core::log::descriptor::VERSION);
        payload[0] += 1;
        stream.purge().filter(subject.clone()).await.expect("it can be purged");
        let sent = context.publish(subject, payload.into()).await.expect("it is sent");
        sent.await.expect("it is stored");
        changed += 1;
    }
    assert!(changed > 0, "no descriptor under {filter_subject}");
}
