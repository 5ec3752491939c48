//! Files that `make docs` generates from the source.

use std::path::Path;

/// Fails unless the file at `path`, relative to the repository, holds `text`. With `RHIO_UPDATE_DOCS` set, writes it instead.
pub fn check_generated(path: &str, text: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    let stored = std::fs::read_to_string(&file).unwrap_or_default();
    if stored != text && std::env::var_os("RHIO_UPDATE_DOCS").is_some() {
        return std::fs::write(file, text).unwrap();
    }
    let difference = stored.lines().zip(text.lines()).find(|(stored, generated)| stored != generated);
    assert!(stored == text, "{path} is out of date; run `make docs`. First difference: {difference:?}");
}
