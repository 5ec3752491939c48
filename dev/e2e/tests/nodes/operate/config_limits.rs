//! A configuration is bounded in what it expands to and in the errors that it causes.

use common::{SOON, finish, publish, replicating_pair, start, texts, wait_for_records};

use crate::operate::cli::{command, err, rhio};

fn repeated(count: usize, part: impl Fn(usize) -> String) -> String {
    (0..count).map(part).collect()
}

/// 1 MB that expands to 5 GB.
fn aliased_scalar() -> String {
    format!("network_id: &a {}\nimport: {{dirs: [{}]}}\n", "x".repeat(1 << 20), "*a, ".repeat(5000))
}

/// Expects exit status 2 and a short error with this substring.
#[track_caller]
fn refused(text: &str, words: &str) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("config.yaml"), text).unwrap();
    let output = rhio(folder.path(), &["id"]);
    let error = err(&output);
    assert!(error.len() < 32 << 10, "{} bytes of errors", error.len());
    assert!(output.status.code() == Some(2) && error.contains(words), "{words}: {}: {error}", output.status);
}

#[test]
fn aliases_anchors_and_merge_keys_count_with_their_expanded_size() {
    let large = "x".repeat(1 << 20);
    refused(&aliased_scalar(), "config.yaml:2: is too large: it has more than 16 MiB of text");
    refused(&format!("a: &a {{? {large} : 1}}\nb: [{}]", "*a, ".repeat(5000)), "16 MiB");
    refused(&format!("a: &a {{k: {large}}}\nb: [{}]", "{<<: *a}, ".repeat(5000)), "16 MiB");
    refused(&format!("a: {}{large}{}", repeated(30, |i| format!("&a{i} [")), "]".repeat(30)), "16 MiB");
    let levels = repeated(9, |i| format!("a{}: &a{} [{}]\n", i + 1, i + 1, format!("*a{i}, ").repeat(10)));
    refused(&format!("a0: &a0 x\n{levels}"), "200000 values");
}

#[test]
fn depth_and_file_size_are_bounded() {
    refused(&format!("a: {}{}", "[".repeat(100), "]".repeat(100)), "32 levels");
    refused(&"- ".repeat(100_000), "32 levels");
    let chain = repeated(1000, |i| format!("a{}: &a{} [[[[*a{i}]]]]\n", i + 1, i + 1));
    refused(&format!("a0: &a0 x\n{chain}"), "32 levels");
    refused(&"#".repeat((8 << 20) + 1), "is larger than 8388608 bytes");
    refused(&format!("nats: {{endpoint: '{}a'}}", "a,".repeat(40_000)), "nats.endpoint: is longer than 65536 bytes");
    let endless = rhio(std::env::temp_dir().as_path(), &["-c", "/dev/zero", "id"]);
    assert!(endless.status.code() == Some(2) && err(&endless).contains("is larger than"), "{endless:?}");
}

#[test]
fn a_variable_has_the_same_limits() {
    let folder = tempfile::tempdir().unwrap();
    let value = format!("[&a {}, {}]", "x".repeat(50_000), "*a, ".repeat(5000));
    let output = command(folder.path(), &["id"]).env("RHIO_NODES", value).output().unwrap();
    assert!(output.status.code() == Some(2) && err(&output).contains("RHIO_NODES: nodes: is too large"), "{output:?}");
}

#[test]
fn many_mistakes_make_few_lines() {
    let keys = repeated(30_000, |i| format!("k{i}: 1, "));
    refused(&format!("{{{keys}}}"), "at least 29950 more problems are not shown");
    refused(&format!("nats: {{<<: [{{{keys}}}, {{{keys}}}]}}"), "at least 29950 more problems");
    refused(&format!("? {}\n: 1", "k".repeat(1 << 20)), "is not a key in the configuration");
    let buckets = repeated(50_000, |i| format!("b{i}, "));
    refused(&format!("publish: {{s3_buckets: [{buckets} b7]}}"), "\"b7\" is already published");
    let subjects = |start: &str| repeated(10_000, |i| format!("{{subject: '{start}.s{i}', stream: S}}, "));
    let duplicate = format!("publish: {{nats_subjects: [{}{{subject: a.s7, stream: S}}]}}", subjects("a"));
    refused(&duplicate, "\"a.s7\" of stream \"S\" is already published");
    refused(&format!("publish: {{nats_subjects: [{}]}}", subjects("*")), "too many entries share a prefix");
}

#[tokio::test]
async fn a_reload_of_an_oversized_file_is_refused_and_replication_continues() {
    let (mut a, mut b) = replicating_pair().await;
    b.rhio.allow_event("config_reload_failed");
    start(&mut a, &mut b).await;
    b.rhio.write_config_text(&aliased_scalar());
    b.rhio.reload();
    let line = b.rhio.wait_for_text("16 MiB of text", SOON).await;
    assert!(line.level == "ERROR" && line.code() == "config_reload_failed", "{}", line.raw);
    publish(&a, "s.x", &[], "one").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);
    assert!(b.rhio.rss_peak_bytes() < 256 << 20, "{}", b.rhio.rss_peak_bytes());
    finish(a, b).await;
}
