//! Decodes `nodes`, `publish` and `subscribe`.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use rhio_core::id::PublicKey;
use rhio_core::messages::signed::Signatures;
use rhio_core::messages::subject_map::SubjectMap;
use rhio_core::settings::router::{
    Deletes, Fetch, KeyFilter, Missing, Node, PeerRef, Publish, PublishBucket, PublishSubject, Start, Subscribe,
    SubscribeBucket, SubscribeSubject, check_name,
};
use rhio_core::sources::fan_out::DEFAULT_MAX_DIRECT;
use rhio_core::subject::Filter;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::network::parse_node_endpoint;
use super::reader::{At, Item, Located, Notes, Table};
use super::units::{integer, parse_rate};
use super::values::{
    BUCKET, NODE_ADDRESS, PUBLIC_KEY, RATE, STREAM, bucket_name, choice, name, public_key, stream_name, switch,
};
use super::{checks, mistakes, s3};

const SUBJECT: &str = "a NATS subject such as \"workload.*.energy\" or \"workload.>\"";
const PEER: &str = "the name of a node, or a public key of 64 hex digits";
pub(super) const PEERS: &str = "a list of node names or public keys";
const SHARD: &str = "a section with among and copies";
const MAX_SHARD_MEMBERS: usize = 64;
const START: &str = "all, new, an RFC 3339 time such as 2026-01-31T12:00:00Z, or a sequence number from 1";

/// The subjects of the state stream and of NATS itself. A message that is written to one of them is a request.
const RESERVED: [&str; 5] = ["$RHIO.>", "$JS.>", "$SYS.>", "$JSC.>", "$NRG.>"];
/// Most unknown node names that are compared with every configured one.
const MAX_UNKNOWN_NAMES: usize = 256;

pub(super) fn nodes(notes: &Notes, item: &Item) -> Vec<Node> {
    checks::nodes(notes, item.list("a list of nodes").iter().filter_map(node).collect())
}

fn node(item: &Item) -> Option<(At, Node)> {
    let table = item.table("a node with public_key and endpoints")?;
    let name = name(&table);
    let public_key = table.require("public_key", PUBLIC_KEY).and_then(|item| public_key(&item));
    let endpoints = table.get("endpoints").map(|item| item.list("a list of addresses")).unwrap_or_default();
    let endpoints = endpoints.iter().filter_map(|item| item.parse(NODE_ADDRESS, parse_node_endpoint)).collect();
    let max_rate = table.get("max_rate").and_then(|item| item.parse(RATE, parse_rate));
    table.done();
    Some((item.at().clone(), Node { name, public_key: public_key?, endpoints, max_rate }))
}

/// The parts of the configuration that entries refer to.
pub(super) struct Context<'a> {
    notes: &'a Notes,
    keys: HashMap<&'a str, PublicKey>,
    state_stream: &'a str,
    own_name: Option<&'a str>,
    /// The streams of collections, each with its collection and whether it may be published.
    pub collection_streams: HashMap<String, (String, bool)>,
    /// Whether there is a `validation` section.
    pub has_validation: bool,
    /// Names that entries use and `nodes` lacks.
    unknown: RefCell<HashSet<String>>,
}

impl<'a> Context<'a> {
    pub fn new(notes: &'a Notes, nodes: &'a [Node], state_stream: &'a str, own_name: Option<&'a str>) -> Self {
        let keys = nodes.iter().filter_map(|node| Some((node.name.as_deref()?, node.public_key))).collect();
        let (collection_streams, unknown) = Default::default();
        Self { notes, keys, state_stream, own_name, collection_streams, has_validation: false, unknown }
    }

    pub fn publish(&self, table: Table) -> Publish {
        let (buckets, subjects) = lists(table);
        let buckets: Located<_> = buckets.iter().filter_map(|item| self.publish_bucket(item)).collect();
        let subjects: Located<_> = subjects.iter().filter_map(|item| self.publish_subject(item)).collect();
        let names = buckets.iter().map(|(at, entry)| (at, &entry.name));
        checks::entry_names(self.notes, names.chain(subjects.iter().map(|(at, entry)| (at, &entry.name))));
        Publish {
            s3_buckets: checks::published_buckets(self.notes, buckets),
            nats_subjects: checks::published_subjects(self.notes, subjects),
        }
    }

