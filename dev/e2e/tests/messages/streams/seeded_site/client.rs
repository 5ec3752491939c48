//! JetStream requests whose results are comparable between servers: they have no sequences, times or added headers.

use std::time::Duration;

use async_nats::{HeaderMap, Request, jetstream};
use bytes::Bytes;
use common::SOON;
use data_encoding::BASE64;
use serde_json::{Value, json};
use testkit::{NatsServer, Poll};
use tokio::io::AsyncReadExt;

use super::plan::{Item, Kind};

/// Numbers a message. It also identifies those of a counter or a consumer with `headers_only`, which have no payload.
const NUMBER: &str = "App-Number";

/// A message as the application compares it. It starts with its number.
pub fn describe(subject: &str, headers: impl Iterator<Item = String>, payload: &[u8]) -> String {
    let mut headers: Vec<_> =
        headers.filter(|line| !line.starts_with("Nats-") && !line.starts_with("X-Rhio-")).collect();
    headers.sort();
    let number = headers.iter().find_map(|line| line.strip_prefix(NUMBER)?.strip_prefix(": ")).unwrap_or("-");
    let others: Vec<_> = headers.iter().filter(|line| !line.starts_with(NUMBER)).collect();
    format!("{number} {subject} {others:?} {}/{}", String::from_utf8_lossy(payload).trim_end(), payload.len())
}

fn number_of(message: &str) -> Option<u64> {
    message.split(' ').next()?.parse().ok()
}

/// `ok`, or the error in a JetStream response.
pub fn outcome(response: &Value) -> String {
    match response.get("error") {
        Some(error) => format!("error {}: {}", error["err_code"], error["description"]),
        None if response["duplicate"] == true => "duplicate".into(),
        None => "ok".into(),
    }
}

/// The result of a client library's call, which must end in time.
async fn attempt(call: impl Future<Output = anyhow::Result<String>>) -> String {
    match tokio::time::timeout(SOON, call).await {
        Ok(result) => result.unwrap_or_else(|error| format!("error: {error}")),
        Err(_) => "timeout".into(),
    }
}

#[derive(Clone, Copy)]
pub struct Write<'a> {
    pub key: &'a str,
    pub number: u64,
    pub headers: &'a [(&'a str, &'a str)],
    /// The payload is padded to this many bytes.
    pub size: usize,
}

impl<'a> Write<'a> {
    pub fn plain(key: &'a str, number: u64) -> Self {
        Self { key, number, headers: &[], size: 0 }
    }

    fn payload(self) -> Bytes {
        format!("{:size$}", format!("v{}", self.number), size = self.size).into()
    }
}

pub struct Client {
    pub nats: async_nats::Client,
    context: jetstream::Context,
}

impl Client {
    pub async fn connect(server: &NatsServer) -> Self {
        let nats = server.client().await;
        let mut context = jetstream::new(nats.clone());
        context.set_timeout(SOON);
        Self { nats, context }
    }

    pub async fn request(&self, subject: String, request: Request) -> Value {
        match self.nats.send_request(subject, request.timeout(Some(SOON))).await {
            Ok(response) => serde_json::from_slice(&response.payload).unwrap_or_default(),
            Err(error) => json!({ "error": { "description": error.kind().to_string() } }),
        }
    }

    pub async fn api(&self, operation: &str, body: &Value) -> Value {
        let payload = if body.is_null() { String::new() } else { body.to_string() };
        self.request(format!("$JS.API.{operation}"), Request::new().payload(payload.into())).await
    }

    /// `action` is `create` for a strict create, and empty for create-or-update.
    pub async fn declare_consumer(&self, stream: &str, config: &Value, action: &str) -> Value {
        let name = config["durable_name"].as_str().or(config["name"].as_str());
        let suffix = name.map(|name| format!(".{name}")).unwrap_or_default();
        let body = json!({ "stream_name": stream, "config": config, "action": action });
        self.api(&format!("CONSUMER.CREATE.{stream}{suffix}"), &body).await
    }

    pub async fn consumer_info(&self, stream: &str, consumer: &str) -> Option<Value> {
        let info = self.api(&format!("CONSUMER.INFO.{stream}.{consumer}"), &Value::Null).await;
        info.get("error").is_none().then_some(info)
    }

    /// The first stored message from this sequence on that matches the filter.
    pub async fn next_stored(&self, stream: &str, sequence: u64, filter: &str) -> Option<Value> {
        let request = json!({ "seq": sequence, "next_by_subj": filter });
        self.api(&format!("STREAM.MSG.GET.{stream}"), &request).await.get("message").cloned()
    }

