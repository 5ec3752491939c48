//! Carries out the recorded intent of one stream's promotion. Each step can be repeated.

use rhio_nats::consumers::{self, Change, Mode};
use rhio_nats::mirror::fence;
use rhio_nats::mirror::stream::{self, Config, Description};
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::ErrorCode;
use tracing::info;

use crate::context::Context;
use crate::error::Error;
use crate::roles::{ConsumerIntent, Intent, Phase, Record};
use crate::subscriber::local;

/// The settings that depend on the site's cluster. NATS changes only one of them at a time.
const PLACEMENT: [&str; 2] = ["num_replicas", "placement"];

#[derive(Clone, Copy)]
pub struct Activation<'a> {
    pub cx: &'a Context,
    pub record: &'a Record,
    pub intent: &'a Intent,
}

impl Activation<'_> {
    /// Re-creates the copies that lack a setting which NATS cannot update. They stay paused.
    pub async fn prepare_consumers(&self) -> Result<(), Error> {
        if self.intent.consumers.iter().all(|consumer| consumer.config.is_none()) {
            return Ok(());
        }
        let listing = consumers::listing(&self.cx.client, &self.record.stream).await?;
        for ConsumerIntent { name, config, position, .. } in &self.intent.consumers {
            let Some(config) = config else { continue };
            let existing = listing.durable.iter().find(|consumer| consumer.name == *name);
            if existing.is_some_and(|it| !it.is_standby || it.can_update(config, Mode::Demoted)) {
                continue;
            }
            if existing.is_some() {
                self.apply(name, Change::Delete).await?;
                failpoint::hit("move-consumer-deleted");
            }
            self.apply(name, Change::Create(config, Mode::Demoted)).await?;
            self.place(name, *position).await?;
        }
        Ok(())
    }

    /// Lets the stream accept producers. Returns a note on each setting that this site's cluster cannot give it.
    pub async fn open(&self) -> Result<Vec<String>, Error> {
        let Some(wanted) = &self.intent.config else { return Ok(Vec::new()) };
        let name = &self.record.stream;
        let before = stream::describe_confirmed(&self.cx.client, name).await?;
        if before.state.created != self.record.created || before.state.last < self.intent.last {
            let message = "the stream has lost messages since the promotion began; run `rhio demote` here";
            return Err(Error::failed(ErrorCode::StreamChanged, message));
        }
        let mut config = wanted.clone();
        for key in PLACEMENT.into_iter().filter(|_| before.is_clustered) {
            copy_setting(key, &before.config, &mut config);
        }
        if is_closed(&before) {
            self.update(&config).await.map_err(|error| error.context("NATS refuses the source's settings"))?;
            failpoint::hit("move-stream-opened");
        }
        let mut notes = Vec::new();
        for key in
            PLACEMENT.into_iter().filter(|key| wanted.get(*key) != before.config.get(*key) && before.is_clustered)
        {
            let mut next = config.clone();
            copy_setting(key, wanted, &mut next);
            match self.update(&next).await {
                Ok(()) => config = next,
                Err(error) => notes.push(format!("it keeps the mirror's '{key}': {error}")),
            }
        }
        if is_closed(&stream::describe_confirmed(&self.cx.client, name).await?) {
            return Err(Error::failed(ErrorCode::StreamFailed, "NATS has not applied the source's settings"));
        }
        Ok(notes)
    }

    pub async fn resume_consumers(&self) -> Result<(), Error> {
        for ConsumerIntent { name, position, paused_until, .. } in &self.intent.consumers {
            let consumer = consumers::info(&self.cx.client, &self.record.stream, name).await?;
            if consumer.is_standby && position.is_some_and(|position| position != consumer.position()) {
                self.place(name, *position).await?;
            }
            if !consumer.is_in(Mode::Live) {
                self.apply(name, Change::Update(&consumer.config, Mode::Live)).await?;
            }
            if consumer.is_standby {
                self.apply(name, paused_until.as_deref().map_or(Change::Resume, Change::PauseUntil)).await?;
                failpoint::hit("move-consumer-resumed");
            }
        }
        // A cluster responds before it has applied a change.
        for ConsumerIntent { name, .. } in &self.intent.consumers {
            let consumer = consumers::info(&self.cx.client, &self.record.stream, name).await?;
            if consumer.is_standby || !consumer.is_in(Mode::Live) {
                return Err(Error::failed(ErrorCode::StreamFailed, format!("NATS has not resumed consumer '{name}'")));
            }
        }
        Ok(())
    }

    /// From here on, the other site can follow this stream.
    pub async fn finish(&self) -> Result<(), Error> {
        let Self { cx, record, intent } = *self;
        let phase =
            if intent.is_drill { Phase::Drill { since: now_nanos(), last: intent.last } } else { Phase::Promoted };
        match record.peer {
            Some(_) => cx.roles.set(Record { phase, ..record.clone() }).await?,
            None => cx.roles.remove(&record.stream).await?,
        }
        info!(
            code = "stream_promoted",
            stream = record.stream,
            drill = intent.is_drill,
            "the stream accepts producers"
        );
        failpoint::hit("move-finished");
        Ok(())
    }

    async fn place(&self, consumer: &str, position: Option<u64>) -> Result<(), Error> {
        let Some(position) = position else { return Ok(()) };
        if consumers::info(&self.cx.client, &self.record.stream, consumer).await?.position() == position {
            return Ok(());
        }
        self.apply(consumer, Change::Reset(position)).await
    }

    async fn apply(&self, consumer: &str, change: Change<'_>) -> Result<(), Error> {
        self.cx.require_lease()?;
        Ok(consumers::apply(&self.cx.client, &self.record.stream, consumer, change, None).await?)
    }

    async fn update(&self, config: &Config) -> Result<(), Error> {
        self.cx.require_lease()?;
        Ok(stream::update(&self.cx.client, &self.record.stream, config).await?)
    }
}

/// Whether it refuses producers.
fn is_closed(stream: &Description) -> bool {
    local::author(stream).is_some() || fence::of(&stream.config).is_some()
}

fn copy_setting(key: &str, from: &Config, to: &mut Config) {
    match from.get(key) {
        Some(value) => to.insert(key.to_owned(), value.clone()),
        None => to.remove(key),
    };
}
