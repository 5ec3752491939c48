//! Reads typed values out of a tree, and collects everything that is wrong instead of stopping at the first error.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fmt::{self, Display};
use std::path::PathBuf;

use rhio_key::home::expand_with;
use rhio_key::redact;

use super::error::{Problem, Problems};
use super::given::Files;
use super::key_info::KeyInfo;
use super::tree::{Key, Node, Origin, Swallowed, Value};
use super::{mistakes, names, units};

/// Longest value that is parsed, in bytes.
pub(super) const MAX_PARSED: usize = 64 << 10;
/// Most characters of a word that are compared with known ones.
const MAX_COMPARED: usize = 128;

/// The context of one load, and the errors and warnings that it collects.
#[derive(Default)]
pub(super) struct Notes {
    /// Every declared key, for hints.
    pub keys: Vec<&'static KeyInfo>,
    pub file: Option<PathBuf>,
    /// What a path's `~` stands for.
    pub home: Option<PathBuf>,
    /// The default for `s3.region`, from the environment.
    pub aws_region: Option<String>,
    /// The default for `private_key_path`, which depends on the files that exist.
    pub default_key_file: Option<&'static str>,
    /// The working directory.
    pub folder: PathBuf,
    /// See [`crate::Overrides::service_dir`].
    pub service_dir: Option<PathBuf>,
    /// If set, secrets are read from here instead of the file system.
    pub files: Option<Files>,
    /// The files that secrets were read from.
    pub secret_files: RefCell<BTreeSet<PathBuf>>,
    pub problems: RefCell<Problems>,
    pub warnings: RefCell<Problems>,
    /// If set, it collects the path of every key that the decoder asks for.
    pub asked: Option<RefCell<BTreeSet<String>>>,
}

impl Notes {
    /// The path of a file or folder that has this name by default.
    pub fn default_path(&self, name: &str) -> PathBuf {
        self.service_dir.clone().unwrap_or_default().join(name)
    }

    pub fn problem(&self, origin: &Origin, key: &str, message: String) {
        self.problems.borrow_mut().push(Problem::new(self.file.as_ref(), origin, key, message));
    }

    pub fn warning(&self, origin: &Origin, key: &str, message: String) {
        self.warnings.borrow_mut().push(Problem::new(self.file.as_ref(), origin, key, message));
    }
}

/// A place in the configuration, to come back to after reading it.
#[derive(Clone)]
pub(super) struct At {
    pub origin: Origin,
    pub key: String,
}

/// Items with the places they were read from.
pub(super) type Located<T> = Vec<(At, T)>;

/// How another message refers to this place.
impl Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Origin::File(line) => write!(f, "{} in line {line}", self.key),
            Origin::Env(name) => write!(f, "{} from {name}", self.key),
            Origin::Flag(name) => write!(f, "{} from {name}", self.key),
        }
    }
}

/// A section: keys and values. [`Table::done`] reports the keys that were never read.
pub(super) struct Table<'a> {
    notes: &'a Notes,
    at: At,
    entries: &'a [(Key, Node)],
    asked: RefCell<Vec<&'static str>>,
}

/// A value at a key.
#[derive(Clone)]
pub(super) struct Item<'a> {
    notes: &'a Notes,
    at: At,
    node: &'a Node,
    secret: bool,
    /// A newline at the end is part of the value.
    verbatim: bool,
}

impl<'a> Table<'a> {
    /// Stands in for the absent section at `path`.
    pub fn empty(notes: &'a Notes, path: &str) -> Self {
        let at = At { origin: Origin::File(1), key: path.to_owned() };
        Self { notes, at, entries: &[], asked: RefCell::default() }
    }

    pub fn root(notes: &'a Notes, node: &'a Node) -> Option<Self> {
        let at = At { origin: node.origin.clone(), key: String::new() };
        match &node.value {
            Value::Map(entries) => Some(Self { notes, at, entries, asked: RefCell::default() }),
            Value::Null => Some(Self { notes, at, entries: &[], asked: RefCell::default() }),
            other => {
                let expected = "YAML with \"key: value\" lines, as in config.example.yaml";
                notes.problem(&node.origin, "", format!("found {}, expected {expected}", other.kind()));
                None
            }
        }
    }

    pub fn at(&self) -> &At {
        &self.at
    }

