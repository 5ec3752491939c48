//! The daemons under test, and nodes that change between them.

use std::path::PathBuf;

use common::buckets::Kind;
use common::formats::released;
use testkit::{Cluster, NatsOptions, Rhio, RhioBuilder};

/// A version of the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// `f4e52a8`, the first release. It writes format 1 and does not replicate with the others.
    V0_1,
    /// `1b73891`.
    V0_2,
    /// `30392df9`.
    V0_3,
    /// `dbe26184`.
    V0_4,
    /// `1057764b`.
    V0_5,
    /// `c9770d0b`.
    V0_6,
    /// The working tree, or what `RHIO_BIN` names.
    Current,
    /// The working tree's debug build, whatever `RHIO_BIN` names.
    CurrentWithFailPoints,
}

impl Version {
    /// The released commit.
    pub fn commit(self) -> Option<&'static str> {
        match self {
            Self::V0_1 => Some("f4e52a8"),
            Self::V0_2 => Some("1b73891"),
            Self::V0_3 => Some("30392df9"),
            Self::V0_4 => Some("dbe26184"),
            Self::V0_5 => Some("1057764b"),
            Self::V0_6 => Some("c9770d0b"),
            Self::Current | Self::CurrentWithFailPoints => None,
        }
    }

    /// The executable.
    pub fn binary(self) -> PathBuf {
        match self.commit() {
            Some(commit) => released(commit),
            None if self == Self::Current => testkit::find_rhio().unwrap(),
            None => common::built_rhio(),
        }
    }
}

/// Makes a test of each function for one release, in a module of this name.
macro_rules! with_release {
    ($module:ident, $version:ident, $($test:ident),+ $(,)?) => {
        mod $module {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                #[ignore = "needs the released binary: make test-compat"]
                async fn $test() {
                    super::$test($crate::compat::versions::Version::$version).await;
                }
            )+
        }
    };
}
pub(crate) use with_release;

/// Makes a test of each function for each release that replicates with the current version.
macro_rules! with_each_release {
    ($($test:ident),+ $(,)?) => {
        $crate::compat::versions::with_releases_before_0_5!($($test),+);
        $crate::compat::versions::with_release!(v0_5, V0_5, $($test),+);
        $crate::compat::versions::with_release!(v0_6, V0_6, $($test),+);
    };
}
pub(crate) use with_each_release;

/// The same for those that lack patterns and metered links.
macro_rules! with_releases_before_0_5 {
    ($($test:ident),+ $(,)?) => {
        $crate::compat::versions::with_release!(v0_2, V0_2, $($test),+);
        $crate::compat::versions::with_release!(v0_3, V0_3, $($test),+);
        $crate::compat::versions::with_release!(v0_4, V0_4, $($test),+);
    };
}
pub(crate) use with_releases_before_0_5;

/// A cluster whose rhio can [`switch`] versions. It does not run yet.
pub async fn cluster(name: &str, kind: Kind, version: Version) -> Cluster {
    let mut cluster = common::buckets::cluster(name, kind).await;
    let mut s3 = cluster.rhio.config.s3.clone().expect("buckets");
    if version == Version::V0_1 {
        // It does not know this key.
        s3.settle = None;
    }
    // A symbolic link in the node's working directory.
    cluster.rhio = Rhio::builder(name).nats(&cluster.nats).s3(s3).binary("./rhio").build();
    common::expect_departures(&mut cluster);
    // The same events from released binaries, which log no codes.
    for text in [
        "can't reach node",
        "not connected to",
        "has no more of them than there are here",
        "does not keep up with the author",
    ] {
        cluster.rhio.allow_text(text);
    }
    install(&mut cluster, version);
    cluster
}

/// A site on 0.6 with an S3 server and a leaf node port, as its guides have it: without `access`. It does not run yet.
pub async fn site_of_0_6(name: &str) -> Cluster {
    let switchable = |rhio: RhioBuilder| rhio.binary("./rhio");
    let mut site = Cluster::try_with_s3(name, NatsOptions::new().leaf_listener(), switchable).await.unwrap();
    let leaf = site.nats.leaf_url().replace("nats-leaf://", "");
    site.rhio.set_env("RHIO_BIND_ADDRESS", "127.0.0.1");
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
    install(cluster, version);
    cluster.start().await;
    let running = std::fs::read_link(format!("/proc/{}/exe", cluster.rhio.process_id())).unwrap();
    assert_eq!(running.parent(), version.binary().canonicalize().unwrap().parent());
}

/// Replaces the executable, and so the CLI. A running daemon keeps its version.
pub fn install(cluster: &mut Cluster, version: Version) {
    // Released versions are open by default, and the early ones refuse the variable.
    match version {
        Version::Current | Version::CurrentWithFailPoints => cluster.rhio.set_env("RHIO_API__REQUIRE_TOKEN", "false"),
        _ => cluster.rhio.remove_env("RHIO_API__REQUIRE_TOKEN"),
    }
    link(cluster, version);
}

/// Like [`install`], with that version's defaults.
pub fn link(cluster: &Cluster, version: Version) {
    let (link, next) = (cluster.rhio.folder().join("rhio"), cluster.rhio.folder().join("rhio.new"));
    std::os::unix::fs::symlink(version.binary(), &next).unwrap();
    std::fs::rename(next, link).unwrap();
}
