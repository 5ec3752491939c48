//! The steps of the changelog's "Changed defaults" that matter only before the upgrade, and the entries that each affects.
//!
//! The others concern a condition that any node can have, such as a missing `allow`. The check of that condition names them.

use std::collections::BTreeSet;

use rhio_config::{Config, S3Endpoint};
use rhio_core::settings::patterns::{is_pattern, overlap};
use rhio_core::settings::router::{Deletes, PublishBucket, SubscribeBucket};

/// The major and minor version that has changed these defaults.
const RELEASE: (u32, u32) = (0, 7);

/// Whether a daemon of this version has the steps ahead of it.
pub(super) fn apply_to(version: &str) -> bool {
    let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
    let major = numbers.next().flatten();
    let minor = numbers.next().flatten();
    major.zip(minor).is_some_and(|release| release < RELEASE)
}

/// A node's configuration, and what it has stored.
pub(super) struct Node<'a> {
    pub config: &'a Config,
    /// Its mirrors cannot tell their own requests from those of another standby.
    pub has_mirrors_without_domain: bool,
    /// A replica serves one of its subscriptions.
    pub is_behind_hub: bool,
    /// The destinations, by bucket and prefix, that are known to hold no `_SUCCESS`.
    pub unmarked: BTreeSet<(String, String)>,
}

/// Streams, subjects, buckets or their patterns.
type Names = BTreeSet<String>;

pub(super) struct Step {
    /// Its `name` in `rhio check --json`.
    pub name: &'static str,
    /// What happens after the upgrade.
    pub change: &'static str,
    pub remedy: &'static str,
    /// Empty if the node does not need the step.
    pub affects: fn(&Node) -> Names,
}

pub(super) const STEPS: &[Step] = &[
    Step {
        name: "wait",
        change: "`rhio wait` and its HTTP route fail for an empty target, an offline node, or one that follows deletes",
        remedy: "where a script deletes nothing after the wait, add --allow-empty or --strict=false",
        affects: publications,
    },
    Step {
        name: "local_writes",
        change: "local writes into a copy are published only after its promotion",
        remedy: "to write to a stream at both sites, add an entry with its exact name to 'publish.streams'",
        affects: wildcards_over_copies,
    },
    Step {
        name: "validators",
        change: "`rhio get`, /content and the S3 gateway refuse what 'require: valid' holds back",
        remedy: "have validators download the 'path' of the request",
        affects: |node| node.subscribed(|entry| entry.requires_valid),
    },
    Step {
        name: "open_files",
        change: "a file that is open for writing is replicated at its close, or after a minute",
        remedy: "if its content must arrive sooner, have the writer close it",
        affects: |node| node.published(|_| !node.has_s3_server()),
    },
    Step {
        name: "move_hub",
        change: "'move' deletes an original only once its hub runs 0.7 too",
        remedy: "upgrade the nodes in 'move.nodes' first",
        affects: |node| node.published(|entry| entry.moves.is_some()),
    },
    Step {
        name: "move_tables",
        change: "a hub holds a _SUCCESS while its folder has moved parts of an earlier run",
        remedy: "if jobs add parts to such folders, set 'commit_markers: []' on the hub's subscription",
        affects: |node| node.published(|entry| entry.moves.is_some()),
    },
    Step {
        name: "move_reserve",
        change: "'move' keeps a reserve of up to 128 MiB in blobs_dir",
        remedy: "leave room for it",
        affects: |node| node.published(|entry| entry.moves.is_some()),
    },
    Step {
        name: "move_stamp",
        change: "each hub of 'move' keeps the object '.rhio-probe-bucket-moves' beside the moved objects",
        remedy: "have the programs that empty the hub's bucket skip '.rhio-probe*'",
        affects: |node| node.published(|entry| entry.moves.is_some()),
    },
    Step {
        name: "move_probe",
        change: "'move' tests conditional deletes with an object of its own",
        remedy: "allow s3:PutObject on '.rhio-probe*' below the entry's prefix",
        affects: |node| node.published(|entry| entry.moves.is_some() && !entry.exclusive && node.has_s3_server()),
    },
    Step {
        name: "replaced_parts",
        change: "the old parts of an overwritten folder with a _SUCCESS move to '.rhio-replaced/'",
        remedy: "if jobs overwrite their folders, allow s3:DeleteObject at the destination",
        affects: destinations_of_jobs,
    },
    Step {
        name: "overwrites",
        change: "a mass overwrite is held until `rhio confirm-deletes`",
        remedy: "if a job regularly rewrites a fifth of the bucket, set 'overwrites: follow'",
        affects: |node| node.subscribed(|entry| entry.holds_overwrites() && entry.hold_overwrites.is_none()),
    },
    Step {
        name: "old_versions",
        change: "one object that goes back to an older version holds overwrites and deletes until `rhio confirm-deletes`",
        remedy: "if applications often put older files back, set 'overwrites: follow'",
        affects: |node| node.subscribed(SubscribeBucket::holds_rollbacks),
    },
    Step {
        name: "consumed_copies",
        change: "a destination that loses over a quarter of its copies reports deletes-held",
        remedy: "if an application consumes the copies, run `rhio confirm-deletes` once",
        affects: |node| node.subscribed(|entry| entry.local_bucket.is_some() && !entry.mirror),
    },
    Step {
        name: "relayed_deletes",
        change: "some deletes wait for the author's confirmation, which only a replica on 0.7 passes on",
        remedy: "upgrade the hub before this node",
        affects: |node| node.subscribed(|entry| entry.deletes == Deletes::Follow && node.is_behind_hub),
    },
    Step {
        name: "bucket_stamp",
        change: "a bucket with 'mirror' gets the object '.rhio-probe-bucket-stamp-*', which rhio rewrites often",
        remedy: "upgrade both sites, and with versioning expire that object's old versions",
        affects: |node| node.subscribed(|entry| entry.mirror),
    },
    Step {
        name: "shared_hub",
        change: "only new mirrors have subjects that no other standby shares",
        remedy: "if another standby of this author is a leaf node of the same NATS hub, delete the mirrors at one of \
                 them after its upgrade",
        affects: mirrors_with_shared_subjects,
    },
];