    fn publish_bucket(&self, item: &Item) -> Option<(At, PublishBucket)> {
        let at = item.at().clone();
        if item.is_text() {
            let bucket = item.parse(BUCKET, bucket_name)?;
            let (filter, max_direct) = (KeyFilter::default(), DEFAULT_MAX_DIRECT);
            return Some((
                at,
                PublishBucket { name: None, bucket, filter, commit_markers: None, allow: None, max_direct },
            ));
        }
        let table = item.table("the name of a bucket, or bucket and allow")?;
        let name = name(&table);
        let bucket = table.require("bucket", BUCKET).and_then(|item| item.parse(BUCKET, bucket_name));
        let (allow, max_direct) = (self.allow(&table), max_direct(&table));
        let (filter, commit_markers) = (s3::filter(&table), s3::patterns(&table, "commit_markers"));
        table.done();
        Some((at, PublishBucket { name, bucket: bucket?, filter, commit_markers, allow, max_direct }))
    }

    fn publish_subject(&self, item: &Item) -> Option<(At, PublishSubject)> {
        let table = item.table("a subject with its stream")?;
        let name = name(&table);
        let (at, subject) = subject(&table);
        let stream = self.stream(&table, false);
        let (allow, max_direct) = (self.allow(&table), max_direct(&table));
        let demands = [("check", Signatures::Check), ("require", Signatures::Require), ("ignore", Signatures::Ignore)];
        let signatures = table.get("signatures").and_then(|item| choice(&item, &demands)).unwrap_or_default();
        table.done();
        Some((at, PublishSubject { name, subject: subject?, stream: stream?, allow, max_direct, signatures }))
    }

    pub fn subscribe(&self, table: Table) -> Subscribe {
        let (buckets, subjects) = lists(table);
        let buckets: Located<_> = buckets.iter().filter_map(|item| self.subscribe_bucket(item)).collect();
        let subjects: Located<_> = subjects.iter().filter_map(|item| self.subscribe_subject(item)).collect();
        let names = buckets.iter().map(|(at, entry)| (at, &entry.name));
        checks::entry_names(self.notes, names.chain(subjects.iter().map(|(at, entry)| (at, &entry.name))));
        Subscribe {
            s3_buckets: checks::subscribed_buckets(self.notes, buckets),
            nats_subjects: checks::subscribed_subjects(self.notes, subjects, &self.keys),
        }
    }

    fn subscribe_bucket(&self, item: &Item) -> Option<(At, SubscribeBucket)> {
        let table = item.table("a bucket with remote_bucket, local_bucket, and node or public_key")?;
        let name = name(&table);
        let remote = table.require("remote_bucket", BUCKET).and_then(|item| item.parse(BUCKET, bucket_name));
        let fetch = self.fetch(&table);
        // After a mistake in `fetch`, it is unknown whether the bucket is needed.
        let local = match fetch {
            Some(Fetch::OnDemand) | None => table.get("local_bucket"),
            Some(_) => table.require("local_bucket", &format!("{BUCKET}; only \"fetch: on_demand\" needs none")),
        };
        let is_light = local.is_none() && fetch == Some(Fetch::OnDemand);
        let at = local.as_ref().map_or(item.at(), Item::at).clone();
        let local = local.and_then(|item| item.parse(BUCKET, bucket_name));
        let author = self.author(&table);
        let choices = [("keep", Deletes::Keep), ("follow", Deletes::Follow)];
        let deletes = table.get("deletes").and_then(|item| choice(&item, &choices)).unwrap_or_default();
        let (prefix, local_prefix) = (s3::prefix(&table, "prefix"), s3::prefix(&table, "local_prefix"));
        let commit_markers = s3::patterns(&table, "commit_markers");
        if is_light && !local_prefix.is_empty() {
            table.problem("has a \"local_prefix\" but no \"local_bucket\", expected both or neither".into());
        }
        let requires_valid = table.get("require").is_some_and(|item| self.require(&item, is_light));
        let delta = table.get("delta").and_then(|item| switch(&item)).unwrap_or(true);
        let paused = paused(&table);
        table.done();
        let local_bucket = if is_light { None } else { Some(local?) };
        let (remote_bucket, author, fetch) = (remote?, author?, fetch?);
        Some((
            at,
            SubscribeBucket {
                name,
                remote_bucket,
                local_bucket,
                fetch,
                author,
                deletes,
                prefix,
                local_prefix,
                requires_valid,
                delta,
                commit_markers,
                paused,
            },
        ))
    }

