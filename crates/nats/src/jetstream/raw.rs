//! JetStream API requests over a raw connection. Unlike the reconnecting one, it reports a missing permission at once.

use std::time::Duration;

use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::Error;
use super::consumer::ConsumerPage;
use super::stream_info::StreamSummary;
use super::types::{Account, ConsumerConfig, ConsumerInfo};
use super::wire::{self, Api, GetRequest, PurgeRequest, StoredMessage, StreamNames};
use crate::connection::{AskError, Exchange, Message, Publish};

/// Sends requests on one connection. The timeout applies to each call; pipelined requests share it.
pub(crate) struct RawRequests<'a> {
    api: &'a Api,
    exchange: &'a mut Exchange,
    timeout: Duration,
}

#[derive(Deserialize)]
struct Outcome {
    #[serde(default)]
    success: bool,
}

#[derive(Deserialize)]
struct Configured {
    config: Map<String, Value>,
}

impl<'a> RawRequests<'a> {
    pub fn new(api: &'a Api, exchange: &'a mut Exchange, timeout: Duration) -> Self {
        Self { api, exchange, timeout }
    }

    pub async fn account(&mut self) -> Result<Account, Error> {
        self.request("INFO", Bytes::new()).await
    }

    /// The name of a stream that captures a subject.
    pub async fn stream_by_subject(&mut self, subject: &str) -> Result<Option<String>, Error> {
        self.request("STREAM.NAMES", encode(&json!({ "subject": subject }))).await.map(StreamNames::last)
    }

    /// A page of `STREAM.NAMES` or `STREAM.LIST`.
    pub async fn page<T: DeserializeOwned>(&mut self, request: &str, offset: usize) -> Result<T, Error> {
        self.request(request, encode(&json!({ "offset": offset }))).await
    }

    /// A stream's configuration with the settings that rhio does not know, which an update must not drop.
    pub async fn stream_config(&mut self, stream: &str) -> Result<Map<String, Value>, Error> {
        self.request(&format!("STREAM.INFO.{stream}"), Bytes::new()).await.map(|info: Configured| info.config)
    }

    pub async fn update_stream(&mut self, stream: &str, config: &Map<String, Value>) -> Result<(), Error> {
        self.request::<IgnoredAny>(&format!("STREAM.UPDATE.{stream}"), encode(config)).await.map(drop)
    }

    pub async fn stream_info(&mut self, stream: &str) -> Result<StreamSummary, Error> {
        self.request(&format!("STREAM.INFO.{stream}"), Bytes::new()).await
    }

    /// A stream's info, with the page of the subjects under `filter` that starts at `offset`.
    pub async fn stream_subjects(&mut self, stream: &str, filter: &str, offset: usize) -> Result<StreamSummary, Error> {
        let body = json!({ "subjects_filter": filter, "offset": offset });
        self.request(&format!("STREAM.INFO.{stream}"), encode(&body)).await
    }

    /// Removes the messages under `filter` that precede sequence `keep_from`. `None` lifts either condition. Returns
    /// the response's `success`.
    pub async fn purge(&mut self, stream: &str, filter: Option<&str>, keep_from: Option<u64>) -> Result<bool, Error> {
        let is_total = filter.is_none() && keep_from.is_none();
        let body = if is_total { Bytes::new() } else { encode(&PurgeRequest { seq: keep_from, filter }) };
        self.request(&format!("STREAM.PURGE.{stream}"), body).await.map(|outcome: Outcome| outcome.success)
    }

    /// Deletes a message, and returns the response's `success`.
    pub async fn delete_message(&mut self, stream: &str, seq: u64, mode: DeleteMode) -> Result<bool, Error> {
        let request = format!("STREAM.MSG.DELETE.{stream}");
        self.request(&request, deletion(seq, mode)).await.map(|outcome: Outcome| outcome.success)
    }

    /// Deletes messages without erasing them, pipelined. After an error, any of them may be deleted.
    pub async fn delete_messages(&mut self, stream: &str, seqs: &[u64]) -> Result<(), Error> {
        let subject = self.api.subject(&format!("STREAM.MSG.DELETE.{stream}"));
        let bodies = seqs.iter().map(|seq| deletion(*seq, DeleteMode::NoErase)).collect();
        for response in self.pipeline(&subject, bodies).await? {
            wire::read::<IgnoredAny>(&response)?;
        }
        Ok(())
    }

