use std::collections::BTreeMap;

use super::listing::Cause;
use super::*;
use crate::peers::access::Access;
use crate::settings::router::{PeerRef, PublishStreams, Selector, SubscribeStreams};
use crate::subject::Filter;

fn key(number: u8) -> PublicKey {
    p2panda_core::SigningKey::from_bytes(&[number; 32]).verifying_key().into()
}

fn filters(text: &str) -> Vec<Filter> {
    text.split(' ').map(|filter| Filter::parse(filter).unwrap()).collect()
}

fn selector(pattern: &str) -> Selector {
    Selector { pattern: pattern.into(), exclude: Vec::new() }
}

/// One of the nodes `n1` to `n3`, which all know each other.
struct Site {
    me: PublicKey,
    configured: DesiredEntries,
    facts: Facts,
}

impl Site {
    fn new(number: u8) -> Self {
        let node = |n| Node { name: Some(format!("n{n}")), public_key: key(n), endpoints: Vec::new(), max_rate: None };
        let facts = Facts {
            state_stream: "RHIO".into(),
            inbox_prefix: "replies".into(),
            streams: Some(BTreeMap::new()),
            ..Facts::default()
        };
        Self {
            me: key(number),
            configured: DesiredEntries {
                nodes: (1..=3).map(node).collect(),
                access: Access::Known,
                ..Default::default()
            },
            facts,
        }
    }

    fn publishing(mut self, pattern: &str, allow: Option<u8>) -> Self {
        let allow = allow.map(|number| vec![PeerRef::Key(key(number))]);
        let entry = PublishStreams {
            name: None,
            selector: selector(pattern),
            allow,
            consumers: Default::default(),
            mirror: false,
        };
        self.configured.publish.streams.push(entry);
        self
    }

    fn subscribing(mut self, node: &str, pattern: &str) -> Self {
        self.configured.subscribe.streams.push(SubscribeStreams {
            mirror: false,
            name: None,
            author: PeerRef::Name(node.into()),
            selector: selector(pattern),
            max_streams: 4,
            create: Default::default(),
            writes: Default::default(),
            consumers: Default::default(),
            paused: false,
        });
        self
    }

    fn with(mut self, name: &str, subjects: &str, kind: StreamKind) -> Self {
        self.streams().insert(
            name.into(),
            LocalStream { kind, subjects: filters(subjects), created_at: Some("1".into()), ..LocalStream::default() },
        );
        self
    }

    fn streams(&mut self) -> &mut BTreeMap<String, LocalStream> {
        self.facts.streams.as_mut().unwrap()
    }

    fn expand(&self) -> Expansion {
        expand(&self.configured, &self.configured.nodes, self.me, &self.facts)
    }

    fn listing_for(&self, peer: PublicKey) -> Listing {
        self.expand().listing(&self.configured.nodes, &peer)
    }

    fn fetch(&mut self, author: &Self) -> Vec<Outcome> {
        self.facts.listings.insert(author.me, author.listing_for(self.me));
        self.settle().reports.pop().unwrap().matches.into_iter().map(|found| found.outcome).collect()
    }

    /// Does what the router does, until nothing changes.
    fn settle(&mut self) -> Expansion {
        for _ in 0..10 {
            let before = self.facts.clone();
            let expansion = self.expand();
            self.facts.records.clone_from(&expansion.records);
            for entry in &expansion.entries.subscribe.nats_subjects {
                if let Some(create) = &entry.create {
                    let created = LocalStream {
                        kind: StreamKind::Plain,
                        subjects: create.subjects.clone(),
                        created_at: Some("2".into()),
                        ..LocalStream::default()
                    };
                    self.streams().entry(entry.stream.clone()).or_insert(created);
                }
            }
            for (name, subjects) in expansion.releases.iter().chain(&expansion.new_subjects) {
                self.streams().get_mut(name).unwrap().subjects.clone_from(subjects);
            }
            if self.facts == before {
                return expansion;
            }
        }
        panic!("the expansion does not settle: {:#?}", self.facts);
    }
}

fn two_way(number: u8) -> Site {
    Site::new(number).publishing("*", None).subscribing("n*", "*")
}

fn author() -> Site {
    two_way(1).with("S", "s.>", StreamKind::Plain)
}

