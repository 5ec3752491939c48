//! The keys that the original rhio reserves for its own data.

/// The folder in which the original rhio keeps two side files for each object. See [`is_side_file`].
pub const SIDE_FILE_FOLDER: &str = ".rhio/";

/// Whether a key is reserved for a side file of the original rhio: `.rhio/KEY.rhio.json` or `.rhio/KEY.rhio.bao4`. These are
/// never replicated. Keys with the same endings elsewhere, and other keys in that folder, are ordinary ones.
pub fn is_side_file(key: &str) -> bool {
    key.strip_prefix(SIDE_FILE_FOLDER).is_some_and(|name| name.ends_with(".rhio.json") || name.ends_with(".rhio.bao4"))
}
