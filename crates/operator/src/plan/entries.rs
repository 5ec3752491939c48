//! The entries that a resource adds to the daemon's configuration.

use serde_json::{Value, json};

use super::Problem;
use crate::api::{
    Configuration, EntryNames, Kind, Resource, StoreSpec, StoreSubscriptionSpec, StreamSpec, StreamSubscriptionSpec,
    SubscriptionSpec,
};

/// One publication or subscription.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Identifies it in the daemon's status.
    pub id: EntryId,
    /// The item of `config.yaml`.
    pub config: Value,
    /// A likely mistake that does not keep it from running.
    pub warning: Option<Problem>,
}

/// The fields that tell the daemon's entries apart.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EntryId {
    /// The kind of resource that declares it.
    pub kind: Kind,
    /// The subject filter, or the author's bucket.
    pub name: String,
    /// The local stream or bucket.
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
        let (name, local) = (Some(self.name.clone()), Some(self.local.clone()));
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

/// The entries of a resource under a service's configuration.
///
/// # Errors
/// If the spec is malformed, or needs something that the service lacks.
pub fn entries(resource: &Resource, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    let kind = resource.kind;
    match kind {
        Kind::Service => Ok(Vec::new()),
        Kind::Store | Kind::StoreSubscription if service.s3.is_none() => {
            Err(Problem::invalid("buckets need spec.configuration.s3 in the RhioService"))
        }
        Kind::Stream => {
            let spec: StreamSpec = resource.spec()?;
            let entry = |subject: &String| Entry {
                id: EntryId::new(kind, subject, &spec.stream_name, ""),
                config: json!({"subject": subject, "stream": spec.stream_name, "allow": spec.allow}),
                warning: unknown_reader(spec.allow.as_deref(), service),
            };
            Ok(spec.subjects.iter().map(entry).collect())
        }
        Kind::Store => {
            let spec: StoreSpec = resource.spec()?;
            let entry = |bucket: &String| Entry {
                id: EntryId::new(kind, bucket, bucket, ""),
                config: json!({"bucket": bucket, "prefix": spec.prefix, "exclude": spec.exclude, "allow": spec.allow}),
                warning: unknown_reader(spec.allow.as_deref(), service),
            };
            Ok(spec.buckets.iter().map(entry).collect())
        }
        Kind::StreamSubscription => {
            let StreamSubscriptionSpec { common, subscriptions } = resource.spec()?;
            let author = author(&common, service)?;
            let entries = subscriptions.into_iter().map(|item| Entry {
                id: EntryId::new(kind, &item.subject, &item.stream, &author),
                config: json!({
                    "name": item.name,
                    "public_key": author,
                    "subject": item.subject,
                    "stream": item.stream,
                    "local_subject": item.local_subject,
                    "start": item.start,
                    "exclusive": item.exclusive,
                    "deduplicate": item.deduplicate,
                    "strict_order": item.strict_order,
                    "paused": common.paused,
                }),
                warning: None,
            });
            Ok(entries.collect())
        }
        Kind::StoreSubscription => {
            let StoreSubscriptionSpec { common, buckets } = resource.spec()?;
            let author = author(&common, service)?;
            let entries = buckets.into_iter().map(|item| Entry {
                id: EntryId {
                    scope: item.local_prefix.iter().chain(&item.prefix).map(String::as_str).collect(),
                    ..EntryId::new(kind, &item.remote_bucket, &item.local_bucket, &author)
                },
                config: json!({
                    "name": item.name,
                    "public_key": author,
                    "remote_bucket": item.remote_bucket,
                    "local_bucket": item.local_bucket,
                    "prefix": item.prefix,
                    "local_prefix": item.local_prefix,
                    "deletes": item.deletes,
                    "paused": common.paused,
                }),
                warning: None,
            });
            Ok(entries.collect())
        }
    }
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
