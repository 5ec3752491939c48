//! Opens the API of a rhio under test, so that a test of something else needs no token.

/// The variable for a configuration whose text a test has written.
pub(super) const VARIABLE: &str = "RHIO_API__REQUIRE_TOKEN";
const SETTING: &str = "require_token: false";

/// Whether the configuration has its own `api.require_token`.
pub(super) fn is_stated(text: &str) -> bool {
    text.contains("require_token")
}

/// Adds the setting to a rendered configuration, where every program that a test runs with that file finds it.
pub(super) fn add_to(text: &str) -> String {
    match text.split_once("\napi:") {
        _ if is_stated(text) => text.to_owned(),
        Some((before, after)) => match after.trim_start().strip_prefix('{') {
            Some(fields) => format!("{before}\napi: {{ {SETTING}, {fields}"),
            None => format!("{before}\napi:\n  {SETTING}{after}"),
        },
        None => format!("api: {{ {SETTING} }}\n{text}"),
    }
}
