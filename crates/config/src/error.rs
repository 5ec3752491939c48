//! What is wrong with a configuration, and where.

use std::fmt;
use std::path::PathBuf;

use super::tree::Origin;

/// Most errors that are reported, and most warnings. An alias can repeat one mistake many thousand times.
const MAX_PROBLEMS: usize = 50;

/// One thing that is wrong, in one line: place, key, what was found and what was expected. Never shows a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    place: String,
    line: usize,
    key: String,
    message: String,
}

impl Problem {
    pub(super) fn new(file: Option<&PathBuf>, origin: &Origin, key: &str, message: String) -> Self {
        let (place, line) = match origin {
            Origin::File(line) => {
                let name = file.map_or_else(|| "config.yaml".into(), |path| path.display().to_string());
                (format!("{name}:{line}"), *line)
            }
            Origin::Env(name) => (name.clone(), usize::MAX),
            Origin::Flag(name) => ((*name).to_owned(), usize::MAX),
        };
        Self { place, line, key: key.to_owned(), message }
    }

    /// Something about a file as a whole: missing, unreadable.
    pub(super) fn about_file(path: &std::path::Path, message: String) -> Self {
        Self { place: path.display().to_string(), line: 0, key: String::new(), message }
    }

    /// Whether it is about the file rather than a variable or an option.
    pub(super) fn is_in_file(&self) -> bool {
        self.line != usize::MAX
    }

    /// The file and line (`config.yaml:12`), the environment variable or the option that it is about.
    pub fn place(&self) -> &str {
        &self.place
    }

    /// The key's full path, like `publish.nats_subjects[0].subject`; empty when it is about the file as a whole.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// What was found and what was expected.
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.key.is_empty() {
            write!(f, "{}: {}", self.place, self.message)
        } else {
            write!(f, "{}: {}: {}", self.place, self.key, self.message)
        }
    }
}

/// The first problems that are found, and a count of the others.
#[derive(Default)]
pub(super) struct Problems {
    first: Vec<Problem>,
    omitted: usize,
}

impl Problems {
    pub fn push(&mut self, problem: Problem) {
        if self.is_full() { self.omitted += 1 } else { self.first.push(problem) }
    }

    /// Whether further ones are only counted.
    pub fn is_full(&self) -> bool {
        self.first.len() >= MAX_PROBLEMS
    }

    /// Those that are kept, and a last one that counts the others.
    pub fn into_vec(mut self) -> Vec<Problem> {
        if self.omitted > 0 {
            let message = format!("at least {} more problems are not shown", self.omitted);
            self.first.push(Problem { place: "configuration".into(), line: usize::MAX, key: String::new(), message });
        }
        self.first
    }
}

/// A configuration that cannot be used. Displays one line per problem; the process ends with status 2.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", problems.iter().map(Problem::to_string).collect::<Vec<_>>().join("\n"))]
pub struct ConfigError {
    problems: Vec<Problem>,
}

impl ConfigError {
    pub(super) fn new(mut problems: Vec<Problem>) -> Self {
        problems.sort_by_key(|problem| problem.line);
        Self { problems }
    }

    /// The problems that were found, up to a limit: those of the file first and by line.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }
}
