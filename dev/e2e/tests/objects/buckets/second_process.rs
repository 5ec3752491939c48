//! A subscriber deletes nothing while a second process with its key has stored later catalog entries. The tests store
//! those entries themselves.

use common::buckets::{Kind, delete, get, pair_of, put, wait_for_keys, wait_until_gone};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, publish, records, start};
use rhio_core::codec::Decoder;
use rhio_core::id::LogId;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use testkit::{Cluster, eventually};

const KEY: &str = "contested";

fn is_head(asked: &Asked) -> bool {
    asked.method == "HEAD" && asked.path.ends_with(KEY)
}

/// The subscriber has stored a delete, and waits for the HEAD that precedes it.
struct HeldDelete {
    a: Cluster,
    b: Cluster,
    proxy: S3Proxy,
    /// The subject of the subscriber's copy of the catalog.
    subject: String,
    last: Operation,
}

impl HeldDelete {
    async fn new() -> Self {
        let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
        let proxy = S3Proxy::of(&mut b).await;
        for key in [KEY, "other"] {
            put(&a, "out", key, key).await;
        }
        start(&mut a, &mut b).await;
        wait_for_keys(&b, "inbox", &[KEY, "other"]).await;
        proxy.set(|asked| if is_head(asked) { Fate::Hold } else { Fate::Pass });
        delete(&a, "out", KEY).await;
        let (subject, last) = eventually!(SOON, "the delete to be stored", {
            let record = records(&b, "RHIO").await.into_iter().rfind(|it| it.subject.contains(".ops.")).unwrap();
            let raw = Commit::decode(record.payload).unwrap().operations.pop().unwrap();
            let last = Operation::read_stored(raw).unwrap();
            matches!(last.entries(), [.., CatalogEntry::Delete(_)]).then_some((record.subject, last))
        });
        Self { a, b, proxy, subject, last }
    }

    fn subject_in(&self, log: LogId, subject: &str) -> String {
        subject.replace(&self.last.log().to_string(), &log.to_string())
    }

    /// Stores the descriptor of a later epoch.
    async fn begin_epoch(&self) -> LogId {
        let record = records(&self.b, "RHIO").await.into_iter().find(|it| it.subject.contains(".log.")).unwrap();
        let current = LogDescriptor::read(&mut Decoder::new(record.payload)).unwrap();
        let later = LogDescriptor { epoch: current.epoch + 1, ..current };
        publish(&self.b, &self.subject_in(later.id(), &record.subject), &[], later.encode()).await;
        later.id()
    }

    async fn append(&self, log: LogId, previous: Option<Head>) {
        let next = Operation::sign(self.a.rhio.signing_key(), log, previous, 1, self.last.body().clone());
        publish(&self.b, &self.subject_in(log, &self.subject), &[], Commit::own(next.raw().clone()).encode()).await;
    }

    async fn assert_is_retried(&self) {
        let before = self.proxy.count(is_head);
        self.proxy.heal();
        eventually!(SOON, "the delete to be retried", {
            assert!(get(&self.b, "inbox", KEY).await.is_some());
            self.proxy.count(is_head) >= before + 2
        });
    }
}

#[tokio::test]
async fn a_delete_waits_for_later_entries_of_its_epoch() {
    let held = HeldDelete::new().await;
    held.append(held.last.log(), Some(held.last.head())).await;
    held.assert_is_retried().await;
}

#[tokio::test]
async fn a_delete_waits_for_entries_of_a_later_epoch() {
    let held = HeldDelete::new().await;
    held.append(held.begin_epoch().await, None).await;
    held.assert_is_retried().await;
}

/// Another subscription to the same bucket may have begun it.
#[tokio::test]
async fn a_later_epoch_without_entries_holds_no_delete() {
    let held = HeldDelete::new().await;
    held.begin_epoch().await;
    held.proxy.heal();
    wait_until_gone(&held.b, "inbox", KEY).await;
}
