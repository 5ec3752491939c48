//! Applications at two sites change the same keys of a bucket with `mirror`, whose storage is restored from backups.

use std::collections::BTreeMap;

use common::buckets::{content, delete, now, put};
use common::{SOON, entries, finish};
use serde_json::json;
use testkit::{Cluster, eventually};

use super::storage::{Backup, FILES, Storage, contents};

#[derive(Clone, Copy, Debug)]
enum Step {
    Change,
    Crash,
    /// Both sites change objects after a backup, which is then restored.
    RollBack,
}

struct Run {
    sites: [Cluster; 2],
    rng: fastrand::Rng,
    model: BTreeMap<String, Vec<u8>>,
}

impl Run {
    async fn change(&mut self, site: usize) {
        let key = format!("k{}", self.rng.u8(..4));
        if self.rng.u8(..3) == 0 && self.model.remove(&key).is_some() {
            println!("  delete {key} at {site}");
            delete(&self.sites[site], FILES, &key).await;
        } else {
            println!("  put {key} at {site}");
            let version = content(self.rng.u64(..), self.rng.usize(100..3000));
            put(&self.sites[site], FILES, &key, version.clone()).await;
            self.model.insert(key, version);
        }
    }

    async fn has_model(&self, site: &Cluster, bucket: &str) -> Result<(), String> {
        let mut found = contents(site, bucket).await;
        found.retain(|key, _| !key.starts_with('.'));
        let differs = |key: &&String| found.get(*key) != self.model.get(*key);
        let wrong: Vec<_> = found.keys().chain(self.model.keys()).filter(differs).collect();
        if wrong.is_empty() { Ok(()) } else { Err(format!("{wrong:?} differ at {}", site.rhio.name())) }
    }

    async fn converge(&self) {
        for site in &self.sites {
            eventually!(SOON, "the applications' versions", self.has_model(site, FILES).await);
        }
        // An edit of a version that its site has not published yet would be a conflict.
        for site in &self.sites {
            eventually!(SOON, "equal catalogs", {
                let output = site.rhio.cli(&["verify", "docs"]).await;
                if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
            });
        }
    }

    async fn roll_back(&mut self, site: usize) {
        self.sites[site].rhio.terminate().await;
        let backup = Backup::take(&self.sites[site]).await;
        self.sites[site].start().await;
        for changed in [0, 1, 0, 1] {
            self.change(changed).await;
            self.converge().await;
        }
        self.sites[site].rhio.kill();
        backup.restore(&self.sites[site]).await;
        self.sites[site].start().await;
    }
}

fn configure(site: &mut Cluster, storage: Storage, peer: &Cluster) {
    let subscribed = storage.entry(json!({
        "name": "docs", "node": peer.rhio.name(), "remote_bucket": FILES, "local_bucket": FILES, "mirror": true,
        "deletes": "follow", "backup_prefix": ".old/",
    }));
    let published = storage.entry(json!({"bucket": FILES}));
    entries::configure(
        site,
        &[peer],
        &json!({"publish": {"s3_buckets": [published]}, "subscribe": {"s3_buckets": [subscribed]}}),
    );
    site.rhio.allow_events(["bucket-rolled-back", "destination_bucket_deleted", "bucket-missing", "object-key-taken"]);
    site.rhio.allow_events(["object-missed", "object_repaired"]);
}

pub async fn run(first: Storage, second: Storage) {
    let (mut a, mut b) = tokio::join!(first.site("a"), second.site("b"));
    configure(&mut a, first, &b);
    configure(&mut b, second, &a);
    common::start(&mut a, &mut b).await;

    let mut run = Run { sites: [a, b], rng: super::rng(), model: BTreeMap::new() };
    for (site, key) in run.sites.iter().zip(["from-a", "from-b"]) {
        put(site, FILES, key, key).await;
        run.model.insert(key.to_owned(), key.into());
    }
    run.converge().await;
    for step in super::script(&mut run.rng, &[Step::Change, Step::Crash, Step::RollBack]) {
        let site = run.rng.usize(..2);
        println!("{step:?} at {site}");
        match step {
            Step::Change => run.change(site).await,
            Step::RollBack => run.roll_back(site).await,
            Step::Crash => {
                // An edit that a crash interrupts may end as a conflict, which leaves the sites different.
                let key = format!("new{}", run.rng.u32(..));
                put(&run.sites[run.rng.usize(..2)], FILES, &key, key.clone()).await;
                run.model.insert(key.clone(), key.into());
                run.sites[site].rhio.kill();
                run.sites[site].start().await;
            }
        }
        run.converge().await;
    }

    // A restore gives the whole bucket, or fails.
    for site in &run.sites {
        site.create_bucket("restored").await;
        eventually!(SOON, "a restore", {
            let output = site.rhio.cli(&["restore", "docs", "--at", &now(), "--to", "restored"]).await;
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
        assert_eq!(run.has_model(site, "restored").await, Ok(()));
    }
    run.converge().await;
    let [a, b] = run.sites;
    finish(a, b).await;
}
