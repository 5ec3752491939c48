//! Keeps the source's whole configuration in the state stream. A takeover needs it when the author is lost.

use rhio_core::id::PublicKey;
use rhio_nats::mirror::stream::Config;
use rhio_nats::state::subject::StateSubject;
use rhio_replication::status::EntryStatus;

use crate::context::Context;
use crate::error::Error;
use crate::mirror::{Mirror, subscription_id};

pub async fn read(cx: &Context, stream: &str, author: &PublicKey) -> Result<Option<Config>, Error> {
    Ok(cx.replication.state.record(&subject(stream, author)).await?.1)
}

pub async fn load(cx: &Context, mirror: &Mirror) -> Result<(), Error> {
    mirror.set_source_config(read(cx, &mirror.stream, &mirror.author).await?);
    Ok(())
}

pub async fn store(cx: &Context, mirror: &Mirror, config: &Config) -> Result<(), Error> {
    if mirror.source_config().as_ref() != Some(config) {
        cx.replication.state.put_record(&subject(&mirror.stream, &mirror.author), config).await?;
        mirror.set_source_config(Some(config.clone()));
    }
    Ok(())
}

fn subject(stream: &str, author: &PublicKey) -> StateSubject {
    StateSubject::Control(EntryStatus::state_key_of(&format!("source:{}", subscription_id(stream, author))))
}
