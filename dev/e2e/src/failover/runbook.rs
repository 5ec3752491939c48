//! Takes the configuration and the commands from the runbook itself, so that the page stays correct.

use serde_json::{Value, json};
use testkit::{Cluster, Rhio, eventually};

use crate::SOON;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/consumer-failover.md");

/// The code blocks of a language under a heading, joined.
fn block(heading: &str, language: &str) -> String {
    let page = std::fs::read_to_string(PAGE).expect("the runbook");
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let section = section.unwrap_or_else(|| panic!("the runbook has no section '{heading}'"));
    let blocks: Vec<_> = section.split("```").filter_map(|block| block.strip_prefix(language)).collect();
    assert!(!blocks.is_empty(), "no {language} block under '{heading}'");
    blocks.iter().map(|block| block.trim()).collect::<Vec<_>>().join("\n")
}

/// Links and configures both sites, and creates stream `S` at the primary. Starts neither.
pub async fn set_up(primary: &mut Cluster, standby: &mut Cluster) {
    primary.create_stream_with("S", &["s.>"], json!({"num_replicas": primary.servers()})).await;
    testkit::link(primary, standby);
    let keys = [standby.rhio.public_key(), primary.rhio.public_key()];
    // Its publication waits until its subscription has created the stream.
    standby.rhio.allow_event("stream-missing");
    for (site, key) in [primary, standby].into_iter().zip(keys) {
        let yaml = block("Set up", "yaml").replace("node: \"berlin\"", &format!("public_key: \"{key}\""));
        site.rhio.rewrite_config(|config| config.extra = yaml);
        site.rhio.allow_events(["source-unavailable", "author-publishes-nothing"]);
        crate::expect_departures(site);
    }
}

/// Runs the commands under a heading, each at the site that its comment names. All must succeed. Returns the job of the last
/// one that is not a check.
pub async fn run(heading: &str, primary: &Rhio, standby: &Rhio) -> Value {
    let mut last = Value::Null;
    for line in block(heading, "sh").lines() {
        let (command, site) = match line.trim().strip_prefix("rhio ").and_then(|rest| rest.split_once("# at the ")) {
            Some((command, "primary")) => (command, primary),
            Some((command, "standby")) => (command, standby),
            _ => panic!("cannot run this line of the runbook: {line}"),
        };
        let job = job(site, command).await;
        if !command.contains("--dry-run") {
            last = job;
        }
    }
    last
}

/// Runs a command with `--json`, and returns its job, which must have succeeded.
pub async fn job(site: &Rhio, command: &str) -> Value {
    let arguments: Vec<_> = command.split_whitespace().chain(["--json"]).collect();
    let output = site.cli(&arguments).await;
    assert!(output.status.success(), "rhio {command} at {}: {output:?}", site.name());
    serde_json::from_slice(&output.stdout).expect("a job")
}

/// Waits until the status shows the application's consumer with this role and, if given, at or past a sequence.
pub async fn wait_for_role(site: &Rhio, role: &str, next_sequence: Option<u64>) {
    eventually!(SOON, format!("the consumer at {} to be {role} at {next_sequence:?}", site.name()), {
        let status = site.get("/api/v1/status").await.json();
        let consumer = &status["subscriptions"][0]["consumers"][0];
        let is_there = consumer["role"] == role && consumer["next_sequence"].as_u64() >= next_sequence;
        if is_there { Ok(()) } else { Err(status["subscriptions"].to_string()) }
    });
}
