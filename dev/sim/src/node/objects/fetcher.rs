//! Replicates or deletes one object.

use std::rc::Rc;

use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::{Outcome, PriorState, Task};
use rhio_objects_proto::writer::bucket::{
    BucketCapabilities, DestinationObject, ObjectCheck, ObjectCheckResults, ObjectOrigin, PutAction, WriteAttempts,
    WriteObservations,
};

use super::journal::Journal;
use crate::base::NodeId;
use crate::broken::Broken;
use crate::bucket::client::{self, Failed};
use crate::exec::Cx;
use crate::model::bucket::{Condition, Object, Version};
use crate::network::Connection;

/// What the tasks of a session share.
#[derive(Clone)]
pub struct Fetcher {
    pub cx: Cx,
    pub conn: Connection,
    pub author: PublicKey,
    pub author_node: NodeId,
    pub broken: Option<Broken>,
    pub journal: Rc<Journal>,
}

/// Runs a decision of [`rhio_objects_proto::writer::bucket`], and answers its checks from the object.
fn decide<T>(
    object: &Object,
    source: Option<BlobHash>,
    decision: impl Fn(&ObjectCheckResults) -> Result<T, ObjectCheck>,
) -> T {
    let mut evidence = ObjectCheckResults::default();
    let hash = object.version.hash();
    loop {
        let check = match decision(&evidence) {
            Ok(decided) => return decided,
            Err(check) => check,
        };
        let result = match check {
            ObjectCheck::IsListed => true,
            ObjectCheck::KeepsStaleMetadata | ObjectCheck::HasUploadCheckpoint | ObjectCheck::MatchesSideFile => false,
            ObjectCheck::MatchesOrigin => object.origin.is_some_and(|(origin, _)| origin == hash),
            ObjectCheck::MatchesSource => source == Some(hash),
        };
        evidence.record(check, result);
    }
}

impl Fetcher {
    /// Whether it is not the author that is asked.
    pub fn is_held(&self) -> bool {
        self.cx.with(|w| w.public_key(self.conn.peer)) != self.author
    }

    /// Has the author confirm a delete that its epoch only implies.
    pub async fn confirm_omitted(&self, key: &ObjectKey) -> Result<(), Failed> {
        if client::exists(&self.cx, &self.conn, self.author_node, key).await? { Err(Failed::Conflict) } else { Ok(()) }
    }

    /// Does a task. `here` is the key of another object of ours that has the same content.
    pub async fn work(&self, task: &Task, here: Option<ObjectKey>) -> Result<Outcome, Failed> {
        match task {
            Task::Store { put, before, .. } => self.land(put, *before, here).await,
            Task::Remove { key, .. } => {
                if let Some(object) = client::head(&self.cx, key).await?
                    && decide(&object, None, |evidence| self.existing(&object, None).on_delete(key, evidence))
                {
                    self.journal.record()?;
                    client::delete(&self.cx, key, object.etag).await?;
                }
                Ok(Outcome::Done)
            }
        }
    }

    async fn land(&self, put: &Put, before: PriorState, here: Option<ObjectKey>) -> Result<Outcome, Failed> {
        let capabilities = BucketCapabilities { conditional_put: Some(true), ..BucketCapabilities::default() };
        let sends_head = capabilities.strategy(WriteObservations::default()).needs_head(put.size, before);
        let mut there = if sends_head { client::head(&self.cx, &put.key).await? } else { None };
        let mut attempts = WriteAttempts::new(sends_head);
        loop {
            if let Some(object) = &there
                && let Some(outcome) = self.compare(put, before, object).await?
            {
                return Ok(outcome);
            }
            if attempts.is_exhausted() {
                return Err(Failed::Conflict);
            }
            let condition = there.map_or(Condition::Absent, |object| Condition::Is(object.etag));
            match self.write(put, here.clone(), condition).await {
                // The key is taken. A HEAD shows by whom.
                Err(Failed::Conflict) => there = client::head(&self.cx, &put.key).await?,
                written => return written,
            }
            // These servers reject no precondition without cause.
            attempts.rejected(false);
        }
    }

    /// What a HEAD shows of an object, compared with the source's.
    fn existing(&self, object: &Object, put: Option<&Put>) -> DestinationObject {
        let origin = match object.origin {
            None if put.is_some() && self.broken == Some(Broken::Overwrite) => {
                ObjectOrigin::ThisKey { same_author: true, same_hash: false, same_attributes: false }
            }
            None => ObjectOrigin::None,
            Some((hash, author)) => ObjectOrigin::ThisKey {
                same_author: author == self.author,
                same_hash: put.is_some_and(|put| put.hash == hash),
                same_attributes: put.and_then(Version::of).is_some_and(|source| source.kind == object.version.kind),
            },
        };
        let is_own = self.cx.with(|w| w.config.catalog_authors().contains(&self.cx.node));
        let is_published = is_own && self.broken != Some(Broken::AdoptOwn);
        DestinationObject { origin, size: object.version.size(), has_written_etag: Some(true), is_published }
    }

    /// Settles a put against the object at its key. `None` when that is to be overwritten.
    async fn compare(&self, put: &Put, before: PriorState, object: &Object) -> Result<Option<Outcome>, Failed> {
        let existing = self.existing(object, Some(put));
        let action = decide(object, Some(put.hash), |evidence| existing.on_put(put.size, before, evidence));
        Ok(match action {
            PutAction::Overwrite | PutAction::Repair => None,
            PutAction::Conflict => Some(Outcome::Kept),
            PutAction::Keep | PutAction::Confirm => Some(Outcome::Done),
            PutAction::Adopt | PutAction::UpdateMetadata => {
                let version = Version::of(put).ok_or(Failed::Unverified)?;
                self.journal.record()?;
                client::put(&self.cx, &put.key, version, (put.hash, self.author), Condition::Is(object.etag)).await?;
                Some(Outcome::Done)
            }
        })
    }

    async fn write(&self, put: &Put, here: Option<ObjectKey>, condition: Condition) -> Result<Outcome, Failed> {
        let content = match self.content(put, here).await {
            // The broken rule: an object that a replica lacks counts as deleted.
            Err(Failed::Unavailable) if self.broken == Some(Broken::TrustReplica) && self.is_held() => {
                return Ok(Outcome::Done);
            }
            content => content?,
        };
        let Some(version) = Version::of(put) else { return Err(Failed::Unverified) };
        let version = Version { content, ..version };
        let condition = if self.broken == Some(Broken::Unconditional) { Condition::None } else { condition };
        self.journal.record()?;
        match client::put(&self.cx, &put.key, version, (put.hash, self.author), condition).await {
            // The broken rule: an unacknowledged PUT counts as stored.
            Err(Failed::Lost) if self.broken == Some(Broken::TrustWrite) => Ok(Outcome::Done),
            written => written.map(|_| Outcome::Done),
        }
    }

    async fn content(&self, put: &Put, here: Option<ObjectKey>) -> Result<u64, Failed> {
        if let Some(here) = here.filter(|here| *here != put.key)
            && let Some(object) = client::head(&self.cx, &here).await?
            && decide(&object, None, |evidence| self.existing(&object, Some(put)).is_copy_source(put.size, evidence))
        {
            return Ok(object.version.content);
        }
        let content = client::fetch(&self.cx, &self.conn, put).await?;
        let genuine = Version { content, kind: 0 }.hash() == put.hash;
        if genuine || self.broken == Some(Broken::Unverified) { Ok(content) } else { Err(Failed::Unverified) }
    }
}
