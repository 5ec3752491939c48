//! Tells a restored author which of its versions are current here, and which were replaced or deleted. After a restore
//! that resets times, only its content shows that an object has come back.

use std::ops::ControlFlow;

use anyhow::Result;
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::log::catalog::{CatalogEntry, Put};
use tokio::time::Instant;

use super::given_up::is_given_up;
use crate::bucket::origin_hash;
use crate::catalog_reader::{EntryCursor, StoredHistory};
use crate::context::Context;
use crate::integrity::query;
use crate::stamping;
use crate::subscription::BucketSubscription;
use crate::subscription::mirror::{CopiesResponse, MAX_COPIES, StoredCopy, SupersededVersion};
use crate::transfer::error::TransferError;
use crate::writer::{adoption, claims};

const MAX_CONCURRENT: usize = 16;

/// `None` if an application has changed the copy.
pub(super) async fn stored_copy(
    cx: &Context,
    subscription: &BucketSubscription,
    put: Put,
) -> Result<Option<StoredCopy>, TransferError> {
    let Ok(key) = subscription.keys.local(&put.key) else { return Ok(None) };
    let Some(mut object) = subscription.bucket.head(&key).await? else { return Ok(None) };
    adoption::resolve(cx, &*subscription.bucket, &key, &mut object).await?;
    Ok((origin_hash(&object) == Some(put.hash) && object.is_as_written != Some(false)).then(|| put.into()))
}

pub(super) async fn page(cx: &Context, subscription: &BucketSubscription, from: EntryCursor) -> Result<CopiesResponse> {
    let history = StoredHistory {
        state: &cx.state,
        author: subscription.author,
        bucket: &subscription.remote,
        subscription: subscription.id(),
    };
    let mut puts = Vec::new();
    let collect = |entry: &CatalogEntry| {
        match entry {
            CatalogEntry::Put(_) if puts.len() == MAX_COPIES => return ControlFlow::Break(()),
            CatalogEntry::Put(put) => puts.push(put.clone()),
            _ => {}
        }
        ControlFlow::Continue(())
    };
    let cursor = history.read(from, collect).await?;
    puts.retain(|put| subscription.keys.wants(&put.key) && !put.key.as_str().ends_with('/'));
    let checks: Vec<_> = puts.into_iter().map(|put| if_superseded(cx, subscription, put)).collect();
    let checked: Vec<_> = stream::iter(checks).buffered(MAX_CONCURRENT).try_collect().await?;
    Ok(CopiesResponse { superseded: checked.into_iter().flatten().collect(), cursor, ..CopiesResponse::default() })
}

async fn if_superseded(cx: &Context, subscription: &BucketSubscription, put: Put) -> Result<Option<SupersededVersion>> {
    let original = StoredCopy::from(put.clone()).original;
    let mut version = SupersededVersion { original, current: None, is_listed: false };
    let key = put.key.clone();
    let began = Instant::now();
    let (copy, wanted) = query(subscription, move |plan| (plan.settled_copy(&key), plan.wanted(&key))).await?;
    let Some(copy) = copy else {
        let is_pending = wanted.is_some_and(|wanted| wanted.hash == put.hash);
        return Ok((!is_pending && is_given_up(cx, subscription, &put.key).await?).then_some(version));
    };
    let last = copy.version.put(copy.key);
    if last.hash == put.hash {
        version.is_listed = last == put
            && claims::released(cx, subscription, &put.key).await? == Some(put.hash)
            && subscription.bucket.head(&put.key).await?.is_none();
        if !version.is_listed {
            return Ok(None);
        }
    } else {
        version.current = stored_copy(cx, subscription, last).await?;
    }
    // This site may have gone back in time too.
    let is_certain = version.current.is_some()
        || cx.registry.role().sends_successors() && stamping::verify(cx, subscription.bucket.name(), began).await?;
    Ok(is_certain.then_some(version))
}
