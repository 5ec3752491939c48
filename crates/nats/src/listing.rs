//! Lists the account's streams, for the entries that select them by pattern.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::mirrors::names::Subjects;
use rhio_core::patterns::{LocalStream, StreamKind};
use rhio_core::readiness::settings::StreamSettings;
use rhio_core::subject::Filter;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::client::Client;
use crate::jetstream::{Error, settings};
use crate::mirror::fence;

/// A cluster waits 4 s for the streams that are offline before it responds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_STREAMS: usize = 65_536;

#[derive(Deserialize)]
struct Page<T> {
    total: usize,
    limit: usize,
    streams: Option<Vec<T>>,
}

#[derive(Deserialize)]
struct Info {
    config: Map<String, Value>,
    created: String,
    state: State,
}

#[derive(Deserialize)]
struct State {
    messages: u64,
    last_seq: u64,
    consumer_count: u64,
}

impl Info {
    fn text(&self, setting: &str) -> &str {
        self.config.get(setting).and_then(Value::as_str).unwrap_or_default()
    }

    fn list(&self, setting: &str) -> &[Value] {
        self.config.get(setting).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    fn local_stream(&self) -> LocalStream {
        let settings = settings::settings(&self.config);
        let kind = if settings.has("mirror") {
            StreamKind::Mirror
        } else if settings.has("subject_transform") || settings.has("sources") {
            StreamKind::Derived
        } else if settings.has("retention") {
            StreamKind::Queue
        } else {
            StreamKind::Plain
        };
        let local_name = |upstream: &Value| {
            let is_local = upstream.get("external").is_none_or(Value::is_null);
            upstream.get("name").and_then(Value::as_str).filter(|_| is_local).map(str::to_owned)
        };
        let mirror = self.config.get("mirror").filter(|mirror| !mirror.is_null());
        LocalStream {
            kind,
            subjects: self
                .list("subjects")
                .iter()
                .filter_map(|subject| Filter::parse(subject.as_str()?).ok())
                .collect(),
            created_at: Some(self.created.clone()),
            settings,
            republished: settings::republished(&self.config),
            upstreams: mirror.into_iter().chain(self.list("sources")).map(local_name).collect(),
            has_no_consumers: false,
            has_whole_history: self.state.messages == self.state.last_seq,
            mirror_of: mirror_author(&self.config),
            is_demoted: false,
        }
    }
}

/// The author of a stream with this configuration, if it is a mirror that rhio feeds.
pub fn mirror_author(config: &Map<String, Value>) -> Option<PublicKey> {
    mirror_subjects(config).map(|subjects| subjects.author)
}

/// The subjects over which such a mirror is fed.
pub fn mirror_subjects(config: &Map<String, Value>) -> Option<Subjects> {
    Subjects::parse(config.get("mirror")?.get("external")?.get("api")?.as_str()?)
}

/// Much cheaper than [`streams`], for which a cluster queries the leader of every stream.
pub async fn names(client: &Client) -> Result<BTreeSet<String>, Error> {
    Ok(all_pages(client, "STREAM.NAMES").await?.into_iter().collect())
}

/// Every stream. One that NATS names before and after the listing, but does not describe, is [`StreamKind::Offline`].
pub async fn streams(client: &Client) -> Result<BTreeMap<String, LocalStream>, Error> {
    let before = names(client).await?;
    let mut streams = BTreeMap::new();
    for listed in all_pages::<Info>(client, "STREAM.LIST").await? {
        let is_demoted = fence::of(&listed.config).is_some();
        let info = Info { config: fence::lifted(&listed.config), ..listed };
        let mut stream = LocalStream { is_demoted, ..info.local_stream() };
        stream.has_no_consumers = !stream.upstreams.is_empty() && has_no_durable_consumer(client, &info).await;
        streams.insert(info.text("name").to_owned(), stream);
    }
    if before.iter().any(|name| !streams.contains_key(name)) {
        for name in before.intersection(&names(client).await?) {
            streams.entry(name.clone()).or_insert(LocalStream { kind: StreamKind::Offline, ..LocalStream::default() });
        }
    }
    Ok(streams)
}

/// One stream's settings.
pub async fn settings(client: &Client, stream: &str) -> Result<StreamSettings, Error> {
    let mut pooled = client.pool.checkout().await?;
    let config = client.jetstream.over(&mut pooled, REQUEST_TIMEOUT).stream_config(stream).await?;
    Ok(settings::settings(&config))
}

/// `false` if that cannot be shown, as without the permission to list consumers.
async fn has_no_durable_consumer(client: &Client, info: &Info) -> bool {
    if info.state.consumer_count == 0 {
        return true;
    }
    let Ok(mut pooled) = client.pool.checkout().await else { return false };
    let page = client.jetstream.over(&mut pooled, REQUEST_TIMEOUT).list_consumers(info.text("name")).await;
    page.is_ok_and(|page| {
        let consumers = page.consumers.unwrap_or_default();
        consumers.len() >= page.total && !consumers.iter().any(|consumer| consumer.config.contains_key("durable_name"))
    })
}

async fn all_pages<T: DeserializeOwned>(client: &Client, request: &str) -> Result<Vec<T>, Error> {
    let mut pooled = client.pool.checkout().await?;
    let mut jetstream = client.jetstream.over(&mut pooled, REQUEST_TIMEOUT);
    let mut all = Vec::new();
    let mut offset = 0;
    loop {
        let page: Page<T> = jetstream.page(request, offset).await?;
        if page.total > MAX_STREAMS {
            return Err(Error::other(format!("the account has over {MAX_STREAMS} streams")));
        }
        all.extend(page.streams.into_iter().flatten());
        // A page leaves out its offline streams, so its length says nothing about the next offset.
        if page.limit == 0 || offset + page.limit >= page.total {
            return Ok(all);
        }
        // Pages overlap, because each stream that is deleted meanwhile shifts the later ones.
        offset += page.limit - page.limit / 8;
    }
}
