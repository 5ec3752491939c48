//! Wording for the messages that operators read.

/// A number and its noun: `1 key`, `2 keys`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Starts the hint of [`near_match`].
pub const NEAR_MATCH: &str = "did you mean";

/// A hint to append to a message, if a known name differs from `name` only in case, separators or the prefix of a store.
pub fn near_match<'a>(name: &str, known: impl IntoIterator<Item = &'a String>) -> String {
    let core = |name: &str| {
        let name = name.strip_prefix("KV_").or_else(|| name.strip_prefix("OBJ_")).unwrap_or(name);
        name.replace(['-', '_', '.'], "").to_lowercase()
    };
    let wanted = core(name);
    let found = known.into_iter().find(|known| *known != name && core(known) == wanted);
    found.map(|found| format!(" ({NEAR_MATCH} '{found}'?)")).unwrap_or_default()
}

/// Puts a subscription's stream into the commands of a remedy, so that they can be pasted.
pub fn with_stream(text: &str, stream: &str) -> String {
    let is_plain = stream.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_plain || stream.starts_with('-') {
        return text.to_owned();
    }
    ["rhio demote", "rhio promote"]
        .iter()
        .fold(text.to_owned(), |text, verb| text.replace(&format!("{verb} NAME"), &format!("{verb} {stream}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_another_number_is_no_near_match() {
        let known = ["Berlin", "edge-1", "KV_prices"].map(String::from);
        let hints = ["berlin", "edge_1", "prices", "edge-2", "Berlin"].map(|name| near_match(name, &known));
        assert_eq!(hints[0], " (did you mean 'Berlin'?)");
        assert_eq!(hints.map(|hint| hint.is_empty()), [false, false, false, true, true]);
    }

    #[test]
    fn only_a_name_that_needs_no_quotes_goes_into_a_command() {
        let remedy = "run 'rhio demote NAME' here";
        assert_eq!(with_stream(remedy, "KV_a-1"), "run 'rhio demote KV_a-1' here");
        assert_eq!(with_stream(remedy, "$(id)"), remedy);
    }
}
