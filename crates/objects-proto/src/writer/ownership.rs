//! Decides what rhio may do with a destination object that has the key of one of the author's:
//!
//! - A copy that rhio wrote is replaced by the author's current version.
//! - Another writer's object with different content is left unchanged. The key counts as missing.
//! - One with the same content is adopted: it gets rhio's metadata and the author's attributes. From then on it is
//!   replaced and deleted like any other copy.
//! - In a bucket that this node publishes, an object with the same content stays local and counts as stored. Otherwise
//!   two nodes that subscribe to each other would both adopt theirs, publish its deletion, and delete it.

/// An existing object at the destination.
pub trait ExistingObject {
    /// A failure to inspect the object.
    type Error;

    /// Whether rhio wrote the object, for any author, and it has not been overwritten since.
    fn is_brought(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether its content equals the author's. May read the whole object.
    fn is_alike(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether this node publishes the destination bucket.
    fn is_published(&self) -> bool;
}

/// What happens to an existing object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnershipDecision {
    /// The author's version overwrites it.
    Replaced,
    /// It is left unchanged, and the key is a conflict.
    Spared,
    /// It stays a local object, and the author's version counts as stored.
    Own,
    /// It becomes a copy of the author's object.
    Adopted,
}

/// Applies the [ownership rules](self) to an existing object.
///
/// # Errors
/// If the object cannot be inspected.
pub async fn decide_ownership<O: ExistingObject>(occupant: &O) -> Result<OwnershipDecision, O::Error> {
    if occupant.is_brought().await? {
        return Ok(OwnershipDecision::Replaced);
    }
    if !occupant.is_alike().await? {
        return Ok(OwnershipDecision::Spared);
    }
    Ok(if occupant.is_published() { OwnershipDecision::Own } else { OwnershipDecision::Adopted })
}
