//! Whose an object is that has the key of one of the author's, and so what rhio may do with it:
//!
//! - What rhio has brought is replaced by what the author says now.
//! - What somebody else has put there is left alone when it has another content. The key counts as missing.
//! - With the very same content it is adopted: it gets the author's note and attributes, and is the author's from then on,
//!   as if rhio had brought it. Later versions replace it, and where deletes are followed it goes with the author's.
//! - In a bucket that this node publishes itself it stays an own one, and counts as here. Two nodes that feed each other
//!   would else both take theirs for the other's, both tell that it is gone, and both delete it.

/// An object that is there under the key.
pub trait Occupant {
    /// Why it can't be looked at.
    type Error;

    /// Whether rhio has brought it, for whatever author, and nobody has written over it since.
    fn is_brought(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether it has the content that the author's has. This may read all of it.
    fn is_alike(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether this node publishes the bucket that it is in.
    fn is_published(&self) -> bool;
}

/// What becomes of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// The author's takes its place.
    Replaced,
    /// It is left alone, and the author's can't be here.
    Spared,
    /// It is left alone, and counts as the author's.
    Own,
    /// It becomes the author's.
    Adopted,
}

/// Decides it.
///
/// # Errors
/// When it can't be looked at.
pub async fn judge<O: Occupant>(occupant: &O) -> Result<Ruling, O::Error> {
    if occupant.is_brought().await? {
        return Ok(Ruling::Replaced);
    }
    if !occupant.is_alike().await? {
        return Ok(Ruling::Spared);
    }
    Ok(if occupant.is_published() { Ruling::Own } else { Ruling::Adopted })
}
