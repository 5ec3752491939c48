//! Plays a plan's events at the primary and at the reference.

use common::SOON;
use serde_json::{Value, json};
use testkit::eventually;

use super::client::{Client, Write, outcome};
use super::plan::{Event, Phase, Plan, Step};
use super::worker::{Reply, Worker};

pub struct Servers {
    pub primary: Client,
    pub standby: Client,
    /// A NATS server without rhio, on which the application never moves.
    pub reference: Client,
}

/// Fails if the primary behaves unlike the reference.
pub async fn play(plan: &Plan, phase: Phase, servers: &Servers) {
    for event in plan.events.iter().filter(|event| event.phase == phase) {
        if matches!(event.step, Step::DeleteLastMessageOfCopy) {
            apply(plan, event, &servers.standby).await;
            continue;
        }
        let (found, expected) =
            tokio::join!(apply(plan, event, &servers.primary), apply(plan, event, &servers.reference));
        assert_eq!(found, expected, "at the primary, {event:?} of\n{}", plan.describe(event.item));
    }
}

async fn apply(plan: &Plan, event: &Event, client: &Client) -> String {
    let item = &plan.items[event.item];
    let stream = item.stream();
    let call = async |operation: &str, body: &Value| client.api(&format!("STREAM.{operation}.{stream}"), body).await;
    let required = |response: Value| {
        assert!(response.get("error").is_none(), "{event:?}: {response}");
        outcome(&response)
    };
    let delete_message = async |from_end: u64| {
        let last = call("INFO", &Value::Null).await["state"]["last_seq"].as_u64().unwrap();
        outcome(&call("MSG.DELETE", &json!({ "seq": last - from_end })).await)
    };
    match &event.step {
        Step::Create(config) => required(call("CREATE", config).await),
        Step::Update(config) => required(call("UPDATE", config).await),
        Step::Delete => required(call("DELETE", &Value::Null).await),
        Step::Purge(request) => outcome(&call("PURGE", request).await),
        Step::DeleteSecondLastMessage => delete_message(1).await,
        Step::DeleteLastMessageOfCopy => delete_message(0).await,
        Step::Write { key, number } => client.write(item, plan.fed_by(item), Write::plain(key, *number)).await,
        Step::DeleteKey(key) => client.delete_key(item, key).await,
        Step::PurgeKey(key) => client.purge_key(item, key).await,
        Step::DeclareConsumer(config) => required(client.declare_consumer(stream, config, "").await),
        Step::DeleteConsumer(name) => {
            required(client.api(&format!("CONSUMER.DELETE.{stream}.{name}"), &Value::Null).await)
        }
        Step::Consume { consumer, count } => {
            Worker { client, stream, consumer }.take(*count, Reply::Ack).await.join(", ")
        }
        Step::Nak(consumer) => Worker { client, stream, consumer }.take(1, Reply::Nak).await.join(", "),
    }
}

/// Waits until the standby has the last message and the consumers of everything that is still ordinary.
pub async fn wait_for_standby(plan: &Plan, phase: Phase, servers: &Servers) {
    let Servers { primary, standby, .. } = servers;
    for (index, item) in plan.items.iter().enumerate().filter(|(_, item)| item.class.is_ordinary_after(phase)) {
        let stream = item.stream();
        let last = primary.last_message(stream).await;
        let what = format!("{last:?} at the standby, after {phase:?} of\n{}\n", plan.describe(index));
        eventually!(SOON * 2, what, standby.last_message(stream).await == last);
        for consumer in item.consumers.iter().filter(|consumer| consumer.class.is_ordinary_after(phase)) {
            if primary.consumer_info(stream, &consumer.name).await.is_some() {
                let what = format!("the copy of {} on {}", consumer.config, item.config);
                eventually!(SOON * 2, what, standby.consumer_info(stream, &consumer.name).await);
            }
        }
    }
}