    pub fn notes(&self) -> &'a Notes {
        self.notes
    }

    /// The value of a key; `None` when it is not there or null.
    pub fn get(&self, key: &'static str) -> Option<Item<'a>> {
        if !self.asked.borrow().contains(&key) {
            self.asked.borrow_mut().push(key);
        }
        if let Some(asked) = &self.notes.asked {
            asked.borrow_mut().insert(self.path(key));
        }
        let (_, node) = self.entries.iter().find(|(entry, _)| entry.name == key)?;
        if matches!(node.value, Value::Null) {
            return None;
        }
        let at = At { origin: node.origin.clone(), key: self.path(key) };
        Some(Item { notes: self.notes, at, node, secret: false, verbatim: false })
    }

    /// The value of a key that must never be shown.
    pub fn get_secret(&self, key: &'static str) -> Option<Item<'a>> {
        self.get(key).map(|item| Item { secret: true, ..item })
    }

    /// Whether YAML took the whole value of a key for a comment or an anchor. That is reported as an error.
    pub fn is_swallowed(&self, key: &str) -> bool {
        let entry = self.entries.iter().find(|(entry, node)| entry.name == key && matches!(node.value, Value::Null));
        let Some((name, Node { swallowed: Some(swallowed), .. })) = entry else { return false };
        let message = format!("has no value, because {}; put the value in single quotes", cause(*swallowed));
        self.notes.problem(&name.origin, &self.path(key), message);
        true
    }

    /// Every key, whatever it is called, with its value, which must never be shown.
    pub fn all_secret(&self) -> Vec<(&'a str, Item<'a>)> {
        self.all(true)
    }

    fn all(&self, secret: bool) -> Vec<(&'a str, Item<'a>)> {
        self.report_duplicates(|_| true);
        let item = |(key, node): &'a (Key, Node)| {
            let at = At { origin: node.origin.clone(), key: self.path(self.name(key, node, false)) };
            (key.name.as_str(), Item { notes: self.notes, at, node, secret, verbatim: false })
        };
        self.entries.iter().map(item).collect()
    }

    /// Reports that a required key is absent.
    pub fn missing(&self, key: &str, expected: &str) {
        self.problem(format!("has no \"{key}\", expected {expected}"));
    }

    pub fn problem(&self, message: String) {
        self.notes.problem(&self.at.origin, &self.at.key, message);
    }

    /// Warns about this section.
    pub fn warning(&self, message: &str) {
        self.notes.warning(&self.at.origin, &self.at.key, message.to_owned());
    }

    /// Reports every key that was not asked for, or is repeated.
    pub fn done(self) {
        let asked = self.asked.borrow();
        self.report_duplicates(|name| asked.contains(&name));
        if self.entries.iter().all(|(key, _)| asked.contains(&key.name.as_str())) {
            return;
        }
        let is_legacy = |name: &str| self.notes.keys.iter().any(|key| key.is_legacy && key.path == self.path(name));
        let known: Vec<&str> = asked.iter().copied().filter(|key| !is_legacy(key)).collect();
        for (key, node) in self.entries.iter().filter(|(key, _)| !asked.contains(&key.name.as_str())) {
            // Guessing is slow, and of no use for a problem that is only counted.
            let guess = if self.notes.problems.borrow().is_full() { None } else { nearest(&key.name, &known) };
            let hint = match (names::run_together(&key.name, &known), guess) {
                (Some(start), _) => format!(" (write \"{start}: …\", with a colon and a space)"),
                (None, Some(guess)) => format!(" (did you mean \"{guess}\"?)"),
                (None, None) => String::new(),
            };
            let message = format!("is not a key in the configuration{hint}, expected one of {}", known.join(", "));
            self.notes.problem(&key.origin, &self.path(self.name(key, node, guess.is_some())), message);
        }
    }

    fn report_duplicates(&self, is_known: impl Fn(&str) -> bool) {
        let mut seen = HashMap::new();
        for (key, node) in self.entries.iter().filter(|(key, _)| is_known(&key.name)) {
            let before = match seen.insert(&key.name, &key.origin) {
                None => continue,
                Some(Origin::File(line)) => format!(" (first in line {line})"),
                Some(_) => String::new(),
            };
            let is_ours = self.asked.borrow().contains(&key.name.as_str());
            let name = if is_ours { &key.name } else { self.name(key, node, false) };
            let message = format!("is set a second time{before}, expected it once");
            self.notes.problem(&key.origin, &self.path(name), message);
        }
    }

    /// How a message names a key that was not asked for.
    fn name<'k>(&self, key: &'k Key, node: &Node, is_near_miss: bool) -> &'k str {
        let is_bare = matches!(node.value, Value::Null);
        let in_credentials = self.at.key.ends_with(".credentials") || self.at.key == "api";
        names::shown(&key.name, names::Context { is_bare, in_credentials, is_near_miss }, &self.notes.keys)
    }

    fn path(&self, key: &str) -> String {
        if self.at.key.is_empty() { key.to_owned() } else { format!("{}.{key}", self.at.key) }
    }
}

