//! Entries that select streams, buckets and nodes by pattern.

use rhio_config::{Config, PeerRef, Selector};
use rhio_core::settings::streams::{CreateStream, StreamSetting};

use crate::reference::editor::validate;
use crate::support::{KEY_A, load_with, problem};

/// A configuration with these entries in a list such as `publish.streams`.
fn with_entries(list: &str, entries: &str) -> String {
    let (section, key) = list.split_once('.').unwrap();
    format!("s3: {{}}\nnodes: [{{name: berlin, public_key: {KEY_A}}}]\n{section}: {{{key}: [{entries}]}}")
}

/// Loads entries that satisfy the schema and cause no warning.
fn load(list: &str, entries: &str) -> Config {
    let text = with_entries(list, entries);
    let loaded = load_with(&text, &[]).unwrap();
    assert_eq!(loaded.warnings, [""; 0]);
    assert_eq!(validate(&text), Ok(()));
    assert!(!loaded.config.is_idle());
    loaded.config
}

#[track_caller]
fn assert_refused(list: &str, entries: &str, expected: &str) {
    let problem = problem(&with_entries(list, entries));
    assert!(problem.contains(expected), "{entries}: {problem}");
}

#[test]
fn published_streams_are_a_pattern_or_a_section() {
    let entries = "'KV_*', {name: o, match: 'o-*', exclude: [o-test], allow: [berlin], consumers: ['*']}";
    let streams = load("publish.streams", entries).publish.streams;
    assert_eq!(streams[0].selector, Selector { pattern: "KV_*".into(), exclude: vec![] });
    assert_eq!(streams[0].allow, None);
    assert_eq!(streams[1].name.as_deref(), Some("o"));
    assert_eq!(streams[1].selector, Selector { pattern: "o-*".into(), exclude: vec!["o-test".into()] });
    assert_eq!(streams[1].allow, Some(vec![PeerRef::Name("berlin".into())]));
    assert_eq!(streams[1].consumers.0, ["*"]);
}

#[test]
fn subscribed_streams_take_overrides_and_write_options() {
    let entries = "{node: berlin, match: '*', create: true}, \
                   {node: 'edge-*', match: '*', max_streams: 4096, create: {num_replicas: 3}, exclusive: true, \
                    strict_order: true, paused: true, consumers: [c]}";
    let streams = load("subscribe.streams", entries).subscribe.streams;
    assert_eq!(streams[0].max_streams, 1000);
    assert_eq!(streams[0].create, CreateStream::default());
    let entry = &streams[1];
    assert_eq!(entry.author, PeerRef::Name("edge-*".into()));
    assert_eq!(entry.max_streams, 4096);
    assert_eq!(entry.create.overrides, [("num_replicas", StreamSetting::Number(3))].into());
    assert!(entry.writes.exclusive && entry.writes.strict_order && !entry.writes.deduplicate && entry.paused);
    assert_eq!(entry.consumers.0, ["c"]);
}

#[test]
fn patterns_are_kept_apart_from_ordinary_entries() {
    let publish = load("publish.s3_buckets", "'cam-*', cam-1").publish;
    assert_eq!([&publish.bucket_patterns[0].bucket, &publish.s3_buckets[0].bucket], ["cam-*", "cam-1"]);

    let entries = "{node: 'edge-*', subject: 'e.>', local_subject: 'edge.{node}.e.>', stream: 'E-{node}'}";
    let subscribe = load("subscribe.nats_subjects", entries).subscribe;
    assert_eq!(subscribe.nats_subjects, []);
    assert_eq!(subscribe.subject_patterns[0].local_subject().as_str(), "edge.{node}.e.>");

    let entries = "{node: berlin, remote_bucket: 'cam-*', local_bucket: '{bucket}', create: true}, \
                   {node: 'edge-*', remote_bucket: '{node}-*', local_bucket: '{bucket}'}, \
                   {node: 'edge-*', remote_bucket: scans, local_bucket: archive, local_prefix: '{node}/'}, \
                   {node: '*', remote_bucket: '*', fetch: on_demand}, \
                   {node: berlin, remote_bucket: a, local_bucket: a, create: true}";
    let config = load("subscribe.s3_buckets", entries);
    let creates: Vec<_> = config.subscribe.bucket_patterns.iter().map(|entry| entry.create).collect();
    assert_eq!(creates, [true, false, false, false]);
    assert!(config.subscribe.s3_buckets[0].create);
    assert_eq!(config.subscription_count(), 5);
}

#[test]
fn the_loader_and_the_schema_refuse_invalid_stream_entries() {
    for (entry, expected) in [
        ("node: a, match: 'orders.>'", "match: \"orders.>\" looks like a subject"),
        ("node: a, match: '*', exclude: [a.b]", "exclude[0]: \"a.b\" looks like a subject"),
        ("node: a", "has no \"match\""),
        ("match: '*'", "no \"node\""),
        ("node: 'edge.*', match: '*'", "expected a pattern of node names"),
        ("node: a, match: '*', max_streams: 4097", "from 1 to 4096"),
        ("node: a, match: '*', create: false", "always creates"),
        ("node: a, match: '*', create: {subjects: [s]}", "create.subjects: is not a key"),
        ("node: a, match: '*', create: {num_replicas: 6}", "streams[0].create.num_replicas: "),
    ] {
        let entry = format!("{{{entry}}}");
        assert_refused("subscribe.streams", &entry, expected);
        assert!(validate(&with_entries("subscribe.streams", &entry)).is_err(), "{entry}");
    }
}

