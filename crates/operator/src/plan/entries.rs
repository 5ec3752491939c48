//! The entries that a resource adds to the daemon's configuration.

use rhio_config::Selector;
use rhio_config::patterns::{BUCKET_VARIABLE, NODE_VARIABLE, is_pattern};
use serde_json::{Value, json};

use super::claims::Claim;
use super::extra::{extend_entry, merge};
use super::{Problem, empty_fields};
use crate::api::{
    Configuration, EntryNames, Kind, Resource, SOURCE_REQUIRED, SUBSCRIPTION_REQUIRED, StoreSpec,
    StoreSubscriptionSpec, StreamOptions, StreamSelector, StreamSpec, StreamSubscriptionSpec, SubscriptionSpec,
};

const EXTRA: &str = "spec.extraConfig";
/// The subject filter of a whole stream.
const ALL_SUBJECTS: &str = ">";

/// One publication or subscription.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Identifies it in the daemon's status. For a pattern, the fields have its wildcards and variables.
    pub id: EntryId,
    /// Set if the daemon expands it.
    pub pattern: Option<PatternId>,
    /// The item of `config.yaml`.
    pub config: Value,
    /// A likely mistake that does not keep it from running.
    pub warning: Option<Problem>,
    /// The keys of `config` that come from `extraConfig`.
    pub(super) extra_keys: Vec<String>,
    pub(super) list: List,
    pub(super) claim: Option<Claim>,
}

impl Entry {
    fn new(id: EntryId, mut config: Value, list: List, extra: &[(&str, Option<&Value>)]) -> Result<Self, Problem> {
        let extra_keys = extend_entry(&mut config, &list.path(), extra)?;
        let pattern = PatternId::of(&id, list, config.get("name").and_then(Value::as_str));
        Ok(Self { id, pattern, config, warning: None, extra_keys, list, claim: None })
    }

    fn admit_nobody(&mut self) {
        merge(&mut self.config, json!({"allow": []}));
        let message = "spec.allow: has no value, so no peer may read; list the peers, or write [] to confirm";
        self.warning = Some(Problem::new("NoReaders", message));
    }

    /// Whether it may use this local stream or bucket.
    pub(crate) fn may_use(&self, local: &str) -> bool {
        self.claim.as_ref().map_or(self.id.local == local, |claim| claim.names.selects(local))
    }
}

/// The fields that identify an item of `patterns` in the daemon's status.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
pub struct PatternId {
    /// Its `name`, or else its pattern.
    pub name: String,
    section: String,
    selects: String,
    node: Option<String>,
}

impl PatternId {
    fn of(id: &EntryId, list: List, name: Option<&str>) -> Option<Self> {
        let selects = if list.has_whole_streams() { &id.local } else { &id.name };
        let has_bucket_pattern = id.kind.has_buckets() && is_pattern(selects);
        let has_node_pattern = is_pattern(&id.author);
        (list.has_whole_streams() || has_bucket_pattern || has_node_pattern).then(|| Self {
            name: name.unwrap_or(if has_node_pattern { &id.author } else { selects }).to_owned(),
            section: list.path(),
            selects: selects.clone(),
            node: Some(id.author.clone()).filter(|author| !author.is_empty()),
        })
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
    /// The author's public key in lower case, or a pattern of names; empty for a publication.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct List {
    pub kind: Kind,
    pub section: &'static str,
    pub key: &'static str,
    pub field: &'static str,
}

impl List {
    pub fn path(self) -> String {
        format!("{}.{}", self.section, self.key)
    }

