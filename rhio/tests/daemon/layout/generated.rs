//! Reference pages that are generated from the code. `make docs` rewrites them.

/// As [`testkit::check_generated`], for a page that starts with a notice.
pub fn check(path: &str, text: &str) {
    testkit::check_generated(path, &format!("<!-- Generated from the source by `make docs`. -->\n{text}"));
}
