//! The settings of buckets: region, write options, prefixes and patterns.

use crate::support::{KEY_A, assert_problem, load, load_with};

#[test]
fn the_region_comes_from_the_file_then_from_the_aws_variables() {
    let region = |text, variables| load_with(text, variables).unwrap().config.s3.unwrap().region;
    let both = [("AWS_REGION", "us-west-2"), ("AWS_DEFAULT_REGION", "eu-west-1")];
    assert_eq!(region("s3: {region: auto}", &both), "auto");
    assert_eq!(region("s3: {}", &both), "us-west-2");
    assert_eq!(region("s3: {}", &both[1..]), "eu-west-1");
    assert_eq!(region("s3: {}", &[("AWS_REGION", "")]), "eu-central-1");
}

#[test]
fn write_options_are_checked() {
    let s3 = load("s3: {kms_key_id: alias/k, storage_class: STANDARD_IA, part_size: 16MiB}").s3.unwrap();
    assert_eq!((s3.encryption.as_deref(), s3.kms_key_id.as_deref()), (Some("aws:kms"), Some("alias/k")));
    assert_eq!((s3.storage_class.as_deref(), s3.part_size), (Some("STANDARD_IA"), Some(16 << 20)));
    assert_eq!(load("s3: {encryption: aes256}").s3.unwrap().encryption.as_deref(), Some("AES256"));
    assert_problem("s3: {encryption: AES256, kms_key_id: k}", "config.yaml:1: s3.kms_key_id: ", &["aws:kms"]);
    assert_problem("s3: {encryption: yes}", "config.yaml:1: s3.encryption: ", &["AES256"]);
    assert_problem("s3: {part_size: 4MiB}", "config.yaml:1: s3.part_size: ", &["5MiB to 5GiB"]);
    assert_problem("s3: {storage_class: \"a\\nb: c\"}", "config.yaml:1: s3.storage_class: ", &["STANDARD_IA"]);
}

#[test]
fn prefixes_and_patterns_are_checked() {
    let publish = |keys: &str| format!("{{s3: {{}}, publish: {{s3_buckets: [{{bucket: b, {keys}}}]}}}}");
    let filter = load(&publish("prefix: team/, exclude: ['*.tmp']")).publish.s3_buckets.remove(0).filter;
    assert_eq!(["team/a", "team/a.tmp", "a"].map(|key| filter.admits(key)), [true, false, false]);
    for prefix in ["/team/", "../", "a/./b", "a//"] {
        let place = "config.yaml:1: publish.s3_buckets[0].prefix: ";
        assert_problem(&publish(&format!("prefix: '{prefix}'")), place, &["team/"]);
    }
    let place = "config.yaml:1: publish.s3_buckets[0].exclude[1]: ";
    assert_problem(&publish("exclude: [a, '[b']"), place, &["not a valid pattern"]);
}

#[test]
fn a_filter_that_probably_publishes_too_much_is_reported() {
    let publish = |keys: &str| format!("{{s3: {{}}, publish: {{s3_buckets: [{{bucket: b, {keys}}}]}}}}");
    let warnings = |keys: &str| load_with(&publish(keys), &[]).unwrap().warnings;
    assert_eq!(warnings("prefix: team/, exclude: [private/, team/private/, '*/tmp', '**/a/b', /team]"), [""; 0]);
    for (keys, warning) in [
        ("prefix: team", "also matches longer names"),
        ("prefix: team/, include: [/a/]", "matches no key with the prefix"),
    ] {
        assert!(matches!(&warnings(keys)[..], [one] if one.contains(warning)), "{:?}", warnings(keys));
    }
    for keys in ["prefix: team/, exclude: [/private/]", "prefix: team/, exclude: [private/*.pem]"] {
        assert_problem(&publish(keys), "config.yaml:1: publish.s3_buckets[0].", &["matches no key with the prefix"]);
    }
}