    fn require(&self, item: &Item, is_light: bool) -> bool {
        let is_set = choice(item, &[("valid", ())]).is_some();
        if is_set && !self.has_validation {
            item.problem("needs voters, expected a \"validation\" section".into());
        } else if is_set && is_light {
            item.problem("applies to the objects that a subscription stores, expected a \"local_bucket\"".into());
        }
        is_set
    }

    /// `shard` stands beside `fetch`, or inside it.
    fn fetch(&self, table: &Table) -> Option<Fetch> {
        match (table.get("fetch"), table.get("shard")) {
            (None, None) => Some(Fetch::All),
            (None, Some(shard)) => self.shard(&shard),
            (Some(fetch), None) if !fetch.is_text() => {
                let nested = fetch.table("all, on_demand, or a section with shard")?;
                let shard = nested.require("shard", SHARD);
                nested.done();
                self.shard(&shard?)
            }
            (Some(fetch), shard) => match (choice(&fetch, &[("all", false), ("on_demand", true)])?, shard) {
                (false, None) => Some(Fetch::All),
                (true, None) => Some(Fetch::OnDemand),
                // Every member stores its share, and reads the rest on demand.
                (_, Some(shard)) => self.shard(&shard),
            },
        }
    }

    fn shard(&self, item: &Item) -> Option<Fetch> {
        let table = item.table(SHARD)?;
        let (members, copies) = (table.require("among", PEERS), table.require("copies", "a number of copies"));
        table.done();
        let members = members?;
        let (items, mut among) = (members.list(PEERS), Vec::new());
        if !(1..=MAX_SHARD_MEMBERS).contains(&items.len()) {
            members.problem(format!("has {} members, expected 1 to {MAX_SHARD_MEMBERS}", items.len()));
            return None;
        }
        for item in &items {
            let member = self.peer(item)?;
            if among.iter().any(|other| self.is_same(other, &member)) {
                item.problem(format!("\"{member}\" is already a member, expected each node once"));
                return None;
            }
            among.push(member);
        }
        let copies = copies?.number(1, among.len() as u64, "a number of copies, at most one per member,")?;
        Some(Fetch::Shard { among, copies: copies as usize })
    }

    fn subscribe_subject(&self, item: &Item) -> Option<(At, SubscribeSubject)> {
        let table = item.table("a subject with stream, and node or public_key")?;
        let name = name(&table);
        let (at, subject) = subject(&table);
        let stream = self.stream(&table, true);
        let author = self.author(&table);
        let choices = [("wait", Missing::Wait), ("skip", Missing::Skip)];
        let missing = table.get("missing").and_then(|item| choice(&item, &choices)).unwrap_or_default();
        let start = table.get("start").and_then(|item| item.parse(START, start)).unwrap_or_default();
        let subjects = match table.get("local_subject") {
            Some(item) => subject_map(&item, subject.as_ref()),
            None => Some(SubjectMap::default()),
        };
        let paused = paused(&table);
        table.done();
        let (subject, stream, author, subjects) = (subject?, stream?, author?, subjects?);
        Some((at, SubscribeSubject { name, subject, stream, author, missing, start, subjects, paused }))
    }

    fn stream(&self, table: &Table, is_written: bool) -> Option<String> {
        let item = table.require("stream", STREAM)?;
        let name = item.parse(STREAM, stream_name)?;
        if name == self.state_stream {
            item.problem(format!("\"{name}\" is rhio's state stream (nats.state.stream), expected another stream"));
            return None;
        }
        if let Some((collection, is_view)) = self.collection_streams.get(&name)
            && (is_written || !is_view)
        {
            item.problem(format!("\"{name}\" belongs to the collection \"{collection}\", expected another stream"));
            return None;
        }
        Some(name)
    }

    fn allow(&self, table: &Table) -> Option<Vec<PeerRef>> {
        let peers = table.get("allow")?.list(PEERS);
        Some(peers.iter().filter_map(|item| self.peer(item)).collect())
    }

