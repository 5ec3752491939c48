//! No crate has an import cycle, between files or between folders.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The crates to check: the product's and the test support crates.
const CRATES: &[&str] = &[
    "rhio-core",
    "crates/messages-proto",
    "crates/objects-proto",
    "crates/failpoint",
    "crates/collections",
    "crates/config",
    "crates/crdt",
    "crates/nats",
    "crates/net",
    "rhio-blobs",
    "crates/api",
    "crates/replication",
    "crates/messages",
    "crates/mirrors",
    "crates/objects",
    "crates/objects-ops",
    "crates/router",
    "rhio",
    "rhio-client",
    "crates/key",
    "crates/operator",
    "dev/testkit",
    "dev/e2e",
    "dev/sim",
    "dev/fuzz",
    "dev/benches",
];

/// A module's path within its crate; empty for the crate root.
type Module = Vec<String>;

fn sources(folder: &Path, all: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry")) {
        let path = entry.path();
        if path.is_dir() {
            sources(&path, all);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            all.push(path);
        }
    }
}

/// The module of a file; `None` for tests and for binaries beside the library.
fn module_of(source: &Path, file: &Path) -> Option<Module> {
    let below = file.strip_prefix(source).expect("below the source").with_extension("");
    let mut parts: Module = below.iter().map(|part| part.to_string_lossy().into_owned()).collect();
    if parts.iter().any(|part| part == "tests") || parts.first().is_some_and(|first| first == "bin") {
        return None;
    }
    if parts.last().is_some_and(|last| matches!(last.as_str(), "mod" | "lib" | "main")) {
        parts.pop();
    }
    Some(parts)
}

/// The code without comments, and without the tests at its end.
fn code(file: &Path) -> String {
    let text = std::fs::read_to_string(file).expect("a source file");
    let text = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

/// Every `crate`, `super` or `self` path in the code, with brace lists expanded. References to a module's own children
/// are ignored.
fn paths(code: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for root in ["crate::", "super::", "self::"] {
        for (at, _) in code.match_indices(root) {
            let before = code[..at].chars().next_back();
            if before.is_none_or(|c| !c.is_alphanumeric() && c != '_' && c != ':') {
                expand(&code[at..], Vec::new(), &mut found);
            }
        }
    }
    found
}

/// Parses a path, including brace lists, from the start of `text`. Returns the rest.
fn expand<'a>(mut text: &'a str, mut path: Vec<String>, found: &mut Vec<Vec<String>>) -> &'a str {
    loop {
        text = text.trim_start();
        if let Some(mut list) = text.strip_prefix('{') {
            loop {
                list = expand(list, path.clone(), found).trim_start();
                // An `as` rename keeps its path.
                if let Some(renamed) = list.strip_prefix("as ") {
                    list =
                        renamed.trim_start().trim_start_matches(|c: char| c.is_alphanumeric() || c == '_').trim_start();
                }
                match list.strip_prefix(',') {
                    Some(more) if !more.trim_start().starts_with('}') => list = more,
                    Some(more) => return more.trim_start().strip_prefix('}').unwrap_or_default(),
                    None => return list.strip_prefix('}').unwrap_or_default(),
                }
            }
        }
        let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
        let (name, rest) = text.split_at(end);
        path.push(name.to_owned());
        match rest.strip_prefix("::") {
            Some(more) => text = more,
            None => {
                found.push(path);
                return rest;
            }
        }
    }
}

/// The deepest module on a path that has a file of its own.
fn resolve(from: &Module, path: &[String], modules: &BTreeMap<Module, PathBuf>) -> Module {
    let mut at = from.clone();
    for part in path {
        match part.as_str() {
            "crate" => at.clear(),
            "super" => drop(at.pop()),
            "self" => {}
            name => at.push(name.to_owned()),
        }
    }
    while !modules.contains_key(&at) && at.pop().is_some() {}
    at
}

/// An import cycle through `start`.
fn find_cycle(start: &Module, edges: &BTreeMap<Module, BTreeSet<Module>>) -> Option<Vec<String>> {
    let mut before: BTreeMap<&Module, &Module> = BTreeMap::new();
    let mut next = vec![start];
    while let Some(at) = next.pop() {
        for to in &edges[at] {
            if to == start {
                let way = std::iter::successors(Some(at), |at| before.get(at).copied().filter(|_| *at != start));
                return Some(way.map(|module| module.join("::")).collect());
            }
            if !before.contains_key(to) {
                before.insert(to, at);
                next.push(to);
            }
        }
    }
    None
}

