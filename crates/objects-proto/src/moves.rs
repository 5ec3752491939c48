//! The rules of `move`, with which an author deletes its originals once other nodes store them.
//!
//! No subscriber may follow such a delete, so the catalog never states or implies it:
//!
//! - A moved key gets a [`mark`] in place of a delete. The mark is durable before the object is deleted.
//! - A delete that the author finds itself becomes a [`presumed_mark`], if it [may have been a move](may_have_moved).
//! - An epoch has a [`scope`] of its own kind, whose keys no later epoch deletes by leaving them out.
//!
//! When a moved key is written again, a subscriber first copies the moved version to its [`second_key`].

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::{CatalogEntry, Unread};
use rhio_core::object::ObjectKey;

/// The entry format is frozen, so a mark is an unreadable object with this reason. Earlier releases keep their copy.
const REASON: &str = "the author has moved it to other nodes";
/// The size of a [`presumed_mark`]. Earlier releases ignore the size of a mark.
const PRESUMED: u64 = 1;
const SCOPE_PREFIX: &str = "move:";

/// The entry that takes a key out of the catalog, and leaves its copies alone.
pub fn mark(key: ObjectKey) -> CatalogEntry {
    CatalogEntry::Unread(Unread::new(key, 0, REASON))
}

/// The mark of an object that has vanished. It acts like any other, but does not say that a node has stored the object.
pub fn presumed_mark(key: ObjectKey) -> CatalogEntry {
    CatalogEntry::Unread(Unread::new(key, PRESUMED, REASON))
}

pub fn is_presumed(mark: &Unread) -> bool {
    mark.size == PRESUMED
}

/// The key, if the entry is a [`mark`] or a [`presumed_mark`].
pub fn marked(entry: &CatalogEntry) -> Option<&ObjectKey> {
    let CatalogEntry::Unread(unread) = entry else { return None };
    (unread.reason == REASON && unread.place().is_none()).then_some(&unread.key)
}

/// A folder marker frees nothing, and its mark would read as a path that the author cannot inspect.
pub fn is_movable(key: &ObjectKey) -> bool {
    !key.as_str().ends_with('/')
}

/// Whether a vanished object was old enough to move. A DELETE may take effect late, after its object was published again.
pub fn may_have_moved(key: &ObjectKey, modified_ms: u64, min_age_ms: u64, now_ms: u64) -> bool {
    is_movable(key) && modified_ms.saturating_add(min_age_ms) <= now_ms
}

/// Where a moved version stays once its key has another: `a/0001.JPG` becomes `a/0001.~HASH~.JPG`. `time` tells versions
/// with the same content apart.
pub fn second_key(key: &str, hash: &BlobHash, time: Option<&str>) -> String {
    let name = key.rfind('/').map_or(0, |slash| slash + 1);
    let dot = key.rfind('.').filter(|dot| *dot > name);
    let (stem, extension) = dot.and_then(|dot| key.split_at_checked(dot)).unwrap_or((key, ""));
    format!("{stem}{}{extension}", suffix(hash, time))
}

/// The `time` of a second key: the milliseconds of an `mtime`, which each kind of bucket spells differently.
pub fn time_digits(mtime: &str) -> String {
    let (seconds, fraction) = mtime.split_once('.').unwrap_or((mtime, ""));
    format!("{seconds}{fraction:0<3.3}").chars().filter(char::is_ascii_digit).collect()
}

/// The inverse of [`second_key`].
pub fn first_key(second_key: &str, hash: &BlobHash) -> Option<String> {
    let (stem, rest) = second_key.rsplit_once(suffix(hash, None).trim_end_matches('~'))?;
    let (time, extension) = rest.split_once('~')?;
    (time.is_empty() || time.starts_with('-')).then(|| format!("{stem}{extension}"))
}

fn suffix(hash: &BlobHash, time: Option<&str>) -> String {
    let hash = hash.to_string();
    time.map_or_else(|| format!(".~{hash:.16}~"), |time| format!(".~{hash:.16}-{time}~"))
}

/// The scope of a publication with `move`, given its filter's id.
pub fn scope(filter_id: &str) -> String {
    format!("{SCOPE_PREFIX}{filter_id}")
}

pub fn is_move_scope(scope: &str) -> bool {
    scope.starts_with(SCOPE_PREFIX)
}

/// The scope for an epoch's end mark. With `move`, no epoch begins with it, so that earlier releases delete nothing.
pub fn end_scope(scope: &str) -> String {
    if is_move_scope(scope) { format!("{scope}:end") } else { scope.to_owned() }
}

/// Whether an epoch that ends with the scope `end` deletes a key that it omits, and that an epoch of the scope `last`
/// has listed last. `None` stands for an epoch without a scope.
pub fn is_deleted_by_omission(last: Option<&str>, end: Option<&str>) -> bool {
    !last.is_some_and(is_move_scope) && (end.is_none() || end == last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let key = ObjectKey::new("a").unwrap();
        let entry = CatalogEntry::Unread(Unread::new(key.clone(), 0, "the author has moved it to other nodes"));
        assert_eq!((marked(&entry), &mark(key.clone())), (Some(&key), &entry));
        let presumed = CatalogEntry::Unread(Unread::new(key.clone(), 1, "the author has moved it to other nodes"));
        assert_eq!((marked(&presumed), &presumed_mark(key.clone())), (Some(&key), &presumed));
        assert_eq!(marked(&CatalogEntry::Unread(Unread::new(key, 0, "denied"))), None);
        assert_eq!([scope("ab"), end_scope("move:ab"), end_scope("ab")], ["move:ab", "move:ab:end", "ab"]);
    }

    #[test]
    fn a_second_key_keeps_the_folder_and_the_extension() {
        let hash = BlobHash::from_bytes([0xab; 32]);
        for (key, expected) in [("a/1.JPG", "a/1#.JPG"), ("a.b/c", "a.b/c#"), ("a/.log", "a/.log#"), ("é", "é#")] {
            let second = second_key(key, &hash, None);
            assert_eq!(second, expected.replace('#', ".~abababababababab~"));
            assert_eq!((first_key(&second, &hash).as_deref(), first_key(key, &hash)), (Some(key), None));
        }
        assert_eq!(second_key("a.csv", &hash, Some("1.5")), "a.~abababababababab-1.5~.csv");
        assert_eq!(first_key("a.~abababababababab-15~.csv", &hash).as_deref(), Some("a.csv"));
        assert_eq!(["1", "1.5", "1.500999"].map(time_digits), ["1000", "1500", "1500"]);
    }

    #[test]
    fn no_epoch_deletes_what_may_have_moved() {
        for end in [None, Some("ab"), Some("move:ab"), Some("move:ab:end")] {
            assert!(!is_deleted_by_omission(Some("move:ab"), end), "{end:?}");
        }
        assert!(!is_deleted_by_omission(None, Some("move:ab:end")) && !is_deleted_by_omission(Some("ab"), Some("cd")));
        assert!(is_deleted_by_omission(Some("ab"), None) && is_deleted_by_omission(Some("ab"), Some("ab")));
    }
}