    fn author(&self, table: &Table) -> Option<PeerRef> {
        match (table.get("node"), table.get("public_key")) {
            (Some(node), None) => return self.peer(&node),
            (None, Some(key)) => {
                let expected = format!("{PUBLIC_KEY}; a name belongs under \"node\"");
                return key.parse(&expected, |text| text.parse().map(PeerRef::Key).map_err(|_| "is not a public key"));
            }
            (Some(node), Some(_)) => {
                node.problem("is set together with \"public_key\", expected only one of them".into())
            }
            (None, None) => table.problem(format!("has no \"public_key\" and no \"node\", expected {PEER}")),
        }
        None
    }

    /// Whether both refer to one node, as far as `nodes` tells.
    pub fn is_same(&self, one: &PeerRef, other: &PeerRef) -> bool {
        let key = |peer: &PeerRef| match peer {
            PeerRef::Name(name) => self.keys.get(name.as_str()).map_or(peer.clone(), |key| PeerRef::Key(*key)),
            PeerRef::Key(_) => peer.clone(),
        };
        key(one) == key(other)
    }

    /// A name that `nodes` lacks is valid, because that peer may join later.
    pub fn peer(&self, item: &Item) -> Option<PeerRef> {
        let peer = item.parse(PEER, |text| match (text.parse(), check_name(text)) {
            (Ok(key), _) => Ok(PeerRef::Key(key)),
            (_, Ok(())) => Ok(PeerRef::Name(text.to_owned())),
            (_, Err(why)) => Err(format!("is not a public key, and as a name it {why}")),
        })?;
        let mut unknown = self.unknown.borrow_mut();
        if let PeerRef::Name(name) = &peer
            && !self.keys.contains_key(name.as_str())
            && self.own_name != Some(name)
            && unknown.len() < MAX_UNKNOWN_NAMES
            && unknown.insert(name.clone())
            && let Some(meant) = self.keys.keys().filter(|known| mistakes::is_typo_of(name, known)).min()
        {
            item.warning(&format!(
                "\"{name}\" is not in nodes (did you mean \"{meant}\"?), so it refers to a peer that joins under this name"
            ));
        }
        Some(peer)
    }
}

/// The entries of `s3_buckets` and of `nats_subjects`.
fn lists(table: Table) -> (Vec<Item>, Vec<Item>) {
    let buckets = table.get("s3_buckets").map(|item| item.list("a list of buckets")).unwrap_or_default();
    let subjects = table.get("nats_subjects").map(|item| item.list("a list of subjects")).unwrap_or_default();
    table.done();
    (buckets, subjects)
}

/// An entry's subject, and the place at which conflicts with other entries are reported.
fn subject(table: &Table) -> (At, Option<Filter>) {
    let item = table.require("subject", SUBJECT);
    (item.as_ref().map_or(table.at(), Item::at).clone(), item.and_then(|item| item.parse(SUBJECT, Filter::parse)))
}

fn paused(table: &Table) -> bool {
    table.get("paused").and_then(|item| switch(&item)).unwrap_or(false)
}

fn max_direct(table: &Table) -> u32 {
    let max = table.get("max_direct").and_then(|item| item.number(1, 1024, "a number of subscribers"));
    max.map_or(DEFAULT_MAX_DIRECT, |max| max as u32)
}

fn start(text: &str) -> Result<Start, &'static str> {
    if text.eq_ignore_ascii_case("all") {
        Ok(Start::All)
    } else if text.eq_ignore_ascii_case("new") {
        Ok(Start::New)
    } else if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        u64::try_from(time.unix_timestamp_nanos())
            .map(Start::Time)
            .map_err(|_| "is not between the years 1970 and 2554")
    } else {
        integer(text, 1, u64::MAX).map(Start::Sequence).map_err(|_| "is not a start position")
    }
}

fn subject_map(item: &Item, source: Option<&Filter>) -> Option<SubjectMap> {
    let (local, source) = (item.parse(SUBJECT, Filter::parse)?, source?);
    let is_hit = |reserved: &&str| Filter::parse(reserved).is_ok_and(|reserved| reserved.overlaps(&local));
    let why = match (SubjectMap::new(source, &local), RESERVED.into_iter().find(is_hit)) {
        (Ok(map), _) if map.is_identity() => return Some(SubjectMap::default()),
        (Ok(map), None) => return Some(map),
        (Ok(_), Some(reserved)) => {
            format!(
                "overlaps the reserved subjects \"{reserved}\", expected a subject with another literal first token"
            )
        }
        (Err(error), _) => format!("is not a mapping of \"{source}\": it {error}"),
    };
    item.problem(format!("\"{local}\" {why}"));
    None
}
