//! Every YAML example in the documentation loads with the real loader and satisfies the JSON Schema.

use std::path::PathBuf;

use rhio_config::Problem;

use crate::reference::editor;
use crate::support::{load_with, root};

fn pages(path: PathBuf) -> Vec<PathBuf> {
    if path.is_dir() {
        return std::fs::read_dir(path).unwrap().flat_map(|entry| pages(entry.unwrap().path())).collect();
    }
    Vec::from_iter(path.extension().is_some_and(|extension| extension == "md").then_some(path))
}

/// The fenced YAML blocks of a page, each with the number of its first line.
fn blocks(page: &str) -> Vec<(usize, String)> {
    let (mut lines, mut blocks) = ((1..).zip(page.lines()), Vec::new());
    while let Some((number, line)) = lines.next() {
        let fence = line.trim_start();
        if fence.starts_with("```yaml") || fence.starts_with("```yml") {
            let indent = line.len() - fence.len();
            let body = lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != "```");
            blocks.push((number, body.map(|line| line.get(indent..).unwrap_or_default().to_owned() + "\n").collect()));
        }
    }
    blocks
}

/// Replaces each `<placeholder>` for a key or an address. Any other one stays, and fails to load where it matters.
fn substituted(block: &str) -> String {
    let mut text = block.to_owned();
    for name in block.split('<').skip(1).filter_map(|rest| Some(rest.split_once('>')?.0)) {
        let value = match name {
            _ if name.contains('\n') => continue,
            _ if name.contains("key") => {
                let seed = blake3::hash(name.as_bytes());
                p2panda_core::SigningKey::from_bytes(seed.as_bytes()).verifying_key().to_hex()
            }
            _ if name.contains("address") || name.contains("host") => "host.example.org".to_owned(),
            _ => continue,
        };
        text = text.replace(&format!("<{name}>"), &value);
    }
    text
}

/// The top-level keys of a block, each with its lines.
fn sections(block: &str) -> Vec<(&str, String)> {
    let mut sections: Vec<(&str, String)> = Vec::new();
    for line in block.lines() {
        if line.starts_with(|c: char| c.is_ascii_alphabetic()) {
            sections.push((line.split(':').next().unwrap(), String::new()));
        }
        if let Some((_, text)) = sections.last_mut() {
            *text += &format!("{line}\n");
        }
    }
    sections
}

/// Whether a configuration is valid, given that its secret files exist.
fn loads(text: &str) -> Result<(), String> {
    let Err(error) = load_with(text, &[]) else { return editor::validate(text) };
    let is_absent = |problem: &Problem| problem.key().ends_with("_file") && problem.to_string().contains("cannot read");
    if error.problems().iter().all(is_absent) { editor::validate(text) } else { Err(error.to_string()) }
}

/// Loads a configuration, or the `config` section of Helm values, whose other sections must be the chart's.
fn check(block: &str, is_about_helm: bool) -> Result<(), String> {
    let schema = std::fs::read_to_string(root().join("charts/rhio/values.schema.json")).unwrap();
    let schema: serde_json::Value = serde_json::from_str(&schema).unwrap();
    let sections = sections(block);
    let config = sections.iter().find(|(name, _)| *name == "config").map(|(_, text)| &text["config:".len()..]);
    let as_configuration = loads(block);
    let is_values = config.is_some() || is_about_helm && as_configuration.is_err();
    if !is_values || sections.is_empty() {
        return as_configuration;
    }
    if let Some(Err(error)) = granit_parser::Parser::new_from_str(block).find(Result::is_err) {
        return Err(error.to_string());
    }
    for (name, text) in &sections {
        let section = schema["properties"].get(*name).ok_or(format!("{name} is not a value of the chart"))?;
        // `nats` and `s3` are sections of both, so a broken configuration must not pass as values.
        let children = text.lines().filter_map(|line| Some(line.strip_prefix("  ")?.split_once(':')?.0));
        let mut children = children.filter(|child| child.starts_with(|c: char| c.is_ascii_alphabetic()));
        if section["additionalProperties"] == false
            && let Some(child) = children.find(|child| section["properties"].get(*child).is_none())
        {
            return Err(format!("{name}.{child} is not a value of the chart"));
        }
    }
    loads(config.unwrap_or_default())
}

#[test]
fn every_yaml_example_loads() {
    let (mut checked, mut failures) = (0, Vec::new());
    for path in ["README.md", "docs", "charts/rhio/README.md"].into_iter().flat_map(|path| pages(root().join(path))) {
        let page = std::fs::read_to_string(&path).unwrap();
        // The operator's tests check custom resources.
        for (line, block) in blocks(&page).into_iter().filter(|(_, block)| !block.starts_with("apiVersion: rhio.")) {
            checked += 1;
            if let Err(error) = check(&substituted(&block), page.to_lowercase().contains("helm")) {
                failures.push(format!("{}:{line}: {error}", path.display()));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(checked >= 15, "only {checked} examples were found");
    assert_eq!(load_with(include_str!("../../../../config.example.yaml"), &[]).unwrap().warnings, [""; 0]);
}

#[test]
fn a_broken_example_is_noticed() {
    for block in ["bind_prot: 1\n", "config:\n  bind_prot: 1\n", "nats:\n  endpont: a\n", "image: [\n", "- a\n"] {
        assert!(check(block, true).is_err() && check(block, false).is_err(), "{block}");
    }
}
