//! Takes messages from a pull or push consumer with any settings.

use async_nats::{Message, Request, StatusCode, Subscriber};
use common::SOON;
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::eventually;

use super::client::{Client, describe};

#[derive(Clone, Copy)]
pub enum Reply {
    Ack,
    Nak,
}

pub struct Worker<'a> {
    pub client: &'a Client,
    pub stream: &'a str,
    pub consumer: &'a str,
}

impl Worker<'_> {
    /// Takes up to `limit` messages, or the whole backlog of a push consumer. Returns them, and what else stopped it.
    pub async fn take(&self, limit: usize, reply: Reply) -> Vec<String> {
        let Some(before) = self.info().await else { return vec!["no such consumer".into()] };
        if before["paused"] == true {
            return vec!["paused".into()];
        }
        let config = &before["config"];
        let push_subject = config["deliver_subject"].as_str();
        let nats = &self.client.nats;
        let inbox = push_subject.map_or_else(|| nats.new_inbox(), str::to_owned);
        let mut subscriber = match config["deliver_group"].as_str() {
            Some(group) => nats.queue_subscribe(inbox.clone(), group.to_owned()).await.unwrap(),
            None => nats.subscribe(inbox.clone()).await.unwrap(),
        };
        let mut taken = Vec::new();
        while (push_subject.is_some() || taken.len() < limit) && self.has_more(&before, taken.len()).await {
            if push_subject.is_none() {
                self.pull(config, &inbox).await;
            }
            let received = tokio::time::timeout(SOON, self.receive(&mut subscriber)).await;
            let Some(message) = received.ok().filter(|message| message.status.is_none()) else {
                taken.push("no delivery".into());
                break;
            };
            taken.push(describe_delivered(&message));
            self.acknowledge(config, message, reply).await;
        }
        subscriber.unsubscribe().await.unwrap();
        // Otherwise NATS could still push the next message to this worker.
        eventually!(
            SOON,
            "the end of the subscription",
            self.info().await.is_none_or(|info| info["push_bound"] != true)
        );
        taken
    }

    async fn info(&self) -> Option<Value> {
        self.client.consumer_info(self.stream, self.consumer).await
    }

    /// Looks into the stream, because NATS updates `num_pending` only after it has acknowledged a write.
    async fn has_more(&self, before: &Value, taken: usize) -> bool {
        let Some(info) = self.info().await else { return false };
        let delivered = |info: &Value| info["delivered"]["consumer_seq"].as_u64().unwrap();
        let config = &info["config"];
        let awaits_redelivery = takes_acks(config) && info["num_ack_pending"] != 0;
        if delivered(&info) > delivered(before) + taken as u64 || awaits_redelivery {
            return true;
        }
        let next = info["delivered"]["stream_seq"].as_u64().unwrap() + 1;
        let filters = match config["filter_subjects"].as_array() {
            Some(filters) => filters.iter().filter_map(Value::as_str).collect(),
            None => vec![config["filter_subject"].as_str().unwrap_or(">")],
        };
        for filter in filters {
            if self.client.next_stored(self.stream, next, filter).await.is_some() {
                return true;
            }
        }
        false
    }

    async fn pull(&self, config: &Value, inbox: &str) {
        let Self { client, stream, consumer } = self;
        let mut request = json!({ "batch": 1, "expires": SOON.as_nanos() as u64 });
        if let Some(group) = config["priority_groups"].get(0) {
            request["group"] = group.clone();
            client.api(&format!("CONSUMER.UNPIN.{stream}.{consumer}"), &json!({ "group": group })).await;
        }
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
        client.nats.publish_with_reply(subject, inbox.to_owned(), request.to_string().into()).await.unwrap();
    }

    /// Skips heartbeats, and responds to flow control.
    async fn receive(&self, subscriber: &mut Subscriber) -> Message {
        loop {
            let message = subscriber.next().await.unwrap();
            if message.status != Some(StatusCode::IDLE_HEARTBEAT) {
                return message;
            }
            if let Some(reply) = message.reply {
                self.client.nats.publish(reply, "".into()).await.unwrap();
            }
        }
    }

    async fn acknowledge(&self, config: &Value, message: Message, reply: Reply) {
        if !takes_acks(config) {
            return;
        }
        let payload = match reply {
            Reply::Ack => "+ACK",
            Reply::Nak => "-NAK",
        };
        let subject = message.reply.unwrap().to_string();
        let response = self.client.request(subject, Request::new().payload(payload.into())).await;
        assert!(response.is_null(), "{payload} to {}: {response}", self.consumer);
    }
}

fn takes_acks(config: &Value) -> bool {
    config["ack_policy"] == "explicit" || config["ack_policy"] == "all"
}

fn describe_delivered(message: &Message) -> String {
    let headers = message.headers.iter().flat_map(|headers| headers.iter());
    let lines = headers.flat_map(|(name, values)| values.iter().map(move |value| format!("{name}: {value}")));
    describe(&message.subject, lines, &message.payload)
}
