//! Reference pages that are generated from the code. `make docs` rewrites them.

use std::path::Path;

/// Fails unless the file at `path`, relative to the repository, holds `text`. With `RHIO_UPDATE_DOCS` set, writes it instead.
pub fn check(path: &str, text: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    let text = format!("<!-- Generated from the source by `make docs`. -->\n{text}");
    if std::env::var_os("RHIO_UPDATE_DOCS").is_some() {
        return std::fs::write(file, text).unwrap();
    }
    let stored = std::fs::read_to_string(file).unwrap_or_default();
    let difference = stored.lines().zip(text.lines()).find(|(stored, generated)| stored != generated);
    assert!(stored == text, "{path} is out of date; run `make docs`. First difference: {difference:?}");
}
