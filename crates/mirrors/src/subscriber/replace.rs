//! Frees a stream's name for a new mirror. Its messages are first copied to another stream at this site.
//!
//! Each step can be repeated after a crash, and the original is deleted only once the copy is whole.

use rhio_core::mirrors::names;
use rhio_nats::consumers::ConsumerSnapshot;
use rhio_nats::mirror::fence;
use rhio_nats::mirror::stream::{self, Description};
use rhio_replication::status::ErrorCode;

use super::feeder::{self, Feeder};
use super::local_reader::LocalReader;
use super::{consumers, local};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::roles::{Phase, Record, Refill};
use crate::settings;

/// Returns the name of the stream that keeps the messages and these consumers, if there were any.
pub async fn run(cx: &Context, mirror: &Mirror, unfollowed: &[ConsumerSnapshot]) -> Result<Option<String>, Error> {
    let _copying = cx.await_copy_slot(&mirror.status).await;
    let name = &mirror.stream;
    let Some(mut original) = local::find(cx, name).await? else { return Ok(None) };
    let fence = fence::of(&original.config).filter(|_| local::author(&original).is_none());
    if local::author(&original).is_none() && fence.is_none() {
        // No producer may add a message that the copy would miss.
        original.config.insert("subjects".to_owned(), fence::unused_subjects(name));
        cx.require_lease()?;
        stream::update(&cx.client, name, &original.config).await?;
    }
    let original = stream::describe_confirmed(&cx.client, name).await?;
    let has_content = original.state.messages > 0 || !unfollowed.is_empty();
    let kept = has_content.then(|| names::kept(name, original.state.created, original.state.last));
    if let Some(kept) = &kept {
        let what = format!("failed to keep the messages of stream '{name}' in '{kept}'");
        Box::pin(keep(cx, mirror, &original, kept)).await.map_err(|error| error.context(&what))?;
        if !unfollowed.is_empty() {
            Box::pin(consumers::keep(cx, kept, unfollowed)).await.map_err(|error| error.context(&what))?;
        }
    }
    failpoint::hit("mirror-kept");
    let latest = stream::describe(&cx.client, name).await?;
    if latest.state.last != original.state.last || fence.is_some() && fence::of(&latest.config).is_none() {
        return Err(Error::Restart("the stream has changed while it was copied"));
    }
    if let Some((kept, fence)) = kept.clone().zip(fence) {
        let phase = Phase::Refilling(Refill { kept, fence });
        let created = original.state.created;
        cx.roles.set(Record { stream: name.clone(), created, peer: Some(mirror.author), phase }).await?;
    }
    cx.require_lease()?;
    stream::delete(&cx.client, name).await?;
    failpoint::hit("mirror-deleted");
    Ok(kept)
}

async fn keep(cx: &Context, mirror: &Mirror, original: &Description, kept: &str) -> Result<(), Error> {
    let existing = local::find(cx, kept).await?;
    if existing.as_ref().is_none_or(|copy| local::author(copy).is_some()) {
        let subjects = local::subjects(cx, existing.as_ref(), cx.replication.me);
        let attachment = cx.origin.attach(subjects, kept, original.domain.clone());
        feeder::connected(&attachment).await?;
        if existing.is_none() {
            stream::create(&cx.client, kept, &settings::kept(kept, &subjects, original)).await?;
        }
        let mut feeder = Feeder::open(cx, &attachment).await?;
        copy(cx, mirror, original, &mut feeder).await?;
        // It then is an ordinary stream, whose server stops asking for messages.
        let mut config = feeder.local.config;
        config.remove("mirror");
        stream::update(&cx.client, kept, &config).await?;
    }
    let copied = stream::describe_confirmed(&cx.client, kept).await?.state.messages;
    let expected = stream::describe(&cx.client, &mirror.stream).await?.state.messages;
    if copied < expected {
        let message = format!("it has only {copied} of {expected} messages; delete it, and they are copied again");
        return Err(Error::failed(ErrorCode::StreamFailed, message));
    }
    Ok(())
}

async fn copy(cx: &Context, mirror: &Mirror, original: &Description, feeder: &mut Feeder<'_>) -> Result<(), Error> {
    let mut reader = LocalReader::open(cx, &mirror.stream, original, feeder.sent()).await?;
    while let Some(message) = reader.next().await? {
        feeder.push(&message).await?;
        mirror.status.record_start_progress();
    }
    feeder.drain().await
}
