//! The entries that a resource adds to the daemon's configuration.

use serde_json::{Value, json};

use super::Problem;
use super::extra::extend_entry;
use crate::api::{
    Configuration, EntryNames, Kind, Resource, StoreSpec, StoreSubscriptionSpec, StreamSpec, StreamSubscriptionSpec,
    SubscriptionSpec,
};

const EXTRA: &str = "spec.extraConfig";

/// One publication or subscription.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Identifies it in the daemon's status.
    pub id: EntryId,
    /// The item of `config.yaml`.
    pub config: Value,
    /// A likely mistake that does not keep it from running.
    pub warning: Option<Problem>,
    /// The keys of `config` that come from `extraConfig`.
    pub(super) extra_keys: Vec<String>,
}

impl Entry {
    fn new(id: EntryId, mut config: Value, list: &str, extra: &[(&str, Option<&Value>)]) -> Result<Self, Problem> {
        let extra_keys = extend_entry(&mut config, list, extra)?;
        Ok(Self { id, config, warning: None, extra_keys })
    }
}

/// The fields that identify an entry of the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EntryId {
    /// The kind of resource that declares it.
    pub kind: Kind,
    /// The subject filter, or the author's bucket.
    pub name: String,
    /// The local stream or bucket; empty for a subscription to a catalog alone.
    pub local: String,
    /// The author's public key in lower case; empty for a publication.
    pub author: String,
    /// What a bucket subscription's local keys start with.
    pub scope: String,
}

impl EntryId {
    fn new(kind: Kind, name: &str, local: &str, author: &str) -> Self {
        Self { kind, name: name.into(), local: local.into(), author: author.into(), scope: String::new() }
    }

    /// Its naming fields in a resource's status.
    pub fn names(&self) -> EntryNames {
        let name = Some(self.name.clone());
        let local = Some(self.local.clone()).filter(|it| !it.is_empty());
        let base = EntryNames { source: Some(self.author.clone()).filter(|key| !key.is_empty()), ..Default::default() };
        match self.kind {
            Kind::Store => EntryNames { bucket: name, ..base },
            Kind::StoreSubscription => EntryNames { remote_bucket: name, local_bucket: local, ..base },
            _ => EntryNames { subject: name, stream: local, ..base },
        }
    }
}

/// Where a kind's entries are in the configuration and in the spec.
#[derive(Clone, Copy)]
pub(super) struct List {
    pub kind: Kind,
    pub section: &'static str,
    pub key: &'static str,
    pub field: &'static str,
}

pub(super) const LISTS: [List; 4] = [
    List { kind: Kind::Stream, section: "publish", key: "nats_subjects", field: "subjects" },
    List { kind: Kind::Store, section: "publish", key: "s3_buckets", field: "buckets" },
    List { kind: Kind::StreamSubscription, section: "subscribe", key: "nats_subjects", field: "subscriptions" },
    List { kind: Kind::StoreSubscription, section: "subscribe", key: "s3_buckets", field: "buckets" },
];

/// The entries of a resource. Fails if its spec is malformed, or needs something that the service lacks.
pub fn entries(resource: &Resource, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    let entries = match resource.kind {
        Kind::Service => Vec::new(),
        Kind::Stream => published_subjects(&resource.spec()?, service)?,
        Kind::Store => published_buckets(&resource.spec()?, service)?,
        Kind::StreamSubscription => subscribed_subjects(&resource.spec()?, service)?,
        Kind::StoreSubscription => subscribed_buckets(&resource.spec()?, service)?,
    };
    let has_buckets = matches!(resource.kind, Kind::Store | Kind::StoreSubscription)
        && entries.iter().any(|entry| !entry.id.local.is_empty());
    if has_buckets && service.s3.is_none() {
        return Err(Problem::invalid("buckets need spec.configuration.s3 in the RhioService"));
    }
    Ok(entries)
}

fn published_subjects(spec: &StreamSpec, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    let entries = spec.subjects.iter().map(|subject| {
        let id = EntryId::new(Kind::Stream, subject, &spec.stream_name, "");
        let config =
            json!({"subject": subject, "stream": spec.stream_name, "allow": spec.allow, "consumers": spec.consumers});
        let entry = Entry::new(id, config, "publish.nats_subjects", &[(EXTRA, spec.extra_config.as_ref())]);
        entry.map(|entry| Entry { warning: unknown_reader(spec.allow.as_deref(), service), ..entry })
    });
    entries.collect()
}