#[test]
fn reserved_empty_and_repeated_selections_are_refused() {
    for (entries, expected) in [
        ("RHIO", "state stream"),
        ("{match: '*', exclude: ['a,b']}", "is matched literally"),
        ("{match: '*', exclude: ['test-?']}", "is matched literally"),
        ("'{a,b}-*'", "is matched literally"),
        ("{match: 'ab*', exclude: ['a*']}", "excludes all of \"ab*\""),
        ("{match: '*', allow: ['edge-*']}", "only a subscription's \"node\""),
        ("'a*', {match: 'a*', allow: [berlin]}", "[1]: selects the same as publish.streams[0]"),
        ("{name: x, match: a}], s3_buckets: [{name: x, bucket: 'b*'}", "is already the name"),
    ] {
        assert_refused("publish.streams", entries, expected);
    }
    assert_refused("publish.s3_buckets", "'b*', 'b*'", "already published");
    let twice = format!("{{node: berlin, match: '*'}}, {{public_key: {KEY_A}, match: '*'}}");
    assert_refused("subscribe.streams", &twice, "selects the same");
    let named = "{name: x, node: a, match: a}], nats_subjects: [{name: x, node: '*', subject: s, stream: S}";
    assert_refused("subscribe.streams", named, "is already the name");
}

#[test]
fn misplaced_variables_are_refused() {
    for (entry, expected) in [
        ("node: a, remote_bucket: b, local_bucket: '{bucket}'", "\"remote_bucket\" is not a pattern"),
        ("node: a, remote_bucket: '{node}', local_bucket: l", "\"node\" is not a pattern"),
        ("node: a, remote_bucket: '*', local_bucket: '{name}'", "unknown variable {name}"),
        ("node: a, remote_bucket: '*', local_bucket: '{bucket}', prefix: '{Node}/'", "unknown variable {Node}"),
        ("node: a, remote_bucket: '*', local_bucket: '{bucket'", "not a valid bucket name"),
        ("node: a, remote_bucket: '*', local_bucket: '*'", "write \"{bucket}\""),
        ("node: a, remote_bucket: '{bucket}*', local_bucket: '{bucket}'", "its own matches"),
        ("node: '*', remote_bucket: '*', local_bucket: '{node}'", "for all matches, expected {bucket}"),
        ("node: '*', remote_bucket: b, local_bucket: l", "for all matches, expected {node}"),
        ("node: a, remote_bucket: b, fetch: on_demand, create: true", "no bucket to create"),
    ] {
        assert_refused("subscribe.s3_buckets", &format!("{{{entry}}}"), expected);
    }
    let entry = "{node: '*', subject: s, stream: S, create: {subjects: ['{bucket}']}}";
    assert_refused("subscribe.nats_subjects", entry, "subjects[0]: has the unknown variable {bucket}");
}

#[test]
fn braces_stay_literal_without_a_pattern() {
    load("subscribe.nats_subjects", "{node: berlin, subject: 'a.{id}', stream: S}");
    let entry = "{node: berlin, remote_bucket: b, local_bucket: l, local_prefix: '{node}/'}";
    let loaded = load_with(&with_entries("subscribe.s3_buckets", entry), &[]).unwrap();
    assert_eq!(loaded.config.subscribe.s3_buckets[0].local_prefix, "{node}/");
    assert!(loaded.warnings[0].contains("{node} is used literally"), "{:?}", loaded.warnings);
}

#[test]
fn patterns_without_the_intended_effect_cause_a_warning() {
    for (text, expected) in [
        ("publish: {streams: ['a,b']}", "is matched literally"),
        ("publish: {streams: [{match: 'KV_*', exclude: [secrets]}]}", "has no effect"),
        ("publish: {s3_buckets: ['*']}", "add an s3 section"),
        ("subscribe: {s3_buckets: [{node: a, remote_bucket: '*', local_bucket: '{bucket}'}]}", "add an s3 section"),
    ] {
        let warnings = load_with(text, &[]).unwrap().warnings;
        assert!(warnings.len() == 1 && warnings[0].contains(expected), "{text}: {warnings:?}");
    }
}

#[test]
fn missing_quotes_are_named_as_the_cause() {
    let bucket = "subscribe:\n  s3_buckets:\n    - node: a\n      remote_bucket: b*\n      local_bucket: {bucket}";
    for text in ["publish:\n  streams:\n    - match: *\n", "publish:\n  streams: [*]\n", bucket, &format!("{bucket}-x")]
    {
        let problem = problem(text);
        assert!(problem.contains("quotes"), "{text}: {problem}");
    }
}