    pub async fn last_message(&self, stream: &str) -> Option<String> {
        let response = self.api(&format!("STREAM.MSG.GET.{stream}"), &json!({ "last_by_subj": ">" })).await;
        response.get("message").map(describe_stored)
    }

    pub async fn messages(&self, stream: &str) -> Vec<String> {
        let mut messages = Vec::new();
        let mut sequence = 1;
        while let Some(message) = self.next_stored(stream, sequence, ">").await {
            sequence = message["seq"].as_u64().unwrap() + 1;
            messages.push(describe_stored(&message));
        }
        messages
    }

    /// Publishes a message, or puts a value or an object. Returns once `fed` has it too.
    pub async fn write(&self, item: &Item, fed: Option<&Item>, write: Write<'_>) -> String {
        let call = async {
            match item.kind {
                Kind::Stream => return Ok(self.publish(item, fed, write).await),
                Kind::KvBucket => {
                    let bucket = self.context.get_key_value(&item.id).await?;
                    match bucket.entry(write.key).await? {
                        Some(entry) => bucket.update(write.key, write.payload(), entry.revision).await?,
                        None => bucket.put(write.key, write.payload()).await?,
                    };
                }
                Kind::ObjectStore => {
                    let store = self.context.get_object_store(&item.id).await?;
                    store.put(write.key, &mut &write.payload()[..]).await?;
                }
            }
            anyhow::Ok("ok".to_owned())
        };
        attempt(call).await
    }

    async fn publish(&self, item: &Item, fed: Option<&Item>, write: Write<'_>) -> String {
        let subject = format!("{}.{}", item.id, write.key);
        let mut payload = write.payload();
        let mut headers = HeaderMap::new();
        headers.insert(NUMBER, write.number.to_string());
        for &(name, value) in write.headers {
            headers.insert(name, value);
        }
        if item.config["allow_msg_counter"] == true {
            headers.insert("Nats-Incr", "+1");
            payload.clear();
        }
        if item.config["no_ack"] == true {
            self.nats.publish_with_headers(subject, headers, payload).await.unwrap();
            return self.arrival(item, write.number).await;
        }
        let result = outcome(&self.request(subject, Request::new().headers(headers).payload(payload)).await);
        match fed {
            Some(fed) if result == "ok" => self.arrival(fed, write.number).await,
            _ => result,
        }
    }

    async fn arrival(&self, item: &Item, number: u64) -> String {
        let mut poll = Poll::new(SOON - Duration::from_secs(10));
        while self.last_message(item.stream()).await.as_deref().and_then(number_of) != Some(number) {
            if poll.is_over() {
                return format!("missing in {}", item.stream());
            }
            poll.pause().await;
        }
        "ok".into()
    }

    /// Gets a value or an object.
    pub async fn get(&self, item: &Item, key: &str) -> String {
        let call = async {
            if item.kind == Kind::KvBucket {
                return Ok(format!("{:?}", self.context.get_key_value(&item.id).await?.get(key).await?));
            }
            let mut content = String::new();
            self.context.get_object_store(&item.id).await?.get(key).await?.read_to_string(&mut content).await?;
            anyhow::Ok(content)
        };
        attempt(call).await
    }

    /// Deletes a value or an object.
    pub async fn delete_key(&self, item: &Item, key: &str) -> String {
        let call = async {
            match item.kind {
                Kind::KvBucket => self.context.get_key_value(&item.id).await?.delete(key).await?,
                _ => self.context.get_object_store(&item.id).await?.delete(key).await?,
            }
            anyhow::Ok("ok".to_owned())
        };
        attempt(call).await
    }

    pub async fn purge_key(&self, item: &Item, key: &str) -> String {
        let call = async {
            self.context.get_key_value(&item.id).await?.purge(key).await?;
            anyhow::Ok("ok".to_owned())
        };
        attempt(call).await
    }
}

fn describe_stored(message: &Value) -> String {
    let decode = |field: &str| BASE64.decode(message[field].as_str().unwrap_or_default().as_bytes()).unwrap();
    let block = String::from_utf8(decode("hdrs")).unwrap();
    let headers = block.lines().skip(1).filter(|line| !line.is_empty()).map(str::to_owned);
    describe(message["subject"].as_str().unwrap(), headers, &decode("data"))
}
