//! Recognises key patterns in the syntax of another tool. Read literally they match nothing, so that an `exclude` would
//! publish what it was meant to hide. A character in brackets, as in `[,]`, is meant literally.

/// What is wrong with a pattern, and how to write it instead.
pub fn find(pattern: &str) -> Option<&'static str> {
    let bare = without_classes(pattern);
    let path = bare.strip_prefix('/').unwrap_or(&bare);
    let mut names = path.strip_suffix('/').unwrap_or(path).split('/');
    Some(if pattern.contains(char::is_control) {
        "has several lines or a control character; give each pattern its own \"- \" item"
    } else if bare.contains(['{', '}']) {
        "has braces, which are not expanded; list each alternative, or write [{] and [}] for the characters"
    } else if bare.contains([',', ';', '|']) {
        "looks like several patterns; give each its own list item, or write [,], [;] or [|] for the character"
    } else if bare.contains('\\') {
        "has a backslash; separate folders with '/', and put a literal character in brackets"
    } else if bare.starts_with('^') || bare.ends_with('$') || pattern.contains("[^") || pattern.contains("[[:") {
        "looks like a regular expression; use *, **, ?, [a-z] and [!a-z], or write [$] for the character"
    } else if bare.starts_with("~/") || names.any(|name| matches!(name, "" | "." | "..")) {
        "has an empty, '.', '..' or '~' path segment, which no key has; begin with '/' for the bucket's root"
    } else if is_word_list(&bare) {
        "looks like several patterns; give each its own list item, or write [ ] for a space in a name"
    } else if bare.starts_with(['"', '\'']) || bare.ends_with(['"', '\'']) {
        "includes a quote; remove it, or put it in brackets"
    } else {
        return None;
    })
}

/// Replaces each `[...]` with one letter.
fn without_classes(pattern: &str) -> String {
    let mut bare = String::new();
    let mut rest = pattern;
    while let Some((before, class)) = rest.split_once('[') {
        // The first member may be a ']'.
        let mut members = class.strip_prefix('!').unwrap_or(class).chars();
        members.next();
        let Some((_, after)) = members.as_str().split_once(']') else { break };
        bare.extend([before, "x"]);
        rest = after;
    }
    bare + rest
}

/// Whether a space separates patterns, and is not part of a name such as `My Documents`.
fn is_word_list(pattern: &str) -> bool {
    pattern.match_indices(char::is_whitespace).any(|(at, space)| {
        let (before, after) = pattern.split_at(at);
        let after = after.strip_prefix(space).unwrap_or(after);
        let name = before.rsplit('/').next().unwrap_or(before);
        matches!(name, "" | "-" | "+")
            || name.trim_end_matches('.').contains('.')
            || after.is_empty()
            || after.starts_with(['/', '.', '#', '!'])
            || after.starts_with("*.")
            || after.starts_with("**")
    })
}
