//! Reads, creates and updates the local stream of a mirror.

use rhio_core::id::PublicKey;
use rhio_core::mirrors::names::Subjects;
use rhio_nats::listing::{mirror_author, mirror_subjects};
use rhio_nats::mirror::stream::{self, Description};
use rhio_replication::status::ErrorCode;
use tracing::info;

use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::settings::{self, Stage};

/// `None` if the stream does not exist.
pub async fn find(cx: &Context, name: &str) -> Result<Option<Description>, Error> {
    match stream::describe(&cx.client, name).await {
        Ok(described) => Ok(Some(described)),
        Err(error) if error.is_missing() => Ok(None),
        Err(error) => Err(Error::from(error).context(&format!("failed to read stream '{name}'"))),
    }
}

/// Describes a mirror that is being fed. If it has been deleted or promoted, the next session decides what to do.
pub async fn describe(cx: &Context, name: &str) -> Result<Description, Error> {
    let found = find(cx, name).await?.filter(|described| author(described).is_some());
    found.ok_or(Error::Restart("the mirror was deleted or promoted"))
}

/// The author in the stream's configuration; `None` unless it is a mirror that rhio feeds.
pub fn author(stream: &Description) -> Option<PublicKey> {
    mirror_author(&stream.config)
}

/// The subjects in the stream's configuration, or else those of a new mirror of this author.
pub fn subjects(cx: &Context, stream: Option<&Description>, author: PublicKey) -> Subjects {
    let stored = stream.and_then(|stream| mirror_subjects(&stream.config));
    stored.unwrap_or_else(|| Subjects::new(author, cx.replication.me))
}

/// Creates the mirror, by default with the replicas of the state stream.
pub async fn create(cx: &Context, mirror: &Mirror, source: &Description) -> Result<(), Error> {
    let name = &mirror.stream;
    let replicas = stream::describe(&cx.client, cx.replication.state.name()).await?.replicas();
    let config = settings::initial(name, &subjects(cx, None, mirror.author), source, replicas, &mirror.overrides);
    cx.require_lease()?;
    if let Err(error) = stream::create(&cx.client, name, &config).await {
        return Err(Error::failed(
            ErrorCode::StreamNotCreated,
            format!("failed to create the mirror '{name}': {error}"),
        ));
    }
    failpoint::hit("mirror-created");
    cx.streams_changed.notify_one();
    info!(parent: mirror.status.span(), code = "mirror_created", "created the mirror");
    Ok(())
}

/// Gives the mirror its source's settings.
pub async fn follow_settings(cx: &Context, mirror: &Mirror, source: &Description, stage: Stage) -> Result<(), Error> {
    let local = describe(cx, &mirror.stream).await?;
    let wanted = settings::updated(&local, source, &mirror.overrides, stage);
    let Some(setting) = settings::difference(&local.config, &wanted) else { return Ok(()) };
    cx.require_lease()?;
    let updating = stream::update(&cx.client, &mirror.stream, &wanted).await;
    updating.map_err(|error| Error::from(error).context(&format!("failed to update '{setting}' of the mirror")))?;
    if let Some(setting) = settings::difference(&describe(cx, &mirror.stream).await?.config, &wanted) {
        return Err(Error::failed(ErrorCode::StreamFailed, format!("NATS has not applied '{setting}' to the mirror")));
    }
    info!(parent: mirror.status.span(), code = "mirror_updated", setting, "applied the source's settings to the mirror");
    Ok(())
}
