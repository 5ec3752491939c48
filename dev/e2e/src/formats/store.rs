//! Saves and restores a NATS server's streams as files. Only these keep creation times and message timestamps, which rhio's
//! state refers to.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor;
use rhio_core::log::operation::{self, Operation};
use testkit::checker::Record;
use testkit::{Cluster, NatsOptions, RhioBuilder, eventually};

use crate::SOON;

/// Gives a node the key and the network id that the saved state belongs to. Without a `binary` it runs the current version.
pub fn identity(rhio: RhioBuilder, seed: u64, binary: Option<&Path>) -> RhioBuilder {
    let rhio = rhio.seed(seed).configure(|config| config.network_id = "fixtures".into());
    if let Some(binary) = binary { rhio.binary(binary) } else { rhio }
}

/// An author and a subscriber with such identities.
pub async fn pair(binary: Option<&Path>) -> (Cluster, Cluster) {
    let cluster = async |name, seed| Cluster::with(name, NatsOptions::new(), |rhio| identity(rhio, seed, binary)).await;
    let (mut a, mut b) = tokio::join!(cluster("author", 1), cluster("subscriber", 2));
    testkit::link(&mut a, &mut b);
    crate::expect_departures(&mut a);
    crate::expect_departures(&mut b);
    (a, b)
}

/// Stops the cluster's NATS server and copies its streams to `<folder>/<cluster's name>`. Its rhio must be stopped.
pub async fn save(cluster: &mut Cluster, folder: &Path) {
    // The ports of this run belong to other programs by the time the state is restored.
    let addresses = format!("$RHIO.{}.address.*", cluster.rhio.public_key());
    crate::stream(cluster, "RHIO").await.purge().filter(addresses).await.expect("it can be purged");
    cluster.nats.stop().await;
    copy_tree(&streams(cluster), &folder.join(cluster.rhio.name()));
}

/// Restarts the cluster's NATS server with the saved streams.
pub async fn restore(cluster: &mut Cluster, folder: &Path) {
    cluster.nats.stop().await;
    copy_tree(&folder.join(cluster.rhio.name()), &streams(cluster));
    cluster.nats.restart().await;
}

fn streams(cluster: &Cluster) -> PathBuf {
    cluster.nats.store_path().join("jetstream/$G/streams")
}

/// Leaves out empty folders, as git does.
fn copy_tree(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap_or_else(|e| panic!("cannot list {}: {e}", from.display())) {
        let entry = entry.expect("a directory entry");
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.is_dir() {
            copy_tree(&source, &target);
        } else {
            fs::create_dir_all(to).expect("the folder can be made");
            fs::copy(source, target).expect("the file can be copied");
        }
    }
}

/// Whether a message of the state stream is a descriptor or a commit in an old format.
pub fn is_old_format(record: &Record) -> bool {
    match record.subject.split('.').nth(2) {
        Some("catalog") => true,
        Some("log") => record.payload[0] < descriptor::VERSION,
        _ => first_operation(record).is_some_and(|raw| raw[0] < operation::VERSION),
    }
}

fn first_operation(record: &Record) -> Option<Bytes> {
    let is_commit = record.subject.split('.').nth(2) == Some("ops");
    is_commit.then(|| Commit::decode(record.payload.clone()).expect("a commit").operations.remove(0))
}

/// Waits until the state stream holds nothing in an old format, and none of the unsigned logs that a migration leaves.
pub async fn assert_old_logs_purged(cluster: &Cluster) {
    let is_unsigned = |raw| !Operation::read_stored(raw).expect("an operation").is_signed();
    let is_old = |record: &Record| is_old_format(record) || first_operation(record).is_some_and(is_unsigned);
    eventually!(SOON, format!("the old logs of {} to be purged", cluster.rhio.name()), {
        let records = crate::records(cluster, "RHIO").await;
        records.into_iter().find(is_old).map_or(Ok(()), |record| Err(format!("{} is left", record.subject)))
    });
}
