//! Decides whether an object that exists at the destination is kept, adopted, overwritten or deleted.
//!
//! - A replica, which rhio wrote and which is unchanged since, follows the source.
//! - So does one that the original rhio fetched from the same source. It has a side file in place of metadata.
//! - An application's object with other content is never touched.
//! - One with the same content is adopted and becomes a replica, except in a bucket that this node publishes. There, two nodes
//!   that subscribe to each other would both adopt theirs, publish its deletion, and delete it.
//!
//! A decision starts from one HEAD. Where that is not enough it returns `Err` with the [`ObjectCheck`] that it needs. The caller
//! runs the check, records it in the [`ObjectCheckResults`] and calls again.

use rhio_core::object::ObjectKey;

use crate::subscriber::transfer_plan::PriorState;

/// A question that costs a request. Each is asked at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectCheck {
    /// Does a listing contain exactly this key?
    IsListed,
    /// Does the server keep an object's metadata when it is overwritten?
    KeepsStaleMetadata,
    /// Is there a checkpoint of a multipart upload to this key?
    HasUploadCheckpoint,
    /// Does the content have the hash in the object's own metadata? Reads the whole object.
    MatchesOrigin,
    /// Does the content have the hash of the source's object? Reads the whole object.
    MatchesSource,
    /// Does a [side file](super::SideFile) name the subscription's source, and does the content have its hash? May read the whole
    /// object.
    MatchesSideFile,
}

/// The results of the checks so far.
#[derive(Clone, Debug, Default)]
pub struct ObjectCheckResults(Vec<(ObjectCheck, bool)>);

impl ObjectCheckResults {
    pub fn record(&mut self, check: ObjectCheck, result: bool) {
        self.0.push((check, result));
    }

    /// A result, or the check if it has not run.
    pub fn get(&self, check: ObjectCheck) -> Result<bool, ObjectCheck> {
        self.0.iter().find(|(done, _)| *done == check).map(|(_, result)| *result).ok_or(check)
    }
}

/// rhio's metadata on an object, compared with the source's object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectOrigin {
    /// It has none.
    None,
    /// It was written for another key: an application copied the object, or the server takes two keys for one.
    OtherKey,
    ThisKey {
        /// It names the subscription's author.
        same_author: bool,
        /// It names the source's content hash.
        same_hash: bool,
        /// It names the source's attributes.
        same_attributes: bool,
    },
}

/// An object at the destination, as a HEAD shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DestinationObject {
    /// Who wrote it, according to its metadata.
    pub origin: ObjectOrigin,
    /// Its size in bytes.
    pub size: u64,
    /// Whether its ETag or CRC is the checksum that rhio wrote it with. `None` if there is none to compare.
    pub has_written_etag: Option<bool>,
    /// This node publishes its bucket.
    pub is_published: bool,
}

/// What a put at the source does to an existing object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutAction {
    /// It is an application's. It stays, and the source's object counts as missing.
    Conflict,
    /// It stays, and counts as the source's object. No arrival is announced.
    Keep,
    /// An unconfirmed earlier attempt wrote it correctly. It stays, and its arrival is announced.
    Confirm,
    /// It has the same content and no metadata of rhio's. It becomes a replica without being transferred.
    Adopt,
    /// It is a replica with the same content. It gets the source's metadata; if that fails it is overwritten.
    UpdateMetadata,
    /// It is a replica of another version.
    Overwrite,
    /// It is a corrupt replica of this version. It is deleted and written again.
    Repair,
}

/// What to do with an object after the server has acknowledged its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    /// Checksums prove it.
    Proven,
    /// Another writer has replaced it. It must not be deleted.
    Replaced,
    /// It is read back, and deleted if its content is wrong.
    ReadBack,
}

/// Whether an object is a folder marker. Not every server stores metadata with one.
pub fn is_folder_marker(key: &ObjectKey, size: u64) -> bool {
    size == 0 && key.as_str().ends_with('/')
}

impl DestinationObject {
    /// Whether its metadata and size are those of the source's object.
    pub fn is_same_version(&self, size: u64) -> bool {
        self.has_same_origin() && self.size == size
    }