#[test]
fn a_pattern_in_the_syntax_of_another_tool_is_refused() {
    let publish = |key: &str, pattern: &str| {
        format!("{{s3: {{}}, publish: {{s3_buckets: [{{bucket: b, {key}: [{pattern:?}, other]}}]}}}}")
    };
    for key in ["include", "exclude", "commit_markers"] {
        for (pattern, words) in [
            ("./private/", "path segment"),
            ("a/../b", "path segment"),
            ("s3://b/private/", "path segment"),
            ("~/private", "path segment"),
            ("*.{key,pem}", "braces"),
            ("*.key, private/", "several patterns"),
            ("*.key private/", "several patterns"),
            ("private/ secret/", "several patterns"),
            ("private *.key", "several patterns"),
            ("- private/", "several patterns"),
            ("*.key\nprivate/\n", "several lines"),
            ("private\\keys", "backslash"),
            ("^private", "regular expression"),
            ("[^a]*", "regular expression"),
        ] {
            let place = format!("config.yaml:1: publish.s3_buckets[0].{key}[0]: ");
            assert_problem(&publish(key, pattern), &place, &[words]);
        }
    }
    for (pattern, key) in [
        ("System Volume Information/", "System Volume Information/a"),
        ("$RECYCLE.BIN/", "$RECYCLE.BIN/a"),
        ("~$*", "d/~$a.docx"),
        ("#recycle", "#recycle/a"),
        ("Smith[,] J/", "Smith, J/a"),
        ("v1.2[ ][{]a[}]", "v1.2 {a}"),
    ] {
        assert!(!load(&publish("exclude", pattern)).publish.s3_buckets[0].filter.admits(key), "{pattern}");
    }
}

#[test]
fn subscriptions_share_a_bucket_only_with_disjoint_local_prefixes() {
    let subscribe = |first: &str, second: &str| {
        let entry = |keys| format!("{{remote_bucket: out, local_bucket: in, public_key: {KEY_A}, {keys}}}");
        format!("{{s3: {{}}, subscribe: {{s3_buckets: [{}, {}]}}}}", entry(first), entry(second))
    };
    for (first, second) in [("local_prefix: a/", "local_prefix: b/"), ("prefix: a/", "prefix: b/")] {
        assert_eq!(load(&subscribe(first, second)).subscribe.s3_buckets.len(), 2);
    }
    for (first, second) in [
        ("local_prefix: site1", "local_prefix: site10"),
        ("local_prefix: a/", "deletes: keep"),
        ("local_prefix: a/", "prefix: a/b/"),
    ] {
        let place = "config.yaml:1: subscribe.s3_buckets[1].local_bucket: ";
        assert_problem(&subscribe(first, second), place, &["overlap", "local_prefix"]);
    }
}

#[test]
fn a_backup_prefix_is_a_folder_apart_from_the_destinations() {
    let subscribe = |keys: &str| {
        let other = "{node: a, remote_bucket: x, local_bucket: in, local_prefix: other/, backup_prefix: .old/}";
        format!("{{s3: {{}}, subscribe: {{s3_buckets: [{{node: a, remote_bucket: y, {keys}}}, {other}]}}}}")
    };
    let with = |prefix: &str| subscribe(&format!("local_bucket: in, local_prefix: my/y/, backup_prefix: '{prefix}'"));
    for prefix in [".old/", "my/y/.old/"] {
        assert_eq!(load(&with(prefix)).subscribe.s3_buckets[0].backup_prefix.as_deref(), Some(prefix));
    }
    let place = "config.yaml:1: subscribe.s3_buckets[0].backup_prefix: ";
    for prefix in ["", ".old", "/", "../"] {
        assert_problem(&with(prefix), place, &[".old/"]);
    }
    for prefix in ["my/", "my/y/", "other/", "other/.old/"] {
        assert_problem(&with(prefix), place, &["overlaps"]);
    }
    assert_problem(&subscribe("fetch: on_demand, backup_prefix: .old/"), place, &["local_bucket"]);
    let archived = subscribe("local_bucket: out").replace("s3: {}", "s3: {storage_class: GLACIER}");
    assert_problem(&archived, &place.replace("[0]", "[1]"), &["storage_class"]);
}

#[test]
fn a_mirror_needs_every_object_under_the_authors_key() {
    let with = |keys: &str| {
        let entry = format!("{{node: a, remote_bucket: x, local_bucket: y, mirror: true, {keys}}}");
        format!("{{s3: {{}}, subscribe: {{s3_buckets: [{entry}]}}}}")
    };
    assert!(load(&with("prefix: team/")).subscribe.s3_buckets[0].mirror);
    let place = "config.yaml:1: subscribe.s3_buckets[0].mirror: ";
    assert_problem(&with("fetch: on_demand"), place, &["fetch: all"]);
    assert_problem(&with("local_prefix: a/"), place, &["local_prefix"]);
}