impl Node<'_> {
    fn has_s3_server(&self) -> bool {
        self.config.s3.as_ref().is_some_and(|s3| matches!(s3.endpoint, S3Endpoint::Server(_)))
    }

    fn published(&self, is_affected: impl Fn(&PublishBucket) -> bool) -> Names {
        let publish = &self.config.publish;
        let entries = publish.s3_buckets.iter().chain(&publish.bucket_patterns);
        entries.filter(|entry| is_affected(entry)).map(|entry| entry.bucket.clone()).collect()
    }

    fn subscribed(&self, is_affected: impl Fn(&SubscribeBucket) -> bool) -> Names {
        let subscribe = &self.config.subscribe;
        let entries = subscribe.s3_buckets.iter().chain(&subscribe.bucket_patterns);
        let name = |entry: &SubscribeBucket| entry.name.as_ref().unwrap_or(&entry.remote_bucket).clone();
        entries.filter(|entry| is_affected(entry)).map(name).collect()
    }
}

fn publications(node: &Node) -> Names {
    let publish = &node.config.publish;
    let mut names = node.published(|_| true);
    names.extend(publish.nats_subjects.iter().map(|entry| entry.stream.clone()));
    names.extend(publish.streams.iter().map(|entry| entry.selector.pattern.clone()));
    names
}

/// The published wildcards that also select the copies of other nodes' streams.
fn wildcards_over_copies(node: &Node) -> Names {
    let copying = || node.config.subscribe.streams.iter().filter(|entry| !entry.mirror);
    let published = node.config.publish.streams.iter().filter(|entry| !entry.mirror);
    let wildcards = published.map(|entry| &entry.selector.pattern).filter(|pattern| is_pattern(pattern));
    wildcards.filter(|pattern| copying().any(|entry| overlap(&entry.selector.pattern, pattern))).cloned().collect()
}

/// A folder needs no permission.
fn destinations_of_jobs(node: &Node) -> Names {
    let may_have_marker = |destination| !node.unmarked.contains(&destination);
    node.subscribed(|entry| {
        node.has_s3_server() && entry.sets_replaced_parts_aside() && entry.destination().is_some_and(may_have_marker)
    })
}