    pub fn has_whole_streams(self) -> bool {
        self.key == "streams"
    }
}

const PUBLISHED_SUBJECTS: List =
    List { kind: Kind::Stream, section: "publish", key: "nats_subjects", field: "subjects" };
const PUBLISHED_STREAMS: List = List { key: "streams", field: "streams", ..PUBLISHED_SUBJECTS };
const PUBLISHED_BUCKETS: List = List { kind: Kind::Store, section: "publish", key: "s3_buckets", field: "buckets" };
const SUBSCRIBED_SUBJECTS: List =
    List { kind: Kind::StreamSubscription, section: "subscribe", key: "nats_subjects", field: "subscriptions" };
const SUBSCRIBED_STREAMS: List = List { key: "streams", field: "streams", ..SUBSCRIBED_SUBJECTS };
const SUBSCRIBED_BUCKETS: List =
    List { kind: Kind::StoreSubscription, section: "subscribe", key: "s3_buckets", field: "buckets" };

pub(super) const LISTS: [List; 6] = [
    PUBLISHED_SUBJECTS,
    PUBLISHED_STREAMS,
    PUBLISHED_BUCKETS,
    SUBSCRIBED_SUBJECTS,
    SUBSCRIBED_STREAMS,
    SUBSCRIBED_BUCKETS,
];

/// The entries of a resource. Fails if its spec is malformed, or needs something that the service lacks.
pub fn entries(resource: &Resource, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    empty_fields::check(resource)?;
    let mut entries = match resource.kind {
        Kind::Service => Vec::new(),
        Kind::Stream => published_streams(&resource.spec()?, service)?,
        Kind::Store => published_buckets(&resource.spec()?, service)?,
        Kind::StreamSubscription => subscribed_streams(&resource.spec()?, service)?,
        Kind::StoreSubscription => subscribed_buckets(&resource.spec()?, service)?,
    };
    if resource.empty_fields.contains("allow") && matches!(resource.kind, Kind::Stream | Kind::Store) {
        entries.iter_mut().for_each(Entry::admit_nobody);
    }
    let has_buckets = resource.kind.has_buckets() && entries.iter().any(|entry| !entry.id.local.is_empty());
    if has_buckets && service.s3.is_none() {
        return Err(Problem::invalid("buckets need spec.configuration.s3 in the RhioService"));
    }
    Ok(entries)
}

fn published_streams(spec: &StreamSpec, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    if spec.stream_name.is_some() != spec.subjects.is_some() || spec.subjects.is_none() && spec.streams.is_none() {
        return Err(Problem::invalid(SOURCE_REQUIRED));
    }
    let entry = |id, mut config, list, claim| {
        merge(&mut config, json!({"allow": spec.allow, "consumers": spec.consumers}));
        let entry = Entry::new(id, config, list, &[(EXTRA, spec.extra_config.as_ref())]);
        entry.map(|entry| Entry { warning: unknown_reader(spec.allow.as_deref(), service), claim, ..entry })
    };
    let stream = spec.stream_name.as_deref().unwrap_or_default();
    let subjects = spec.subjects.iter().flatten().map(|subject| {
        let id = EntryId::new(Kind::Stream, subject, stream, "");
        // A narrower filter has a log of its own.
        let claim = (subject == ALL_SUBJECTS).then(|| Claim::new(stream, "*", false));
        entry(id, json!({"subject": subject, "stream": stream}), PUBLISHED_SUBJECTS, claim)
    });
    let streams = spec.streams.iter().flatten().map(|item| {
        let id = EntryId::new(Kind::Stream, ALL_SUBJECTS, &item.pattern, "");
        entry(id, json!(item), PUBLISHED_STREAMS, Some(whole_streams(item, "*")))
    });
    subjects.chain(streams).collect()
}

fn published_buckets(spec: &StoreSpec, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    let entries = spec.buckets.iter().map(|bucket| {
        let id = EntryId::new(Kind::Store, bucket, bucket, "");
        let config = json!({"bucket": bucket, "prefix": spec.prefix, "exclude": spec.exclude, "allow": spec.allow});
        let claim = Some(Claim::new(bucket, "*", is_pattern(bucket)));
        let entry = Entry::new(id, config, PUBLISHED_BUCKETS, &[(EXTRA, spec.extra_config.as_ref())]);
        entry.map(|entry| Entry { warning: unknown_reader(spec.allow.as_deref(), service), claim, ..entry })
    });
    entries.collect()
}

fn subscribed_streams(spec: &StreamSubscriptionSpec, service: &Configuration) -> Result<Vec<Entry>, Problem> {
    if spec.subscriptions.is_none() && spec.streams.is_none() {
        return Err(Problem::invalid(SUBSCRIPTION_REQUIRED));
    }
    let author = author(&spec.common, service)?;
    let node = service.nodes.iter().find(|node| node.public_key.eq_ignore_ascii_case(&author));
    let node = node.and_then(|node| node.name.as_deref()).unwrap_or(&author);
    let subjects = spec.subscriptions.iter().flatten().enumerate().map(|(index, item)| {
        let id = EntryId::new(Kind::StreamSubscription, &item.subject, &item.stream, &author);
        let config = json!({
            "name": item.name,
            "subject": item.subject,
            "stream": item.stream,
            "local_subject": item.local_subject,
            "start": item.start,
            "create": item.create,
        });
        let config = with_options(config, &item.options);
        let claim = Some(Claim::new(&item.stream.replace(NODE_VARIABLE, node), node, false));
        let entry =
            subscription(&spec.common, id, config, SUBSCRIBED_SUBJECTS, index, item.options.extra_config.as_ref());
        entry.map(|entry| Entry { claim, ..entry })
    });
    let streams = spec.streams.iter().flatten().enumerate().map(|(index, item)| {
        let id = EntryId::new(Kind::StreamSubscription, ALL_SUBJECTS, &item.selector.pattern, &author);
        let mut config = with_options(json!(item.selector), &item.options);
        merge(&mut config, json!({"max_streams": item.max_streams, "create": item.create}));
        let entry =
            subscription(&spec.common, id, config, SUBSCRIBED_STREAMS, index, item.options.extra_config.as_ref());
        entry.map(|entry| Entry { claim: Some(whole_streams(&item.selector, node)), ..entry })
    });
    subjects.chain(streams).collect()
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
            "remote_bucket": item.remote_bucket,
            "local_bucket": item.local_bucket,
            "create": item.create,
            "prefix": item.prefix,
            "local_prefix": item.local_prefix,
            "backup_prefix": item.backup_prefix,
            "deletes": item.deletes,
            "mirror": item.mirror,
        });
        let entry = subscription(&spec.common, id, config, SUBSCRIBED_BUCKETS, index, item.extra_config.as_ref())?;
        let widen = |text: &str| text.replace(BUCKET_VARIABLE, &item.remote_bucket).replace(NODE_VARIABLE, &author);
        let keys = widen(&entry.id.scope) + "*";
        let claim = (!local.is_empty()).then(|| Claim::new(&widen(local), &keys, entry.pattern.is_some()));
        Ok(Entry { claim, ..entry })
    });
    entries.collect()
}

