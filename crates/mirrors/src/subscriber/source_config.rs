//! Keeps the source's whole configuration in the state stream. A takeover needs it when the author is lost.

use rhio_nats::mirror::stream::Config;
use rhio_nats::state::subject::StateSubject;
use rhio_replication::status::EntryStatus;

use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;

pub async fn load(cx: &Context, mirror: &Mirror) -> Result<(), Error> {
    let (_, stored) = cx.replication.state.record(&subject(mirror)).await?;
    mirror.set_source_config(stored);
    Ok(())
}

pub async fn store(cx: &Context, mirror: &Mirror, config: &Config) -> Result<(), Error> {
    if mirror.source_config().as_ref() != Some(config) {
        cx.replication.state.put_record(&subject(mirror), config).await?;
        mirror.set_source_config(Some(config.clone()));
    }
    Ok(())
}

fn subject(mirror: &Mirror) -> StateSubject {
    StateSubject::Control(EntryStatus::state_key_of(&format!("source:{}", mirror.status.id())))
}
