//! Every `info!`, `warn!` and `error!` of the shipped crates has a code, and the reference page lists them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const INTRODUCTION: &str = "\
# Log events

Every log line of rhio at `INFO` or above has a stable `code`; the message may change between releases. Lines that report a
problem of a publication, a subscription or a dependency carry one of the [error codes](error-codes.md) instead of a code from
this table. Braces stand for values. See [logs](../operations/monitoring.md#logs) for the format and for filtering.

| Code | Level | Message |
| --- | --- | --- |
";

/// One call of a logging macro.
#[derive(Debug, PartialEq)]
struct Call {
    level: &'static str,
    line: usize,
    /// The value of the first field, if that field is `code`.
    code: Option<String>,
    message: Option<String>,
}

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        }
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Splits the text after a macro's opening parenthesis at its top-level commas.
fn arguments(text: &str) -> Vec<&str> {
    let (mut found, mut start, mut depth, mut quoted) = (Vec::new(), 0, 0, false);
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' if quoted => drop(characters.next()),
            '"' => quoted = !quoted,
            _ if quoted => {}
            ',' | ')' if depth == 0 => {
                found.push(text[start..at].trim());
                start = at + 1;
                if character == ')' {
                    break;
                }
            }
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    found
}

/// The contents of a string literal, without line continuations.
fn literal(argument: &str) -> Option<String> {
    let text = argument.strip_prefix('"')?.strip_suffix('"')?;
    Some(text.split("\\\n").map(str::trim_start).collect::<String>().replace("\\\"", "\""))
}

fn calls(source: &str) -> Vec<Call> {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut found = Vec::new();
    for (name, level) in [("info!(", "INFO"), ("warn!(", "WARN"), ("error!(", "ERROR")] {
        for (at, _) in source.match_indices(name) {
            let before = &source[..at];
            let is_comment = before.rsplit('\n').next().unwrap().trim_start().starts_with("//");
            if is_comment || before.ends_with(|c: char| c.is_alphanumeric() || c == '_') {
                continue;
            }
            let mut fields = arguments(&source[at + name.len()..]);
            fields.retain(|field| !field.starts_with("parent:") && !field.starts_with("target:"));
            let code = fields.first().and_then(|&first| match first {
                "code" | "%code" => Some(first.to_owned()),
                _ => first.strip_prefix("code =").map(|value| value.trim().to_owned()),
            });
            let message = fields.iter().find_map(|field| literal(field));
            found.push(Call { level, line: before.matches('\n').count() + 1, code, message });
        }
    }
    found
}

#[test]
fn every_event_has_a_code_and_is_in_the_reference() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut files = Vec::new();
    for (name, _) in super::ALLOWED {
        let internal = root.join("crates").join(name.trim_start_matches("rhio-"));
        let folder = if internal.is_dir() { internal } else { root.join(name) };
        sources(&folder.join("src"), &mut files);
    }
    let is_snake_case = |code: &str| code.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    let (mut rows, mut wrong) = (BTreeSet::new(), Vec::new());
    for file in files {
        for Call { level, line, code, message } in calls(&std::fs::read_to_string(&file).unwrap()) {
            match (code.map(|code| literal(&code)), message) {
                (Some(Some(code)), Some(message)) if is_snake_case(&code) => {
                    let message = message.replace('|', "\\|").replace('<', "&lt;");
                    rows.insert(format!("| `{code}` | {level} | {message} |\n"));
                }
                // An expression, which yields an error code.
                (Some(None), _) => {}
                _ => wrong.push(format!("{}:{line}", file.strip_prefix(&root).unwrap().display())),
            }
        }
    }
    assert!(wrong.is_empty(), "these events need a snake-case `code` as their first field, and a message: {wrong:#?}");
    super::generated::check("docs/reference/log-events.md", &format!("{INTRODUCTION}{}", String::from_iter(rows)));
}

#[test]
fn the_scanner_finds_codes_and_messages() {
    let source = "// info!(\"comment\")\ncompile_error!(\"x\");\ninfo!(n, code = \"late\", \"a\");\n\
                  tracing::warn!(parent: s.span(), code = \"b\", k = f(\"(\", 1), \"one, \\\n   two\");";
    let expected = [
        Call { level: "INFO", line: 3, code: None, message: Some("a".into()) },
        Call { level: "WARN", line: 4, code: Some("\"b\"".into()), message: Some("one, two".into()) },
    ];
    assert_eq!(calls(source), expected);
}
