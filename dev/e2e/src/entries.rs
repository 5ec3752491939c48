//! Configures named peers and entries as JSON, and reads what status and `rhio check` report about them.

use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use crate::{SOON, expect_restarts};

/// Replaces `nodes` with these peers under their names, and the `publish` and `subscribe` sections with `sections`.
pub fn configure(cluster: &mut Cluster, peers: &[&Cluster], sections: &Value) {
    let node = |peer: &&Cluster| json!({ "name": peer.rhio.name(), "public_key": peer.rhio.public_key(), "endpoints": [peer.rhio.endpoint()] });
    let mut lines = vec![format!("nodes: {}", peers.iter().map(node).collect::<Value>())];
    lines.extend(sections.as_object().expect("sections").iter().map(|(name, section)| format!("{name}: {section}")));
    expect_restarts(cluster);
    cluster.rhio.rewrite_config(|config| config.extra = lines.join("\n"));
}

/// Waits until the first pattern of a section satisfies a condition.
pub async fn wait_for_pattern(cluster: &Cluster, section: &str, holds: impl Fn(&Value) -> bool) {
    eventually!(SOON, format!("the pattern in {section} of {}", cluster.rhio.name()), {
        let status = cluster.rhio.get("/api/v1/status").await.json();
        let pattern = status["patterns"].as_array().into_iter().flatten().find(|one| one["section"] == section);
        if pattern.is_some_and(&holds) { Ok(()) } else { Err(status["patterns"].to_string()) }
    });
}

/// Waits until that pattern has a source in this state, or with `None` lacks it.
pub async fn wait_for_match(cluster: &Cluster, section: &str, source: &str, state: Option<&str>) {
    let holds = |pattern: &Value| {
        let found = pattern["matches"].as_array().into_iter().flatten().find(|one| one["source"] == source);
        pattern["is_current"] == true && found.and_then(|one| one["state"].as_str()) == state
    };
    wait_for_pattern(cluster, section, holds).await;
}

/// The findings of `rhio check`.
pub async fn findings(cluster: &Cluster) -> Vec<Value> {
    let output = cluster.rhio.cli(&["check", "--json"]).await;
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// The first finding of a kind with this result, whose detail contains `text`.
pub fn finding<'a>(found: &'a [Value], check: &str, result: &str, text: &str) -> &'a Value {
    let has_text = |one: &Value| one["detail"].as_str().is_some_and(|detail| detail.contains(text));
    let finding = found.iter().find(|one| one["check"] == check && one["result"] == result && has_text(one));
    finding.unwrap_or_else(|| panic!("no {check} is {result} with '{text}': {}", json!(found)))
}

/// A code block of the permissions reference, by its position after a heading.
pub fn documented_permissions(heading: &str, position: usize) -> &'static str {
    let (_, section) = include_str!("../../../docs/reference/permissions.md").split_once(heading).expect("the heading");
    section.split("```").nth(2 * position + 1).and_then(|block| block.split_once('\n')).expect("the block").1
}