fn published_buckets(spec: &StoreSpec, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    let entries = spec.buckets.iter().map(|bucket| {
        let id = EntryId::new(Kind::Store, bucket, bucket, "");
        let config = json!({"bucket": bucket, "prefix": spec.prefix, "exclude": spec.exclude, "allow": spec.allow});
        let entry = Entry::new(id, config, "publish.s3_buckets", &[(EXTRA, spec.extra_config.as_ref())]);
        entry.map(|entry| Entry { warning: unknown_reader(spec.allow.as_deref(), service), ..entry })
    });
    entries.collect()
}

fn subscribed_subjects(spec: &StreamSubscriptionSpec, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    let author = author(&spec.common, service)?;
    let entries = spec.subscriptions.iter().enumerate().map(|(index, item)| {
        let id = EntryId::new(Kind::StreamSubscription, &item.subject, &item.stream, &author);
        let config = json!({
            "name": item.name,
            "node": null,
            "public_key": author,
            "subject": item.subject,
            "stream": item.stream,
            "local_subject": item.local_subject,
            "start": item.start,
            "exclusive": item.exclusive,
            "deduplicate": item.deduplicate,
            "strict_order": item.strict_order,
            "create": item.create,
            "consumers": item.consumers,
            "paused": spec.common.paused,
        });
        let own = format!("spec.subscriptions[{index}].extraConfig");
        let extra = [(EXTRA, spec.common.extra_config.as_ref()), (own.as_str(), item.extra_config.as_ref())];
        Entry::new(id, config, "subscribe.nats_subjects", &extra)
    });
    entries.collect()
}

fn subscribed_buckets(spec: &StoreSubscriptionSpec, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    let author = author(&spec.common, service)?;
    let entries = spec.buckets.iter().enumerate().map(|(index, item)| {
        let local = item.local_bucket.as_deref().unwrap_or_default();
        let id = EntryId {
            scope: item.local_prefix.iter().chain(&item.prefix).map(String::as_str).collect(),
            ..EntryId::new(Kind::StoreSubscription, &item.remote_bucket, local, &author)
        };
        let config = json!({
            "name": item.name,
            "node": null,
            "public_key": author,
            "remote_bucket": item.remote_bucket,
            "local_bucket": item.local_bucket,
            "prefix": item.prefix,
            "local_prefix": item.local_prefix,
            "backup_prefix": item.backup_prefix,
            "deletes": item.deletes,
            "paused": spec.common.paused,
        });
        let own = format!("spec.buckets[{index}].extraConfig");
        let extra = [(EXTRA, spec.common.extra_config.as_ref()), (own.as_str(), item.extra_config.as_ref())];
        Entry::new(id, config, "subscribe.s3_buckets", &extra)
    });
    entries.collect()
}

/// Whether an item of `allow` is a public key. A name is shorter.
pub(super) fn is_key(reader: &str) -> bool {
    reader.len() == 64
}

/// No refusal, because removing one node must not stop a publication for the others.
fn unknown_reader(allow: Option<&[String]>, service: &Configuration) -> Option<Problem> {
    let is_named = |reader: &str| service.nodes.iter().any(|node| node.name.as_deref() == Some(reader));
    let name = allow?.iter().find(|reader| !is_key(reader) && !is_named(reader))?;
    Some(Problem::new("UnknownReader", format!("spec.allow: the RhioService has no node named \"{name}\"")))
}

fn author(spec: &SubscriptionSpec, service: &Configuration) -> Result<String, Problem> {
    let key = match (spec.public_key.as_ref().filter(|key| !key.is_empty()), &spec.node) {
        (Some(key), None) => key,
        (None, Some(name)) => {
            let node = service.nodes.iter().find(|node| node.name.as_ref() == Some(name));
            let unknown = || Problem::invalid(format!("spec.node: the RhioService has no node named \"{name}\""));
            &node.ok_or_else(unknown)?.public_key
        }
        _ => return Err(Problem::invalid("set exactly one of spec.publicKey and spec.node")),
    };
    Ok(key.to_ascii_lowercase())
}