/// Completes the entry for the item at `index`, whose own `extraConfig` is `extra`.
fn subscription(
    spec: &SubscriptionSpec,
    id: EntryId,
    mut config: Value,
    list: List,
    index: usize,
    extra: Option<&Value>,
) -> Result<Entry, Problem> {
    let node = is_pattern(&id.author).then_some(&id.author);
    let public_key = node.is_none().then_some(&id.author);
    merge(&mut config, json!({"node": node, "public_key": public_key, "paused": spec.paused}));
    let own = format!("spec.{}[{index}].extraConfig", list.field);
    Entry::new(id, config, list, &[(EXTRA, spec.extra_config.as_ref()), (own.as_str(), extra)])
}

fn with_options(mut config: Value, options: &StreamOptions) -> Value {
    let keys = json!({
        "exclusive": options.exclusive,
        "deduplicate": options.deduplicate,
        "strict_order": options.strict_order,
        "consumers": options.consumers,
    });
    merge(&mut config, keys);
    config
}

fn whole_streams(selector: &StreamSelector, authors: &str) -> Claim {
    let names = Selector { pattern: selector.pattern.clone(), exclude: selector.exclude.clone().unwrap_or_default() };
    Claim { names, part: authors.into(), is_dynamic: true }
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
        (Some(key), None) if is_pattern(key) => {
            return Err(Problem::invalid("spec.publicKey: a pattern belongs in spec.node"));
        }
        (Some(key), None) => key,
        (None, Some(pattern)) if is_pattern(pattern) => return Ok(pattern.clone()),
        (None, Some(name)) => {
            let node = service.nodes.iter().find(|node| node.name.as_ref() == Some(name));
            let unknown = || Problem::invalid(format!("spec.node: the RhioService has no node named \"{name}\""));
            &node.ok_or_else(unknown)?.public_key
        }
        _ => return Err(Problem::invalid("set exactly one of spec.publicKey and spec.node")),
    };
    Ok(key.to_ascii_lowercase())
}
