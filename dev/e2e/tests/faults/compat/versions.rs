//! The daemons under test, and nodes that change between them.

use std::path::PathBuf;

use common::buckets::Kind;
use common::formats::released;
use testkit::{Cluster, NatsOptions, Rhio, RhioBuilder};

pub const RELEASED_COMMIT: &str = "c9770d0b";

/// A version of the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// [`RELEASED_COMMIT`].
    V0_6,
    /// The working tree, or what `RHIO_BIN` names.
    Current,
    /// The working tree's debug build, whatever `RHIO_BIN` names.
    CurrentWithFailPoints,
}

impl Version {
    /// The executable.
    pub fn binary(self) -> PathBuf {
        match self {
            Self::V0_6 => released(RELEASED_COMMIT),
            Self::Current => testkit::find_rhio().unwrap(),
            Self::CurrentWithFailPoints => common::built_rhio(),
        }
    }
}

/// A cluster whose rhio can [`switch`] versions. It does not run yet.
pub async fn cluster(name: &str, kind: Kind, version: Version) -> Cluster {
    let mut cluster = common::buckets::cluster(name, kind).await;
    let s3 = cluster.rhio.config.s3.clone().expect("buckets");
    // A symbolic link in the node's working directory.
    cluster.rhio = Rhio::builder(name).nats(&cluster.nats).s3(s3).binary("./rhio").open_api().build();
    common::expect_departures(&mut cluster);
    link(&cluster, version);
    cluster
}

/// A site on 0.6 with an S3 server and a leaf node port, as its guides have it: without `access`. It does not run yet.
pub async fn site_of_0_6(name: &str) -> Cluster {
    let switchable = |rhio: RhioBuilder| rhio.binary("./rhio");
    let mut site = Cluster::try_with_s3(name, NatsOptions::new().leaf_listener(), switchable).await.unwrap();
    let leaf = site.nats.leaf_url().replace("nats-leaf://", "");
    site.rhio.rewrite_config(|config| {
        config.access = None;
        config.nats_lines = format!("  leaf_endpoint: '{leaf}'");
    });
    common::expect_restarts(&mut site);
    link(&site, Version::V0_6);
    site
}

/// Stops the node with SIGTERM, and starts another version with the same key, configuration and state.
pub async fn switch(cluster: &mut Cluster, version: Version) {
    if cluster.rhio.is_running() {
        assert_eq!(cluster.rhio.terminate().await.code(), Some(0));
    }
    link(cluster, version);
    cluster.start().await;
    let running = std::fs::read_link(format!("/proc/{}/exe", cluster.rhio.process_id())).unwrap();
    assert_eq!(running.parent(), version.binary().canonicalize().unwrap().parent());
}

/// Replaces the executable, and so the CLI. A running daemon keeps its version.
pub fn link(cluster: &Cluster, version: Version) {
    let (link, next) = (cluster.rhio.folder().join("rhio"), cluster.rhio.folder().join("rhio.new"));
    std::os::unix::fs::symlink(version.binary(), &next).unwrap();
    std::fs::rename(next, link).unwrap();
}