impl<'a> Item<'a> {
    /// A value that belongs to no section.
    pub fn detached(notes: &'a Notes, node: &'a Node) -> Self {
        let at = At { origin: node.origin.clone(), key: String::new() };
        Self { notes, at, node, secret: false, verbatim: false }
    }

    pub fn at(&self) -> &At {
        &self.at
    }

    pub fn problem(&self, message: String) {
        self.notes.problem(&self.at.origin, &self.at.key, message);
    }

    /// Reports a problem that leaves no usable value.
    pub fn reject<T>(&self, message: String) -> Option<T> {
        self.problem(message);
        None
    }

    pub fn warning(&self, message: &str) {
        self.notes.warning(&self.at.origin, &self.at.key, message.to_owned());
    }

    /// The same, with any newline at its end: removing one would change a node's network or key file.
    pub fn verbatim(self) -> Self {
        Self { verbatim: true, ..self }
    }

    /// A user name, password or token: any text, so nothing else would notice that YAML or a shell has altered it.
    pub fn credential(&self) -> Option<&'a str> {
        self.warn_if_cut();
        let text = self.text("text; put a value that starts with [ or { in single quotes")?;
        if matches!(&self.node.value, Value::Text { text: whole, .. } if whole.len() > text.len()) {
            self.warning("ends in a newline, which rhio removed; create the value without one (echo -n)");
        }
        self.warn_if_odd(text);
        Some(text)
    }

    pub fn warn_if_cut(&self) {
        if let Some(swallowed) = self.node.swallowed {
            self.warning(&format!("may be incomplete, because {}; put the value in single quotes", cause(swallowed)));
        }
    }

    pub fn notes(&self) -> &'a Notes {
        self.notes
    }

    pub fn warn_if_odd(&self, text: &str) {
        if let Some(cause) = mistakes::in_value(text) {
            self.warning(&format!("is used as written, but it {cause}"));
        }
    }

    pub fn table(&self, expected: &str) -> Option<Table<'a>> {
        let Value::Map(entries) = &self.node.value else { return self.unexpected(expected) };
        Some(Table { notes: self.notes, at: self.at.clone(), entries, asked: RefCell::default() })
    }

    /// The keys and values of a section whose keys the user chooses.
    pub fn entries(&self, expected: &str) -> Vec<(&'a str, Item<'a>)> {
        self.table(expected).map(|table| table.all(self.secret)).unwrap_or_default()
    }

    pub fn value(&self) -> &'a Value {
        &self.node.value
    }

    pub fn list(&self, expected: &str) -> Vec<Item<'a>> {
        let Value::List(nodes) = &self.node.value else {
            let expected = format!("{expected}, written as [a, b] or one \"- \" line each");
            return self.unexpected(&expected).unwrap_or_default();
        };
        let item = |(i, node): (usize, &'a Node)| {
            let at = At { origin: node.origin.clone(), key: format!("{}[{i}]", self.at.key) };
            Item { notes: self.notes, at, node, secret: self.secret, verbatim: false }
        };
        nodes.iter().enumerate().map(item).collect()
    }

    /// A path, which may begin with `~/` and is not a key.
    pub fn path(&self, expected: &str) -> Option<PathBuf> {
        if let Value::Text { text, .. } = &self.node.value
            && let Err(why) = redact::check_path(text.as_ref())
        {
            return self.reject(format!("the value {why}, expected {expected}"));
        }
        let service_dir = self.notes.service_dir.as_deref().filter(|_| matches!(self.at.origin, Origin::File(_)));
        self.parse(expected, |text| match service_dir {
            _ if text.trim().is_empty() => Err("is empty"),
            Some(dir) => expand_with(text.into(), Some(dir)).map(|path| dir.join(path)),
            None => expand_with(text.into(), self.notes.home.as_deref()),
        })
    }

    /// The text as written; empty for a list or a section.
    pub fn raw_text(&self) -> &'a str {
        if let Value::Text { text, .. } = &self.node.value { text } else { "" }
    }

    pub fn is_text(&self) -> bool {
        matches!(self.node.value, Value::Text { .. })
    }

    /// The text, without the newline that a block scalar, `echo` or a mounted Secret leaves at its end.
    fn text(&self, expected: &str) -> Option<&'a str> {
        let Value::Text { text, plain } = &self.node.value else { return self.unexpected(expected) };
        if *plain && matches!(self.at.origin, Origin::File(_)) && mistakes::has_typographic_quotes(text) {
            let message = "is in typographic quotes, which YAML reads as part of the value; use straight quotes (\")";
            return self.reject(message.into());
        }
        Some(if self.verbatim { text.as_str() } else { text.trim_end_matches(['\n', '\r']) })
    }

    /// Text that a function turns into a value or says why not. Padding is ignored where it makes the value invalid.
    pub fn parse<T, E: Display>(&self, expected: &str, parse: impl Fn(&str) -> Result<T, E>) -> Option<T> {
        let text = self.text(expected)?;
        if text.len() > MAX_PARSED {
            return self.reject(format!("is longer than {MAX_PARSED} bytes, expected {expected}"));
        }
        let read = |text: &str| parse(text).inspect(|_| self.warn_if_odd(text));
        let trimmed = mistakes::trim(text);
        match read(text).or_else(|why| if trimmed == text { Err(why) } else { read(trimmed) }) {
            Ok(value) => Some(value),
            Err(why) => {
                let cause = mistakes::in_value(trimmed).map(|cause| format!(" (it {cause})")).unwrap_or_default();
                self.reject(format!("{} {why}{cause}, expected {expected}", self.shown(text)))
            }
        }
    }

    /// A whole number, quoted or not.
    pub fn number(&self, min: u64, max: u64, what: &str) -> Option<u64> {
        self.parse(&format!("{what} from {min} to {max}"), |text| units::integer(text, min, max))
    }

    /// Never quotes the value: what stands in place of a list or a section may be a secret.
    fn unexpected<T>(&self, expected: &str) -> Option<T> {
        if let Value::Map(entries) = &self.node.value
            && let [(key, Node { value: Value::Null, .. })] = entries.as_slice()
            && mistakes::starts_with_variable(&format!("{{{}}}", key.name))
        {
            return self.reject(mistakes::UNQUOTED_VARIABLE.into());
        }
        self.reject(format!("found {}, expected {expected}", self.node.value.kind()))
    }

    fn shown(&self, text: &str) -> String {
        let quoted = if self.secret { None } else { redact::quotable(text) };
        quoted.map_or_else(|| "the value".into(), |text| format!("{text:?}"))
    }
}

fn cause(swallowed: Swallowed) -> &'static str {
    match swallowed {
        Swallowed::Anchor(_) => "YAML reads the word that starts with \"&\" as an anchor",
        Swallowed::Comment => "YAML reads the text from \"#\" on as a comment",
    }
}

/// The candidate that a mistyped word most likely means: at most two edits away, or one for short ones.
pub(super) fn nearest<'c>(word: &str, candidates: &[&'c str]) -> Option<&'c str> {
    let limit = if word.len() <= 4 { 1 } else { 2 };
    let word: String = word.chars().take(MAX_COMPARED).collect();
    let close = candidates.iter().map(|candidate| (strsim::osa_distance(&word, candidate), *candidate));
    close.filter(|(distance, _)| *distance <= limit).min().map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typing_mistake_finds_its_word() {
        assert_eq!(nearest("bind_prot", &["bind_port", "http_bind_port"]), Some("bind_port"));
        assert_eq!(nearest("endpoin", &["endpoint", "region"]), Some("endpoint"));
        assert_eq!(nearest("s4", &["s3", "nats"]), Some("s3"));
        assert_eq!(nearest("colour", &["endpoint", "region"]), None);
    }
}