fn mirrors_with_shared_subjects(node: &Node) -> Names {
    let entries = node.config.subscribe.streams.iter().filter(|entry| entry.mirror && node.has_mirrors_without_domain);
    entries.map(|entry| entry.name.as_ref().unwrap_or(&entry.selector.pattern).clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const SERVER: &str = "s3: { endpoint: 'http://localhost:9000' }";
    const FOLDER: &str = "s3: { endpoint: 'file:///data' }";

    fn load(lines: &[&str]) -> Config {
        let text = lines.join("\n");
        rhio_config::load_text(&text, None, &Default::default(), &Default::default(), Path::new("")).unwrap().config
    }

    fn needed(node: &Node) -> Vec<&'static str> {
        STEPS.iter().filter(|step| !(step.affects)(node).is_empty()).map(|step| step.name).collect()
    }

    /// A node of whose storage nothing is known.
    fn node(config: &Config) -> Node<'_> {
        Node { config, has_mirrors_without_domain: true, is_behind_hub: false, unmarked: BTreeSet::new() }
    }

    fn steps(lines: &[&str]) -> Vec<&'static str> {
        needed(&node(&load(lines)))
    }

    fn subscription(keys: &str) -> String {
        format!("subscribe: {{ s3_buckets: [{{ node: a, remote_bucket: out, local_bucket: inbox, {keys} }}] }}")
    }

    #[test]
    fn only_earlier_releases_have_steps() {
        assert!(apply_to("0.6.0") && apply_to("0.1.0"));
        assert!(!apply_to(env!("CARGO_PKG_VERSION")) && !apply_to("0.10.0") && !apply_to("1.0.0"));
    }

    #[test]
    fn a_publication_has_the_steps_of_its_storage() {
        let plain = "publish: { s3_buckets: [out] }";
        let moving = "publish: { s3_buckets: [{ bucket: out, move: { nodes: [hub] } }] }";
        assert_eq!(steps(&[SERVER]), [""; 0]);
        assert_eq!(steps(&[SERVER, plain]), ["wait"]);
        assert_eq!(
            steps(&[SERVER, moving]),
            ["wait", "move_hub", "move_tables", "move_reserve", "move_stamp", "move_probe"]
        );
        assert_eq!(
            steps(&[FOLDER, moving]),
            ["wait", "open_files", "move_hub", "move_tables", "move_reserve", "move_stamp"]
        );
    }

    #[test]
    fn a_stated_overwrite_policy_needs_no_step() {
        assert_eq!(steps(&[FOLDER, &subscription("backup_prefix: .old/")]), ["overwrites", "consumed_copies"]);
        for policy in ["hold", "follow"] {
            let stated = subscription(&format!("backup_prefix: .old/, overwrites: {policy}"));
            assert_eq!(steps(&[FOLDER, &stated]), ["consumed_copies"]);
        }
        assert_eq!(steps(&[FOLDER, &subscription("deletes: follow, overwrites: follow")]), ["consumed_copies"]);
    }

    #[test]
    fn parts_are_replaced_only_where_deletes_are_kept_beside_a_marker() {
        let keeping = subscription("deletes: keep");
        assert_eq!(steps(&[SERVER, &keeping]), ["replaced_parts", "consumed_copies"]);
        assert_eq!(steps(&[SERVER, &subscription("deletes: follow")]), ["old_versions", "consumed_copies"]);
        assert_eq!(steps(&[SERVER, &subscription("commit_markers: []")]), ["consumed_copies"]);
        let unmarked = BTreeSet::from([("inbox".to_owned(), String::new())]);
        assert_eq!(needed(&Node { unmarked, ..node(&load(&[SERVER, &keeping])) }), ["consumed_copies"]);
    }

    #[test]
    fn a_hub_matters_only_to_those_that_follow_deletes() {
        for (policy, is_needed) in [("follow", true), ("keep", false)] {
            let config = load(&[FOLDER, &subscription(&format!("deletes: {policy}"))]);
            assert_eq!(needed(&Node { is_behind_hub: true, ..node(&config) }).contains(&"relayed_deletes"), is_needed);
        }
    }

    #[test]
    fn only_a_wildcard_withholds_local_writes() {
        let copies = "subscribe: { streams: [{ node: a, match: 'orders*' }] }";
        assert_eq!(steps(&[copies, "publish: { streams: [{ match: '*' }] }"]), ["wait", "local_writes"]);
        assert_eq!(steps(&[copies, "publish: { streams: [{ match: orders }, { match: 'logs*' }] }"]), ["wait"]);
    }
}