    fn has_same_origin(&self) -> bool {
        self.origin == ObjectOrigin::ThisKey { same_author: true, same_hash: true, same_attributes: true }
    }

    fn claims_content(&self, size: u64) -> bool {
        matches!(self.origin, ObjectOrigin::ThisKey { same_hash: true, .. }) && self.size == size
    }

    /// Whether rhio wrote it, for any author. An application or the server may keep rhio's metadata on an overwrite.
    pub(super) fn is_replica(&self, evidence: &ObjectCheckResults) -> Result<bool, ObjectCheck> {
        Ok(matches!(self.origin, ObjectOrigin::ThisKey { .. })
            && (self.has_written_etag == Some(true) && !evidence.get(ObjectCheck::KeepsStaleMetadata)?
                || evidence.get(ObjectCheck::HasUploadCheckpoint)?
                || evidence.get(ObjectCheck::MatchesOrigin)?))
    }

    /// Whether the original rhio fetched it from this source, and it is unchanged since.
    fn is_inherited(&self, evidence: &ObjectCheckResults) -> Result<bool, ObjectCheck> {
        Ok(self.origin == ObjectOrigin::None && evidence.get(ObjectCheck::MatchesSideFile)?)
    }

    /// The source has put an object of this size under the key.
    pub fn on_put(
        &self,
        size: u64,
        before: PriorState,
        evidence: &ObjectCheckResults,
    ) -> Result<PutAction, ObjectCheck> {
        let matches_source = || evidence.get(ObjectCheck::MatchesSource);
        if self.origin == ObjectOrigin::OtherKey && !evidence.get(ObjectCheck::IsListed)? {
            return Ok(PutAction::Conflict);
        }
        if self.is_same_version(size) {
            return Ok(if before == PriorState::Same && self.has_written_etag != Some(false) {
                PutAction::Keep
            } else if matches_source()? {
                PutAction::Confirm
            } else if self.is_replica(evidence)? {
                PutAction::Repair
            } else {
                PutAction::Conflict
            });
        }
        if self.is_replica(evidence)? {
            // After a restart the plan cannot vouch for the content. Reading it locally costs less than downloading it.
            let has_content = self.claims_content(size) && (before == PriorState::Content || matches_source()?);
            return Ok(if has_content { PutAction::UpdateMetadata } else { PutAction::Overwrite });
        }
        // If it claims the content and is no replica, it has just been found to differ.
        Ok(if self.size != size || self.claims_content(size) || !matches_source()? {
            if self.is_inherited(evidence)? { PutAction::Overwrite } else { PutAction::Conflict }
        } else if self.is_published && !self.is_inherited(evidence)? {
            PutAction::Keep
        } else {
            PutAction::Adopt
        })
    }

    /// The source has written a commit marker again. Pipelines watch its time, so an identical replica is written again too.
    pub fn on_rewritten_marker(
        &self,
        size: u64,
        before: PriorState,
        evidence: &ObjectCheckResults,
    ) -> Result<PutAction, ObjectCheck> {
        if self.is_same_version(size) && self.is_replica(evidence)? {
            return Ok(PutAction::Overwrite);
        }
        self.on_put(size, before, evidence)
    }

    /// The source has put a folder marker under the key. An empty object has nothing to lose, regardless of its writer.
    pub fn on_folder_marker(&self, before: PriorState) -> PutAction {
        if self.size > 0 {
            PutAction::Conflict
        } else if before == PriorState::Same || self.is_published {
            PutAction::Keep
        } else {
            PutAction::Overwrite
        }
    }

    /// The source has deleted the key. Returns whether this object is deleted.
    pub fn on_delete(&self, key: &ObjectKey, evidence: &ObjectCheckResults) -> Result<bool, ObjectCheck> {
        Ok(match self.origin {
            ObjectOrigin::ThisKey { same_author, .. } => same_author && self.is_replica(evidence)?,
            ObjectOrigin::None if is_folder_marker(key, self.size) => !self.is_published,
            ObjectOrigin::None => self.is_inherited(evidence)?,
            ObjectOrigin::OtherKey => false,
        })
    }