/// The modules that each module of a crate imports.
fn imports(name: &str) -> BTreeMap<Module, BTreeSet<Module>> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name).join("src");
    let mut files = Vec::new();
    sources(&source, &mut files);
    let modules: BTreeMap<Module, PathBuf> =
        files.into_iter().filter_map(|file| Some((module_of(&source, &file)?, file))).collect();
    let edges: BTreeMap<Module, BTreeSet<Module>> = modules
        .iter()
        .map(|(module, file)| {
            let named = paths(&code(file)).into_iter().map(|path| resolve(module, &path, &modules));
            (module.clone(), named.filter(|to| to != module && !to.is_empty()).collect())
        })
        .collect();
    // Checks the parser, unless the crate's files are independent of each other.
    let imports =
        modules.values().map(|file| code(file)).any(|code| code.contains("crate::") || code.contains("super::"));
    assert!(edges.values().any(|to| !to.is_empty()) || modules.len() < 4 || !imports, "{name}: no import was found");
    edges
}

/// Imports between siblings: a folder imports whatever its files import.
fn between_folders(files: &BTreeMap<Module, BTreeSet<Module>>) -> BTreeMap<Module, BTreeSet<Module>> {
    let mut edges: BTreeMap<Module, BTreeSet<Module>> = BTreeMap::new();
    for (from, to) in files.iter().flat_map(|(from, all)| all.iter().map(move |to| (from, to))) {
        if let Some(fork) = from.iter().zip(to).position(|(one, other)| one != other) {
            edges.entry(from[..=fork].to_vec()).or_default().insert(to[..=fork].to_vec());
            edges.entry(to[..=fork].to_vec()).or_default();
        }
    }
    edges
}

#[test]
fn files_and_folders_import_each_other_in_one_direction() {
    let mut cycles = BTreeSet::new();
    for &name in CRATES {
        let files = imports(name);
        let folders = between_folders(&files);
        for edges in [folders, files] {
            for module in edges.keys().filter(|module| !module.is_empty()) {
                cycles.extend(find_cycle(module, &edges).map(|cycle| format!("{name}: {}", cycle.join(" <- "))));
            }
        }
    }
    assert!(cycles.is_empty(), "import cycles:\n{}", cycles.into_iter().collect::<Vec<_>>().join("\n"));
}

#[test]
fn the_runtime_and_the_status_do_not_import_the_replication_of_logs() {
    let folders = between_folders(&imports("crates/replication"));
    let module = |name: &str| vec![name.to_owned()];
    assert_eq!(folders[&module("runtime")], BTreeSet::from([module("status")]));
    assert_eq!(folders[&module("status")], BTreeSet::new());
}

#[test]
fn a_cycle_between_folders_is_found_where_files_have_none() {
    let module = |text: &str| -> Module { text.split("::").map(str::to_owned).collect() };
    let edge = |from: &str, to: &str| (module(from), BTreeSet::from([module(to)]));
    let folders = between_folders(&BTreeMap::from([edge("a::x", "b::x"), edge("b::y", "a::y")]));
    assert!(find_cycle(&module("a"), &folders).is_some());
}

#[test]
fn a_cycle_is_found_through_lists_and_parents() {
    let paths = paths("use super::{b::{C, D as E}, f};\nuse crate::g::H;\nlet x = crate::i::j();");
    let text: Vec<String> = paths.iter().map(|path| path.join("::")).collect();
    assert_eq!(text, ["crate::g::H", "crate::i::j", "super::b::C", "super::b::D", "super::f"]);
    let module = |text: &str| -> Module { text.split("::").map(str::to_owned).collect() };
    let edge = |from: &str, to: &str| (module(from), BTreeSet::from([module(to)]));
    let edges = BTreeMap::from([edge("a", "b"), edge("b", "c"), edge("c", "b")]);
    assert_eq!(find_cycle(&module("a"), &edges), None);
    assert_eq!(find_cycle(&module("b"), &edges), Some(vec!["c".to_owned(), "b".to_owned()]));
}