#[test]
fn a_peer_is_listed_only_the_streams_that_it_may_read() {
    let site = Site::new(1)
        .publishing("*", Some(2))
        .publishing("S", Some(3))
        .with("S", "s", StreamKind::Plain)
        .with("T", "t", StreamKind::Plain)
        .with("JOBS", "j", StreamKind::Queue)
        .with("M", "m", StreamKind::Mirror)
        .with("OTHER_STATE", "$RHIO.k.>", StreamKind::Plain);
    let names = |peer| site.listing_for(key(peer)).streams.into_iter().map(|it| it.name).collect::<Vec<_>>().join(" ");
    assert_eq!([2, 3, 4].map(names), ["S T", "S", ""]);
    let omitted = |peer| site.listing_for(key(peer)).omitted.into_iter().map(|it| it.name).collect::<String>();
    assert_eq!([2, 3, 4].map(omitted), ["JOBSM", "", ""]);
    assert_eq!([2, 3, 4].map(|peer| site.listing_for(key(peer)).denies(SourceKind::Stream, "X*")), [false, true, true]);
}

#[test]
fn listings_of_later_releases_are_understood() {
    let decode = |more: &str| {
        let fields = r#""streams":[],"subjects":[],"buckets":[],"has_all_streams":true,"has_all_buckets":true"#;
        let patterns = r#""patterns":{"streams":[],"buckets":[]},"inventory":{},"mirrors":{}"#;
        serde_json::from_str::<Listing>(&format!("{{{fields},{patterns}{more}}}")).unwrap()
    };
    assert_eq!(decode(r#","omitted":[{"kind":"stream","name":"S","cause":"later"}]"#).omitted[0].cause, Cause::Other);
    assert!(!decode(r#","omitted":[{"kind":"stream","name":"S\n","cause":"queue"}]"#).is_valid());
}

#[test]
fn a_subscription_starts_only_with_its_record_and_then_needs_no_listing() {
    let mut site = two_way(2);
    site.facts.listings.insert(key(1), author().listing_for(site.me));
    assert_eq!(site.expand().entries.subscribe.nats_subjects, []);
    let running = site.settle().entries.subscribe.nats_subjects;
    assert_eq!(running.len(), 1);
    site.facts.listings.clear();
    site.facts.streams = None;
    assert_eq!(site.expand().entries.subscribe.nats_subjects, running);
}

#[test]
fn a_source_is_gone_only_if_the_authors_listing_is_complete() {
    let mut author = author();
    let mut site = two_way(2);
    site.fetch(&author);
    author.facts.streams = None;
    assert_eq!(site.fetch(&author), [Outcome::Matched]);
    author.facts.streams = Some(BTreeMap::new());
    assert_eq!(site.fetch(&author), [Outcome::Gone]);
    site.streams().clear();
    assert_eq!(site.fetch(&author), []);
    assert_eq!(site.facts.records, BTreeMap::new());
}

#[test]
fn a_deleted_stream_does_not_return_from_a_copy() {
    let mut first = author();
    let mut second = two_way(2);
    let mut third = two_way(3);
    second.fetch(&first);
    third.fetch(&first);
    assert_eq!(first.fetch(&second), [Outcome::Matched]);
    assert_eq!(second.fetch(&third), [Outcome::Matched, Outcome::Matched]);
    first.streams().clear();
    assert_eq!(first.fetch(&second), [Outcome::Skipped(Reason::Copy)]);
    second.fetch(&first);
    second.streams().clear();
    assert_eq!(second.fetch(&third), [Outcome::Skipped(Reason::Copy)]);
}

#[test]
fn a_stream_that_replaces_a_copy_is_refused_unless_it_may_be_a_restore() {
    let outcomes = |subjects, is_gone| {
        let mut site = two_way(2);
        site.fetch(&author());
        if is_gone {
            site.fetch(&two_way(1));
        }
        site.with("S", subjects, StreamKind::Plain).fetch(&author())
    };
    assert_eq!(outcomes("s.>", false), [Outcome::Matched]);
    assert_eq!(outcomes("s.>", true), [Outcome::Refused(Reason::Exists)]);
    assert_eq!(outcomes("mine", false), [Outcome::Refused(Reason::Exists)]);
}

#[test]
fn a_copy_releases_only_what_its_source_has_dropped_and_a_sibling_needs() {
    let source = |subjects| two_way(1).with("S", subjects, StreamKind::Plain);
    for (before, after, sibling, expected) in [
        ("a b", "a", "b", "a mine"),
        ("a b", "a", "c", "a b mine"),
        ("a b", "a", "b mine", "a b mine"),
        ("a", "b", "a", "b mine"),
        ("a.>", "a.x", "a.y", "a.x mine"),
        ("a.x.*", "a.*.y", "a.x.z", "a.*.y mine"),
    ] {
        let mut site = two_way(2);
        site.fetch(&source(before));
        site.streams().get_mut("S").unwrap().subjects.extend(filters("mine"));
        site.fetch(&source(after).with("T", sibling, StreamKind::Plain));
        assert_eq!(site.streams()["S"].subjects, filters(expected), "{before} -> {after}");
        assert_eq!(site.streams().contains_key("T"), !sibling.contains("mine"));
    }
    let mut site = two_way(2);
    site.fetch(&source("a b"));
    site.fetch(&source("a"));
    site.fetch(&two_way(3).with("T", "b", StreamKind::Plain));
    assert_eq!(site.streams()["S"].subjects, filters("a b"), "another author");
}

#[test]
fn a_copy_follows_its_author_to_a_new_key() {
    let mut author = author();
    let mut site = two_way(2);
    site.fetch(&author);
    author.me = key(9);
    site.configured.nodes[0].public_key = key(9);
    assert_eq!(site.fetch(&author), [Outcome::Matched]);
    assert_eq!(site.listing_for(key(9)).streams[0].copy_of, Some(key(9)));
}

#[test]
fn only_an_exact_name_selects_a_queue_or_an_existing_stream() {
    let author = author().publishing("JOBS", None).with("JOBS", "j", StreamKind::Queue);
    let outcomes = |pattern| Site::new(2).subscribing("n1", pattern).with("S", "s.>", StreamKind::Plain).fetch(&author);
    assert_eq!(outcomes("*"), [Outcome::Skipped(Reason::Omitted(Cause::Queue)), Outcome::Refused(Reason::Exists)]);
    assert_eq!(["S", "JOBS"].map(outcomes), [[Outcome::Matched], [Outcome::Matched]]);
    assert_eq!(outcomes("TYPO"), [Outcome::Refused(Reason::NotPublished)]);
}

/// The oracle is a list of literal subjects, none of which a written stream may capture.
#[test]
fn no_sequence_of_listings_reaches_protected_subjects_or_exceeds_the_limit() {
    let names = ["A", "B", "C", "D", "E", "PRIVATE", "AUDIT", "RHIO", "KV_k", "KV_rhio_c", "OBJ_o", "RHIO_DELTAS_c"];
    let tokens =
        ["a", "b", "c", "k", "*", "$JS", "$SYS", "$RHIO", "$KV", "rhio", "rhio_c", "_INBOX", "replies", "private"];
    let protected = "$JS.a $SYS.a $RHIO.a rhio.a rhio.b _INBOX.a replies.a private.a $KV.a.a $KV.rhio_c.a";
    let mut written = 0;
    for seed in 0..300 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut site = Site::new(3)
            .publishing("AUDIT", None)
            .subscribing("n*", "*")
            .with("PRIVATE", "private.>", StreamKind::Plain)
            .with("AUDIT", "rhio.b", StreamKind::Plain);
        for _ in 0..8 {
            let author = key(rng.u8(1..=2));
            let mut listing = Listing { has_all_streams: rng.bool(), ..Listing::default() };
            for _ in 0..6 {
                let [first, second] = [(); 2].map(|()| rng.choice(tokens).unwrap());
                let shapes = [format!("{first}.>"), format!("{first}.{second}.>"), format!("{first}.* {second}.a")];
                listing.streams.push(Source {
                    name: rng.choice(names).unwrap().into(),
                    copy_of: rng.bool().then(|| key(rng.u8(1..=4))),
                    subjects: filters(&rng.choice(shapes).unwrap()),
                    is_queue: false,
                });
            }
            site.facts.listings.insert(author, listing);
            for entry in site.settle().entries.subscribe.nats_subjects {
                written += 1;
                let captured = &site.streams()[&entry.stream].subjects;
                let reached = protected.split(' ').find(|subject| captured.iter().any(|it| it.matches(subject)));
                assert_eq!(reached, None, "seed {seed}: {}", entry.stream);
                assert!(!entry.stream.starts_with("RHIO"), "seed {seed}");
            }
            let all: Vec<_> = site.streams().values().flat_map(|stream| stream.subjects.clone()).collect();
            assert!(
                all.iter().all(|one| all.iter().filter(|it| it.overlaps(one)).count() == 1),
                "seed {seed}: {all:?}"
            );
            assert!(site.streams().len() <= 2 + 4, "seed {seed}: {:?}", site.streams());
        }
    }
    assert!(written > 300, "only {written} sources were accepted");
}

#[test]
fn a_listing_with_an_unsafe_name_is_invalid() {
    let source = |name: &str, subjects| vec![Source { name: name.into(), subjects, ..Source::default() }];
    let is_stream = |name| Listing { streams: source(name, filters("s")), ..Listing::default() }.is_valid();
    let is_bucket = |name| Listing { buckets: source(name, Vec::new()), ..Listing::default() }.is_valid();
    assert_eq!(["S", "S.x", "S\r\n", "*"].map(is_stream), [true, false, false, false]);
    assert_eq!(["b.c", "..", "a/b", "{node}"].map(is_bucket), [true, false, false, false]);
}

#[test]
fn the_stored_format_is_pinned() {
    let mut site = two_way(2);
    site.fetch(&author());
    let source = r#"{"name":"S","copy_of":null,"subjects":["s.>"],"is_queue":false}"#;
    let json = format!(
        r#"{{"kind":"stream","author":"{}","node":"n1","source":{source},"is_created":true,"created_at":"2","is_gone":false}}"#,
        key(1)
    );
    let record = site.facts.records.into_values().next().unwrap();
    assert_eq!(serde_json::to_string(&record).unwrap(), json);
    assert_eq!(serde_json::from_str::<Record>(&json).unwrap(), record);
}

/// The gaps of the last entry that count for a purpose.
fn gaps(site: &mut Site, purpose: Purpose) -> Vec<String> {
    site.settle().reports.pop().unwrap().gaps_for(purpose).map(|gap| gap.source.clone()).collect()
}

fn standby(number: u8) -> Site {
    let mut site = two_way(number);
    site.configured.subscribe.streams[0].author = PeerRef::Name(format!("n{}", 3 - number));
    site.configured.subscribe.streams[0].consumers.0.push("*".into());
    site
}

#[test]
fn every_selected_stream_is_proven_or_a_gap() {
    for kind in [StreamKind::Queue, StreamKind::Mirror, StreamKind::Derived] {
        let author = author().with("X", "x", kind).with("KV_rhio_app", "$KV.rhio_app.>", StreamKind::Plain);
        let mut site = standby(2);
        site.fetch(&author);
        for purpose in [Purpose::Verify, Purpose::Move, Purpose::Health] {
            assert_eq!(gaps(&mut site, purpose), ["KV_rhio_app", "X"], "{kind:?} {purpose:?}");
        }
        site.configured.subscribe.streams[0].selector.exclude = vec!["X".into(), "KV_rhio_*".into()];
        assert_eq!(gaps(&mut site, Purpose::Move), [""; 0]);
    }
}

#[test]
fn a_lost_original_prevents_only_the_move_back() {
    let mut first = standby(1).with("S", "s", StreamKind::Plain);
    let mut second = standby(2);
    second.fetch(&first);
    first.streams().clear();
    first.fetch(&second);
    assert_eq!(gaps(&mut first, Purpose::Move), ["S"]);
    assert_eq!(gaps(&mut first, Purpose::Health), [""; 0]);
}

#[test]
fn a_copy_takes_the_order_of_its_sources_subjects() {
    let mut site = two_way(2);
    for subjects in ["z a", "a z", "m z a"] {
        site.fetch(&two_way(1).with("S", subjects, StreamKind::Plain));
        assert_eq!(site.streams()["S"].subjects, filters(subjects));
    }
}

impl Site {
    fn with_mirrors(mut self) -> Self {
        self.configured.publish.streams.iter_mut().for_each(|entry| entry.mirror = true);
        self.configured.subscribe.streams.iter_mut().for_each(|entry| entry.mirror = true);
        self
    }
}

#[test]
fn a_mirror_is_not_published_again() {
    let primary = author().with_mirrors();
    let mut standby = two_way(2).with_mirrors().with("S", "s.>", StreamKind::Plain);
    standby.streams().get_mut("S").unwrap().mirror_of = Some(primary.me);
    assert_eq!(standby.fetch(&primary), [Outcome::Matched]);
    let expansion = standby.expand();
    assert_eq!((expansion.mirrors.len(), expansion.published_mirrors.len()), (1, 0));
}

#[test]
fn an_author_without_mirrors_is_refused_and_no_copy_is_made() {
    let mut standby = Site::new(2).subscribing("n1", "*").with_mirrors();
    assert_eq!(standby.fetch(&author()), [Outcome::Refused(Reason::NotMirrored)]);
    let expansion = standby.expand();
    assert!(expansion.mirrors.is_empty() && expansion.entries.subscribe.nats_subjects.is_empty());
}
