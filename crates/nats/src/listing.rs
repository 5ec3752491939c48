//! Lists the account's streams, for the entries that select them by pattern.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rhio_core::patterns::{LocalStream, StreamKind};
use rhio_core::subject::Filter;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::client::Client;
use crate::jetstream::Error;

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
    config: Config,
    created: String,
}

#[derive(Deserialize)]
struct Config {
    name: String,
    retention: String,
    subjects: Option<Vec<String>>,
    mirror: Option<IgnoredAny>,
    sources: Option<Vec<IgnoredAny>>,
    subject_transform: Option<IgnoredAny>,
}

impl Config {
    fn kind(&self) -> StreamKind {
        if self.mirror.is_some() {
            StreamKind::Mirror
        } else if self.subject_transform.is_some() || self.sources.as_ref().is_some_and(|all| !all.is_empty()) {
            StreamKind::Derived
        } else if self.retention == "limits" {
            StreamKind::Plain
        } else {
            StreamKind::Queue
        }
    }
}

/// Much cheaper than [`streams`], for which a cluster queries the leader of every stream.
pub async fn names(client: &Client) -> Result<BTreeSet<String>, Error> {
    Ok(all_pages(client, "STREAM.NAMES").await?.into_iter().collect())
}

/// Every stream. One that NATS names before and after the listing, but does not describe, is [`StreamKind::Offline`].
pub async fn streams(client: &Client) -> Result<BTreeMap<String, LocalStream>, Error> {
    let before = names(client).await?;
    let mut streams = BTreeMap::new();
    for Info { config, created } in all_pages(client, "STREAM.LIST").await? {
        let subjects = config.subjects.iter().flatten().filter_map(|subject| Filter::parse(subject).ok()).collect();
        streams.insert(config.name.clone(), LocalStream { kind: config.kind(), subjects, created_at: Some(created) });
    }
    if before.iter().any(|name| !streams.contains_key(name)) {
        for name in before.intersection(&names(client).await?) {
            streams.entry(name.clone()).or_insert(LocalStream { kind: StreamKind::Offline, ..LocalStream::default() });
        }
    }
    Ok(streams)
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
