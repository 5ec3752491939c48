//! The oracle: an application starts at the new site and at the reference, and must get the same at both.

use serde_json::Value;

use super::client::{Client, Write, outcome};
use super::plan::{Fate, Item, KEYS, Kind, Plan, Standby};
use super::worker::{Reply, Worker};

/// More than `max_msg_size`, and less than that plus rhio's allowance for headers.
const LARGE: usize = 2500;

#[derive(Debug, PartialEq)]
enum Action {
    Declare,
    DeclareConsumer(String),
    Get,
    Write,
    Consume(String),
    /// Reads the whole stream, as a new consumer or a KV watcher does.
    Read,
}

struct Observation {
    item: usize,
    action: Action,
    results: Vec<String>,
}

/// Runs the application at both, and describes each item that differs. Numbers its writes from `first_number`.
pub async fn differences(plan: &Plan, site: &Client, reference: &Client, first_number: u64) -> Vec<String> {
    let (found, expected) = tokio::join!(run(plan, site, first_number), run(plan, reference, first_number));
    let mut by_item = vec![String::new(); plan.items.len()];
    for (found, expected) in found.into_iter().zip(expected) {
        if matches!(expected.action, Action::Declare | Action::DeclareConsumer(_)) {
            assert_eq!(expected.results, ["ok"], "at the reference:\n{}", plan.describe(expected.item));
        }
        if found.results != expected.results {
            by_item[found.item] += &format!(
                "  {:?}\n    found    {:?}\n    expected {:?}\n",
                found.action, found.results, expected.results
            );
        }
    }
    let different = by_item.iter().enumerate().filter(|(_, text)| !text.is_empty());
    different
        .map(|(item, text)| format!("{} differs:\n{text}{}", plan.items[item].stream(), plan.describe(item)))
        .collect()
}

/// Ends with a backlog, for the next move.
async fn run(plan: &Plan, client: &Client, first_number: u64) -> Vec<Observation> {
    let items = || plan.items.iter().enumerate().filter(|(_, item)| item.fate == Fate::Used);
    let mut observations = Vec::new();
    let mut observe = |item, action, results| observations.push(Observation { item, action, results });
    for (index, item) in items() {
        observe(index, Action::Declare, vec![declare(client, item, plan.standby).await]);
        for consumer in item.used_consumers() {
            let response = client.declare_consumer(item.stream(), &consumer.config, "create").await;
            observe(index, Action::DeclareConsumer(consumer.name.clone()), vec![outcome(&response)]);
        }
        observe(index, Action::Get, get_all(client, item).await);
    }
    let first_number_of = |index: usize| first_number + 20 * index as u64;
    for (index, item) in items().filter(|(_, item)| item.has_subjects()) {
        observe(index, Action::Write, write_all(client, item, plan.fed_by(item), first_number_of(index)).await);
    }
    for (index, item) in items() {
        if item.kind != Kind::ObjectStore {
            observe(index, Action::Read, client.messages(item.stream()).await);
        }
        observe(index, Action::Get, get_all(client, item).await);
        for consumer in item.used_consumers() {
            let worker = Worker { client, stream: item.stream(), consumer: &consumer.name };
            observe(index, Action::Consume(consumer.name.clone()), worker.take(usize::MAX, Reply::Ack).await);
        }
    }
    for (index, item) in items().filter(|(_, item)| item.has_subjects()) {
        let write = Write::plain("a", first_number_of(index) + 19);
        observe(index, Action::Write, vec![client.write(item, plan.fed_by(item), write).await]);
    }
    observations
}

/// A strict create, except where a copy is documented to differ: its byte limits are larger, and its placement is its
/// site's. NATS cannot create a sealed stream.
async fn declare(client: &Client, item: &Item, standby: Standby) -> String {
    let has = |field: &str| item.config.get(field).is_some();
    let call = async |operation: &str| client.api(&format!("STREAM.{operation}.{}", item.stream()), &item.config).await;
    if has("sealed") {
        return outcome(&client.api(&format!("STREAM.INFO.{}", item.stream()), &Value::Null).await);
    }
    let created = call("CREATE").await;
    let may_differ = standby == Standby::Copies && (has("max_bytes") || has("max_msg_size") || has("placement"));
    if created.get("error").is_some() && may_differ {
        return outcome(&call("UPDATE").await);
    }
    outcome(&created)
}

async fn get_all(client: &Client, item: &Item) -> Vec<String> {
    let mut results = Vec::new();
    if item.kind != Kind::Stream {
        for key in KEYS {
            results.push(client.get(item, key).await);
        }
    }
    results
}

/// Where each write gets a response, it also tries the features that settings turn on or off.
async fn write_all(client: &Client, item: &Item, fed: Option<&Item>, first_number: u64) -> Vec<String> {
    let id = first_number.to_string();
    let target = format!("{}.a", item.id);
    let deduplicated = [("Nats-Msg-Id", id.as_str())];
    let atomic = [("Nats-Batch-Id", id.as_str()), ("Nats-Batch-Sequence", "1"), ("Nats-Batch-Commit", "1")];
    let scheduled = [("Nats-Schedule", "@at 2100-01-01T00:00:00Z"), ("Nats-Schedule-Target", target.as_str())];
    let mut writes = vec![Write::plain("a", 0), Write::plain("b", 0)];
    if item.kind == Kind::Stream && item.feeds.is_none() && item.config["no_ack"] != true {
        writes.extend([
            Write { headers: &deduplicated, ..Write::plain("a", 0) },
            Write { headers: &deduplicated, ..Write::plain("a", 0) },
            Write { size: LARGE, ..Write::plain("a", 0) },
            Write { headers: &[("Nats-TTL", "1h")], ..Write::plain("b", 0) },
            Write { headers: &atomic, ..Write::plain("b", 0) },
            Write { headers: &[("Nats-Rollup", "sub")], ..Write::plain("rollup", 0) },
            Write { headers: &scheduled, ..Write::plain("schedule", 0) },
        ]);
    }
    let mut results = Vec::new();
    for (number, write) in (first_number..).zip(writes) {
        results.push(client.write(item, fed, Write { number, ..write }).await);
    }
    results
}
