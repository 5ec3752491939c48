//! Keys and variables without a value.

use rhio_config::{Config, Files, WhenEmpty, keys, load_detached};

use crate::support::{KEY_A, load_with, problems_with, root};

const EMPTY: [&str; 4] = ["", " null", " ~", " # berlin"];

fn readers(config: &Config) -> [Option<usize>; 4] {
    let publish = &config.publish;
    let subjects = &publish.nats_subjects[0].allow;
    [subjects, &publish.streams[0].allow, &publish.s3_buckets[0].allow, &publish.bucket_patterns[0].allow]
        .map(|allow| allow.as_ref().map(Vec::len))
}

fn publish(allow: &str) -> String {
    format!(
        "  nats_subjects:\n  - subject: s\n    stream: S\n    allow:{allow}\n  streams:\n  - allow:{allow}\n    match: '*'\n  \
         s3_buckets:\n  - bucket: one\n    allow:{allow}\n  - bucket: 'cam-*'\n    allow:{allow}\n"
    )
}

/// A file that has only this key, without a value.
fn only(path: &str) -> String {
    path.rsplit('.').fold(String::new(), |inner, name| match name.strip_suffix("[]") {
        Some(list) => format!("{{{list}: [{inner}]}}"),
        None => format!("{{{name}: {inner}}}"),
    })
}

#[test]
fn an_emptied_allow_admits_nobody() {
    for empty in EMPTY {
        let text = format!("access: open\ns3: {{}}\npublish:\n{}", publish(empty));
        let loaded = load_with(&text, &[]).unwrap();
        assert_eq!(readers(&loaded.config), [Some(0); 4], "{text}");
        assert_eq!(loaded.warnings.len(), 4, "{:?}", loaded.warnings);
        assert!(loaded.warnings[0].contains("config.yaml:7: publish.nats_subjects[0].allow: has no value, so no peer"));
        assert_eq!(readers(&load_detached(&text, Files::new()).unwrap()), [Some(0); 4]);
        let from_variable = load_with("", &[("RHIO_PUBLISH", &publish(empty))]).unwrap();
        assert_eq!(readers(&from_variable.config), [Some(0); 4]);
    }
    let confirmed = load_with(&format!("s3: {{}}\npublish:\n{}", publish(" []")), &[]).unwrap();
    assert_eq!((readers(&confirmed.config), confirmed.warnings), ([Some(0); 4], Vec::new()));
}

#[test]
fn an_emptied_allow_admits_nobody_through_an_alias_or_over_a_merge() {
    let text = format!(
        "publish:\n  streams:\n  - &base {{match: a, allow: [{KEY_A}]}}\n  - <<: *base\n    match: b\n    allow: &peers\n  \
         - {{match: c, allow: *peers}}\n"
    );
    let streams = load_with(&text, &[]).unwrap().config.publish.streams;
    let counts: Vec<_> = streams.iter().map(|entry| entry.allow.as_ref().map(Vec::len)).collect();
    assert_eq!(counts, [Some(1), Some(0), Some(0)]);
}

#[test]
fn a_restriction_without_a_value_is_an_error() {
    let page = std::fs::read_to_string(root().join("crates/config/tests/config/reference/page.rs")).unwrap();
    let row = page.lines().find(|line| line.starts_with("| A key that restricts something")).unwrap();
    let mut documented: Vec<_> = row.split('`').skip(1).step_by(2).collect();
    let mut declared: Vec<_> = keys().filter(|key| key.when_empty == WhenEmpty::Refused).map(|key| key.path).collect();
    documented.sort_unstable();
    declared.sort_unstable();
    assert_eq!(declared, documented);
    for path in documented {
        let expected = format!("config.yaml:1: {}: has no value, expected ", path.replace("[]", "[0]"));
        let problems = problems_with(&only(path), &[]);
        assert!(problems.iter().any(|problem| problem.starts_with(&expected)), "{expected}: {problems:?}");
    }
}

#[test]
fn a_blank_value_warns_of_its_default_and_a_written_null_does_not() {
    let warnings = |text: &str| load_with(text, &[]).unwrap().warnings;
    for text in ["log_level:\n", "log_level:\nnodes: []\n", "log_level: # later\n", "{log_level: }"] {
        let [warning] = &warnings(text)[..] else { panic!("one warning for {text}") };
        assert!(warning.ends_with("log_level: has no value, so the default (INFO) applies; set or remove it"));
    }
    assert_eq!(warnings("network:\n  max_rate:\n").len(), 1);
    assert_eq!(warnings("s3: {}\npublish: {s3_buckets: [{bucket: b, prefix: ''}]}").len(), 1);
    for harmless in ["log_level: null", "log_level: ~", "nodes:\npublish:\n  streams:\nsubscribe:\nnetwork:\ns3:\n"] {
        assert_eq!(warnings(harmless), [""; 0], "{harmless}");
    }
}

#[test]
fn an_empty_variable_is_reported_unless_the_key_is_set() {
    for (variable, file) in [
        ("RHIO_HTTP_BIND_ADDRESS", "http_bind_address: 127.0.0.1"),
        ("RHIO_API__REQUIRE_TOKEN", "api: {require_token: false}"),
    ] {
        let problems = problems_with("", &[(variable, "")]);
        assert!(problems[0].contains(variable) && problems[0].contains("has no value"), "{problems:?}");
        assert_eq!(load_with(file, &[(variable, "")]).unwrap().warnings, [""; 0]);
    }
    let loaded = load_with("", &[("RHIO_S3__REGION", ""), ("RHIO_OTHER", "")]).unwrap();
    assert_eq!((loaded.config.s3, loaded.warnings.len()), (None, 1));
}
