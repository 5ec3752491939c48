//! Reads the intact parts of an invalid file, so that a command can still reach a daemon that loaded an earlier version.

use std::path::Path;

use crate::error::Problem;
use crate::given::{Environment, Overrides};
use crate::reader::nearest;
use crate::sections::root::Config;
use crate::source;
use crate::tree::{self, Node, Origin, Value};

/// More than a valid file has. The text is parsed once for each block.
const MAX_BLOCKS: usize = 64;

/// An invalid configuration, with defaults in place of its errors. No daemon may run with it.
pub struct Salvaged {
    /// The values. Use only those that are [intact](Self::is_intact).
    pub config: Config,
    /// The names of the keys that have an error or were left out, as written.
    damaged: Vec<String>,
}

impl Salvaged {
    /// Whether no error concerns this top-level key, or a misspelling of it.
    pub fn is_intact(&self, key: &str) -> bool {
        !self.damaged.iter().any(|name| nearest(name, &[key]).is_some())
    }
}

/// `None` if nothing in the file is readable, or a variable or an option is invalid.
pub fn salvage(overrides: &Overrides, environment: &Environment) -> Option<Salvaged> {
    let folder = Path::new("");
    // A pipe cannot be read a second time.
    let file = source::find(overrides, environment, folder).filter(|file| file.is_file())?;
    let (text, _) = source::read_optional(Some(&file)).ok()?;
    let mut damaged = Vec::new();
    let mut root = parse_section(&text).or_else(|| parse_valid_blocks(&text, &mut damaged))?;
    let notes = source::notes(Some(file), overrides, environment, folder);
    let config = source::decode(&notes, &mut root, overrides, environment);
    let problems = notes.problems.into_inner().into_vec();
    // Every level counts, because wrong indentation moves a top-level key into a section.
    damaged.extend(problems.iter().flat_map(|problem| problem.key().split('.')).filter_map(first_word));
    problems.iter().all(Problem::is_in_file).then_some(Salvaged { config, damaged })
}

fn parse_section(text: &str) -> Option<Node> {
    tree::parse(text, Origin::File).ok().filter(|node| matches!(node.value, Value::Map(_)))
}

/// Leaves out each block that has a syntax error. A block is a top-level key with the lines below it.
fn parse_valid_blocks(text: &str, damaged: &mut Vec<String>) -> Option<Node> {
    let is_content = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let lines: Vec<_> = text.lines().filter(is_content).collect();
    let blocks: Vec<_> = lines.chunk_by(|_, next| next.starts_with([' ', '\t', '-', '}', ']'])).collect();
    if blocks.len() > MAX_BLOCKS {
        return None;
    }
    let mut valid = String::new();
    for block in blocks {
        // Parsed with the earlier blocks, whose anchors it may use.
        let extended = format!("{valid}{}\n", block.join("\n"));
        match parse_section(&extended) {
            Some(_) => valid = extended,
            None => damaged.extend(block.iter().copied().filter_map(first_word)),
        }
    }
    parse_section(&valid)
}

fn first_word(text: &str) -> Option<String> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').find(|word| !word.is_empty()).map(str::to_owned)
}
