//! Frees a stream's name for a new mirror. Its messages are first copied to another stream at this site.
//!
//! Each step can be repeated after a crash, and the original is deleted only once the copy is whole.

use rhio_core::log::record::RecordParts;
use rhio_core::mirrors::names;
use rhio_core::mirrors::span::Message;
use rhio_nats::mirror::reader::Reader;
use rhio_nats::mirror::stream::{self, Description};
use rhio_replication::status::ErrorCode;
use serde_json::json;
use tokio::time::timeout;

use super::feeder::{self, Feeder};
use super::local;
use crate::context::Context;
use crate::error::Error;
use crate::settings;

/// Returns the name of the stream that keeps the messages, if there were any.
pub async fn run(cx: &Context, name: &str) -> Result<Option<String>, Error> {
    let Some(mut original) = local::find(cx, name).await? else { return Ok(None) };
    if local::author(&original).is_none() {
        // No producer may add a message that the copy would miss.
        original.config.insert("subjects".to_owned(), json!([names::kept(name, 0, 0)]));
        local::require_lease(cx)?;
        stream::update(&cx.client, name, &original.config).await?;
    }
    let original = stream::describe_confirmed(&cx.client, name).await?;
    let kept = (original.state.messages > 0).then(|| names::kept(name, original.state.created, original.state.last));
    if let Some(kept) = &kept {
        let what = format!("failed to keep the messages of stream '{name}' in '{kept}'");
        Box::pin(keep(cx, name, &original, kept)).await.map_err(|error| error.context(&what))?;
    }
    failpoint::hit("mirror-kept");
    if stream::describe(&cx.client, name).await?.state.last != original.state.last {
        return Err(Error::Restart("the stream has grown while it was copied"));
    }
    local::require_lease(cx)?;
    stream::delete(&cx.client, name).await?;
    failpoint::hit("mirror-deleted");
    Ok(kept)
}

async fn keep(cx: &Context, name: &str, original: &Description, kept: &str) -> Result<(), Error> {
    let me = cx.replication.me;
    let existing = local::find(cx, kept).await?;
    if existing.as_ref().is_none_or(|copy| local::author(copy).is_some()) {
        let attachment = cx.origin.attach(existing.as_ref().and_then(local::author).unwrap_or(me), kept);
        feeder::connected(&attachment).await?;
        if existing.is_none() {
            stream::create(&cx.client, kept, &settings::kept(kept, &me, original)).await?;
        }
        let mut feeder = Feeder::open(cx, &attachment).await?;
        copy(cx, name, original, &mut feeder).await?;
        // It then is an ordinary stream, whose server stops asking for messages.
        let mut config = feeder.local.config;
        config.remove("mirror");
        stream::update(&cx.client, kept, &config).await?;
    }
    let copied = stream::describe_confirmed(&cx.client, kept).await?.state.messages;
    let expected = stream::describe(&cx.client, name).await?.state.messages;
    if copied < expected {
        let message = format!("it has only {copied} of {expected} messages; delete it, and they are copied again");
        return Err(Error::failed(ErrorCode::StreamFailed, message));
    }
    Ok(())
}

async fn copy(cx: &Context, name: &str, original: &Description, feeder: &mut Feeder<'_>) -> Result<(), Error> {
    let mut reader = Reader::open(&cx.client, name, original, feeder.sent()).await?;
    let mut through = feeder.sent();
    while through < original.state.last {
        let mut run = match timeout(cx.check_interval(), reader.ready()).await {
            Ok(ready) => ready.map(|()| reader.read())?.await?,
            Err(_) => None,
        };
        if run.is_none() {
            run = reader.read_gap(&original.state).await?;
        }
        let Some(run) = run else { continue };
        through = run.through;
        for message in run.messages {
            let position = message.position();
            let parts = RecordParts { subject: message.subject, headers: message.headers, payload: message.payload };
            feeder.push(&Message { position, parts }).await?;
        }
    }
    feeder.drain().await
}
