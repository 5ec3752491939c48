//! Brings one object here, or removes one.

use rhio_core::catalog::Put;
use rhio_core::catalog::landing::{Before, Outcome, Task};
use rhio_core::catalog::whose::{Occupant, Ruling, judge};
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;

use crate::bucket::client::{self, Failed};
use crate::bucket::{Condition, Object, Version};
use crate::config::Broken;
use crate::exec::Cx;
use crate::network::Connection;

/// What the tasks of a session share.
#[derive(Clone)]
pub struct Fetcher {
    pub cx: Cx,
    pub conn: Connection,
    pub author: PublicKey,
    pub broken: Option<Broken>,
}

/// What follows from an object that has the key.
enum There {
    /// Nothing more is to be done.
    Landed(Outcome),
    /// It is to be replaced.
    Older(Condition),
}

/// An object that has the key of one of the author's.
struct AtKey<'a> {
    landing: &'a Fetcher,
    put: &'a Put,
    object: &'a Object,
}

impl Occupant for AtKey<'_> {
    type Error = Failed;

    async fn is_brought(&self) -> Result<bool, Failed> {
        Ok(self.object.origin.is_some() || self.landing.broken == Some(Broken::Overwrite))
    }

    async fn is_alike(&self) -> Result<bool, Failed> {
        Ok(self.object.version.hash() == self.put.hash)
    }

    fn is_published(&self) -> bool {
        let cx = &self.landing.cx;
        let own = cx.with(|w| w.config.catalog_authors().contains(&cx.node));
        own && self.landing.broken != Some(Broken::AdoptOwn)
    }
}

impl Fetcher {
    /// Whether it is not the author that is asked.
    pub fn is_held(&self) -> bool {
        self.cx.with(|w| w.public_key(self.conn.peer)) != self.author
    }

    /// Does a task. `here` is the key of another object of ours that has the same content.
    pub async fn work(&self, task: &Task, here: Option<ObjectKey>) -> Result<Outcome, Failed> {
        match task {
            Task::Land { put, before, .. } => self.land(put, *before, here).await,
            Task::Remove { key, .. } => {
                if let Some(object) = client::head(&self.cx, key).await?
                    && object.origin.is_some_and(|(_, author)| author == self.author)
                {
                    client::delete(&self.cx, key, object.etag).await?;
                }
                Ok(Outcome::Done)
            }
        }
    }

    async fn land(&self, put: &Put, before: Before, here: Option<ObjectKey>) -> Result<Outcome, Failed> {
        // A write that takes place only where nothing is needs no look before.
        let blind = before == Before::Nothing;
        let mut there = if blind { None } else { client::head(&self.cx, &put.key).await? };
        let tries = if blind { 2 } else { 1 };
        for _ in 0..tries {
            let condition = match &there {
                None => Condition::Absent,
                Some(object) => match self.compare(put, object).await? {
                    There::Landed(outcome) => return Ok(outcome),
                    There::Older(condition) => condition,
                },
            };
            match self.write(put, here.clone(), condition).await {
                // Somebody put an object there meanwhile, or it was there. Whose it is shows now.
                Err(Failed::Conflict) => there = client::head(&self.cx, &put.key).await?,
                written => return written,
            }
        }
        match &there {
            Some(object) => match self.compare(put, object).await? {
                There::Landed(outcome) => Ok(outcome),
                There::Older(_) => Err(Failed::Conflict),
            },
            None => Err(Failed::Conflict),
        }
    }

    /// Compares what is there with what should be.
    async fn compare(&self, put: &Put, object: &Object) -> Result<There, Failed> {
        if self.is_same(object, put) {
            return Ok(There::Landed(Outcome::Done));
        }
        Ok(match judge(&AtKey { landing: self, put, object }).await? {
            Ruling::Replaced => There::Older(Condition::Is(object.etag)),
            Ruling::Spared => There::Landed(Outcome::Kept),
            Ruling::Own => There::Landed(Outcome::Done),
            Ruling::Adopted => {
                let Some(version) = Version::of(put) else { return Err(Failed::Unverified) };
                let origin = (put.hash, self.author);
                client::put(&self.cx, &put.key, version, origin, Condition::Is(object.etag)).await?;
                There::Landed(Outcome::Done)
            }
        })
    }

    async fn write(&self, put: &Put, here: Option<ObjectKey>, condition: Condition) -> Result<Outcome, Failed> {
        let content = match self.content(put, here).await {
            // What a holder lacks is not gone.
            Err(Failed::Unavailable) if self.broken == Some(Broken::TrustHolder) && self.is_held() => {
                return Ok(Outcome::Done);
            }
            content => content?,
        };
        let Some(version) = Version::of(put) else { return Err(Failed::Unverified) };
        let version = Version { content, ..version };
        let condition = if self.broken == Some(Broken::Unconditional) { Condition::None } else { condition };
        match client::put(&self.cx, &put.key, version, (put.hash, self.author), condition).await {
            // Nobody has said that the bucket has it.
            Err(Failed::Lost) if self.broken == Some(Broken::TrustWrite) => Ok(Outcome::Done),
            written => written.map(|_| Outcome::Done),
        }
    }

    async fn content(&self, put: &Put, here: Option<ObjectKey>) -> Result<u64, Failed> {
        if let Some(here) = here.filter(|here| *here != put.key)
            && let Some(object) = client::head(&self.cx, &here).await?
            && object.origin.is_some_and(|(hash, _)| hash == put.hash)
        {
            return Ok(object.version.content);
        }
        let content = client::fetch(&self.cx, &self.conn, put).await?;
        let genuine = Version { content, kind: 0 }.hash() == put.hash;
        if genuine || self.broken == Some(Broken::Unverified) { Ok(content) } else { Err(Failed::Unverified) }
    }

    /// Whether what is there is this very version.
    fn is_same(&self, object: &Object, put: &Put) -> bool {
        object.origin == Some((put.hash, self.author))
            && Version::of(put).is_some_and(|v| v.kind == object.version.kind)
    }
}