    /// Whether this object, under another key, can be copied in place of a download.
    pub fn is_copy_source(&self, size: u64, evidence: &ObjectCheckResults) -> Result<bool, ObjectCheck> {
        Ok(self.claims_content(size) && self.is_replica(evidence)?)
    }

    /// The server has acknowledged a write of `size` bytes. `same_etag`: this object has the acknowledged ETag.
    /// `checksummed`: the acknowledgement matched a checksum of what was sent.
    pub fn after_write(
        &self,
        size: u64,
        same_etag: bool,
        checksummed: bool,
        evidence: &ObjectCheckResults,
    ) -> Result<Verification, ObjectCheck> {
        Ok(if !self.has_same_origin() || !same_etag && evidence.get(ObjectCheck::KeepsStaleMetadata)? {
            Verification::Replaced
        } else if same_etag && checksummed && self.size == size {
            Verification::Proven
        } else {
            Verification::ReadBack
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ObjectCheck::*;
    use super::PutAction::*;
    use super::*;

    const CHECKS: [ObjectCheck; 5] = [IsListed, KeepsStaleMetadata, HasUploadCheckpoint, MatchesOrigin, MatchesSource];
    const BEFORE: [PriorState; 4] = [PriorState::Nothing, PriorState::Same, PriorState::Content, PriorState::Other];
    const FOREIGN: DestinationObject =
        DestinationObject { origin: ObjectOrigin::None, size: 5, has_written_etag: None, is_published: false };

    fn replica(same_author: bool, same_hash: bool, same_attributes: bool) -> DestinationObject {
        let origin = ObjectOrigin::ThisKey { same_author, same_hash, same_attributes };
        DestinationObject { origin, has_written_etag: Some(true), ..FOREIGN }
    }

    /// Runs a decision in which the checks in `yes` hold. Returns its result and the checks that it asked for.
    fn run<T>(
        yes: &[ObjectCheck],
        decide: impl Fn(&ObjectCheckResults) -> Result<T, ObjectCheck>,
    ) -> (T, Vec<ObjectCheck>) {
        let mut evidence = ObjectCheckResults::default();
        loop {
            match decide(&evidence) {
                Ok(result) => return (result, evidence.0.iter().map(|(check, _)| *check).collect()),
                Err(check) => evidence.record(check, yes.contains(&check)),
            }
        }
    }

    fn put(existing: DestinationObject, before: PriorState, yes: &[ObjectCheck]) -> (PutAction, Vec<ObjectCheck>) {
        run(yes, |evidence| existing.on_put(5, before, evidence))
    }

    fn deletes(existing: DestinationObject, key: &str, yes: &[ObjectCheck]) -> bool {
        run(yes, |evidence| existing.on_delete(&ObjectKey::new(key).unwrap(), evidence)).0
    }

    #[test]
    fn an_applications_object_is_never_overwritten_or_deleted() {
        for bits in 0..1 << CHECKS.len() {
            let yes: Vec<_> = (0..).zip(CHECKS).filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, one)| one).collect();
            for (origin, before) in
                [ObjectOrigin::None, ObjectOrigin::OtherKey].into_iter().flat_map(|o| BEFORE.map(|b| (o, b)))
            {
                let existing = DestinationObject { origin, has_written_etag: Some(true), ..FOREIGN };
                let is_equal =
                    yes.contains(&MatchesSource) && (origin == ObjectOrigin::None || yes.contains(&IsListed));
                assert_eq!(put(existing, before, &yes).0, if is_equal { Adopt } else { Conflict });
                assert!(!deletes(existing, "k", &yes));
            }
        }
    }

    #[test]
    fn an_equal_object_in_a_published_bucket_stays_local() {
        assert_eq!(
            put(DestinationObject { is_published: true, ..FOREIGN }, PriorState::Nothing, &[MatchesSource]).0,
            Keep
        );
        assert_eq!(
            put(DestinationObject { size: 6, ..FOREIGN }, PriorState::Nothing, &CHECKS),
            (Conflict, vec![MatchesSideFile])
        );
    }

    #[test]
    fn an_object_that_the_original_rhio_fetched_is_a_replica() {
        for existing in [FOREIGN, DestinationObject { is_published: true, ..FOREIGN }] {
            assert_eq!(put(existing, PriorState::Nothing, &[MatchesSideFile, MatchesSource]).0, Adopt);
            assert_eq!(put(existing, PriorState::Nothing, &[MatchesSideFile]).0, Overwrite);
            assert!(deletes(existing, "k", &[MatchesSideFile]));
        }
        assert_eq!(put(FOREIGN, PriorState::Nothing, &[MatchesSource]), (Adopt, vec![MatchesSource]));
        let copy = DestinationObject { origin: ObjectOrigin::OtherKey, ..FOREIGN };
        assert_eq!(put(copy, PriorState::Nothing, &[IsListed, MatchesSideFile]).0, Conflict);
    }

    #[test]
    fn a_replica_follows_the_source_without_being_read() {
        let probe = vec![KeepsStaleMetadata];
        assert_eq!(put(replica(true, true, true), PriorState::Same, &[]), (Keep, vec![]));
        assert_eq!(put(replica(true, false, true), PriorState::Other, &[]), (Overwrite, probe.clone()));
        assert_eq!(put(replica(true, true, false), PriorState::Content, &[]), (UpdateMetadata, probe));
        assert!(deletes(replica(true, false, false), "k", &[]) && !deletes(replica(false, false, false), "k", &CHECKS));
    }

    #[test]
    fn an_unconfirmed_write_is_read_back() {
        let written = replica(true, true, true);
        assert_eq!(put(written, PriorState::Other, &[MatchesSource]), (Confirm, vec![MatchesSource]));
        assert_eq!(put(written, PriorState::Other, &[]).0, Repair);
        let multipart = DestinationObject { has_written_etag: None, ..written };
        assert_eq!(put(multipart, PriorState::Other, &[HasUploadCheckpoint]).0, Repair);
        assert_eq!(put(multipart, PriorState::Other, &[]).0, Conflict);
        assert_eq!(put(replica(true, true, false), PriorState::Other, &[]).0, Overwrite);
    }

    #[test]
    fn metadata_that_may_have_survived_an_overwrite_proves_nothing() {
        let old = replica(true, false, true);
        for (existing, yes) in
            [(old, vec![KeepsStaleMetadata]), (DestinationObject { has_written_etag: Some(false), ..old }, vec![])]
        {
            assert!(put(existing, PriorState::Other, &yes).0 == Conflict && !deletes(existing, "k", &yes));
            let intact = [&yes[..], &[MatchesOrigin]].concat();
            assert!(put(existing, PriorState::Other, &intact).0 == Overwrite && deletes(existing, "k", &intact));
        }
        let copies = |yes| run(yes, |evidence| replica(false, true, false).is_copy_source(5, evidence)).0;
        assert!(copies(&[]) && !copies(&[KeepsStaleMetadata]));
    }

    #[test]
    fn a_folder_marker_follows_the_source_unless_its_bucket_is_published() {
        let marker = DestinationObject { size: 0, ..FOREIGN };
        let published = DestinationObject { is_published: true, ..marker };
        let actions = [marker, published, FOREIGN].map(|existing| existing.on_folder_marker(PriorState::Nothing));
        assert_eq!(actions, [Overwrite, Keep, Conflict]);
        assert!(deletes(marker, "d/", &[]) && !deletes(published, "d/", &[]) && !deletes(marker, "d", &[]));
    }

    #[test]
    fn only_what_rhio_wrote_is_deleted_after_a_failed_verification() {
        let verify = |existing: DestinationObject, same_etag, checksummed, yes: &[ObjectCheck]| {
            run(yes, |evidence| existing.after_write(5, same_etag, checksummed, evidence)).0
        };
        let written = replica(true, true, true);
        assert_eq!(verify(written, true, true, &[]), Verification::Proven);
        assert_eq!(verify(written, true, false, &[]), Verification::ReadBack);
        assert_eq!(verify(DestinationObject { size: 4, ..written }, true, true, &[]), Verification::ReadBack);
        assert_eq!(verify(written, false, true, &[]), Verification::ReadBack);
        assert_eq!(verify(written, false, true, &[KeepsStaleMetadata]), Verification::Replaced);
        assert_eq!(verify(FOREIGN, true, true, &[]), Verification::Replaced);
    }
}