    /// Reads one message by a [`GetRequest`] or a [`LastRequest`](wire::LastRequest).
    pub async fn get_message(
        &mut self,
        stream: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<Option<StoredMessage>, Error> {
        let response = self.exchange.request(&self.api.get(stream), encode(request), self.timeout).await?;
        Ok(StoredMessage::read(&response)?)
    }

    /// Reads messages, pipelined. The results are in the order of the requests.
    pub async fn get_messages(
        &mut self,
        stream: &str,
        requests: &[impl Serialize + Sync],
    ) -> Result<Vec<Option<StoredMessage>>, Error> {
        let bodies = requests.iter().map(encode).collect();
        let responses = self.pipeline(&self.api.get(stream), bodies).await?;
        Ok(responses.iter().map(StoredMessage::read).collect::<Result<_, _>>()?)
    }

    /// Like [`Self::get_messages`] by direct get, which needs `allow_direct`, and which any replica may serve.
    pub async fn direct_get_messages(
        &mut self,
        stream: &str,
        requests: &[impl Serialize + Sync],
    ) -> Result<Vec<Option<StoredMessage>>, Error> {
        let bodies = requests.iter().map(encode).collect();
        let responses = self.pipeline(&self.api.direct_get(stream), bodies).await?;
        Ok(responses.iter().map(StoredMessage::read_direct).collect::<Result<_, _>>()?)
    }

    /// The same, with `None` where a mirror has responded in the stream's place.
    pub async fn direct_get_originals(
        &mut self,
        stream: &str,
        requests: &[impl Serialize + Sync],
    ) -> Result<Vec<Option<StoredMessage>>, Error> {
        let bodies = requests.iter().map(encode).collect();
        let mut messages = Vec::new();
        for response in self.pipeline(&self.api.direct_get(stream), bodies).await? {
            messages.push(StoredMessage::read_direct(&response)?.filter(|_| wire::is_direct_from(&response, stream)));
        }
        Ok(messages)
    }

    /// A message's exact subject, by direct get. `None` if the stream or the user's permissions do not allow that.
    pub async fn exact_subject(&mut self, stream: &str, seq: u64) -> Result<Option<Vec<u8>>, Error> {
        let body = encode(&GetRequest { seq, filter: None });
        match self.exchange.request(&self.api.direct_get(stream), body, self.timeout).await {
            Ok(response) => Ok(wire::subject_of_direct(&response, seq)),
            Err(AskError::Denied(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates a pull consumer, or updates the one with this name.
    pub async fn create_consumer(
        &mut self,
        stream: &str,
        name: &str,
        config: ConsumerConfig,
    ) -> Result<ConsumerInfo, Error> {
        let body = encode(&json!({ "stream_name": stream, "config": config }));
        self.request(&format!("CONSUMER.CREATE.{stream}.{name}"), body).await
    }

    /// The first page of a stream's consumers.
    pub async fn list_consumers(&mut self, stream: &str) -> Result<ConsumerPage, Error> {
        self.request(&format!("CONSUMER.LIST.{stream}"), Bytes::new()).await
    }

    /// Makes a round trip to a pull consumer with a malformed pull request. Returns whether the consumer itself rejected it.
    pub async fn ping_consumer(&mut self, stream: &str, consumer: &str) -> Result<bool, Error> {
        let response =
            self.exchange.request(&self.api.next(stream, consumer), Bytes::from_static(b"{"), self.timeout).await?;
        Ok(response.headers().starts_with(b"NATS/1.0 400"))
    }

    async fn request<T: DeserializeOwned>(&mut self, request: &str, body: Bytes) -> Result<T, Error> {
        Ok(wire::read(&self.exchange.request(&self.api.subject(request), body, self.timeout).await?)?)
    }

    async fn pipeline(&mut self, subject: &str, bodies: Vec<Bytes>) -> Result<Vec<Message>, AskError> {
        self.exchange.request_each(bodies.iter().map(|body| Publish::new(subject, body)), self.timeout).await
    }
}

/// What becomes of a deleted message's data.
#[derive(Clone, Copy)]
pub(crate) enum DeleteMode {
    /// The server overwrites it, for which it rewrites a whole block of the stream.
    Erase,
    NoErase,
}

fn deletion(seq: u64, mode: DeleteMode) -> Bytes {
    encode(&match mode {
        DeleteMode::Erase => json!({ "seq": seq }),
        DeleteMode::NoErase => json!({ "seq": seq, "no_erase": true }),
    })
}

fn encode(request: &impl Serialize) -> Bytes {
    // Requests consist of numbers and strings, which always serialize.
    serde_json::to_vec(request).unwrap_or_default().into()
}
