//! YAML as a tree in which every node knows where it was written.
//!
//! A configuration is put together from a file, environment variables and options, and an error must name the one that
//! is at fault. So this keeps the parser's positions and the scalars' exact text, which deserialising straight into
//! structs would lose, and leaves types to the tree's reader.

use std::collections::{HashMap, HashSet};

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, Span};

// Limits on a text with its aliases expanded, far beyond any real configuration. Every copy counts: one for an anchor,
// and one for each alias.

/// Most keys and values.
const MAX_NODES: usize = 200_000;
/// Most bytes in keys and values.
const MAX_BYTES: usize = 16 << 20;
/// Most levels of lists and mappings. It bounds every recursion over a tree.
const MAX_DEPTH: usize = 32;

const NULLS: [&str; 4] = ["~", "null", "Null", "NULL"];

/// Where a value was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The configuration file, at this line (the first is 1).
    File(usize),
    /// The environment variable of this name.
    Env(String),
    /// The command line option of this name, with its dashes.
    Flag(&'static str),
}

/// A value and where it was written.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub origin: Origin,
    pub value: Value,
    /// Syntax next to the value that may have been meant as part of it.
    pub swallowed: Option<Swallowed>,
    /// Whether nothing is written, not even `null`.
    pub is_blank: bool,
}

impl Node {
    pub fn new(origin: Origin, value: Value) -> Self {
        Self { origin, value, swallowed: None, is_blank: false }
    }

    /// An anchor that an alias refers to is intended.
    fn clear_used_anchors(&mut self, used: &HashSet<usize>) {
        self.swallowed.take_if(|swallowed| matches!(swallowed, Swallowed::Anchor(id) if used.contains(id)));
        match &mut self.value {
            Value::List(items) => items.iter_mut().for_each(|item| item.clear_used_anchors(used)),
            Value::Map(entries) => entries.iter_mut().for_each(|(_, node)| node.clear_used_anchors(used)),
            Value::Null | Value::Text { .. } => {}
        }
    }
}

/// Text that YAML does not count as part of an unquoted value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Swallowed {
    /// `&word` before it, which no alias refers to.
    Anchor(usize),
    /// `#word` after it or in its place.
    Comment,
}

/// A key of a mapping and where it was written.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub name: String,
    pub origin: Origin,
}

/// What YAML knows, scalars as text.
#[derive(Clone, Debug)]
pub(super) enum Value {
    Null,
    Text {
        text: String,
        /// Neither quoted nor tagged.
        plain: bool,
    },
    List(Vec<Node>),
    /// A key may be repeated: only the reader knows whether a message may name it.
    Map(Vec<(Key, Node)>),
}

impl Value {
    /// For messages: what was found, without its content.
    pub fn kind(&self) -> &'static str {
        match self {
            Value::Null => "nothing",
            Value::Text { .. } => "a single value",
            Value::List(_) => "a list",
            Value::Map(_) => "a section with keys",
        }
    }
}

/// Text that is no YAML, or YAML of a kind that a configuration does not use.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SyntaxError {
    /// The line, counted from 1.
    pub line: usize,
    pub message: String,
}

/// Reads one YAML document. `origin` says where the node in a given line comes from. An empty text is null.
pub(super) fn parse(text: &str, origin: impl Fn(usize) -> Origin) -> Result<Node, SyntaxError> {
    let options = granit_parser::options! { emit_comments: false };
    let parser = Parser::new_from_str_with_options(text, options);
    let mut builder =
        Builder { text, parser, origin, anchors: HashMap::new(), aliased: HashSet::new(), used: Size::default() };
    let mut root = None;
    while let Some((event, span)) = builder.next()? {
        match event {
            Event::DocumentStart { .. } if root.is_some() => {
                return Err(at(&span, "a second YAML document begins here, expected only one"));
            }
            Event::StreamStart { .. }
            | Event::StreamEnd { .. }
            | Event::DocumentStart { .. }
            | Event::DocumentEnd { .. } => {}
            event => root = Some(builder.node(event, &span, 0)?),
        }
    }
    let mut root = root.unwrap_or_else(|| Node::new((builder.origin)(1), Value::Null));
    root.clear_used_anchors(&builder.aliased);
    Ok(root)
}

fn at(span: &Span, message: impl Into<String>) -> SyntaxError {
    SyntaxError { line: span.start.line(), message: message.into() }
}

/// Whether a tag is one of YAML's own, such as `!!str`.
fn is_core_tag(tag: &str) -> bool {
    matches!(tag.strip_prefix("tag:yaml.org,2002:"), Some("str" | "int" | "float" | "bool" | "null"))
}

struct Builder<'a, F> {
    text: &'a str,
    parser: Parser<'a, granit_parser::StrInput<'a>>,
    origin: F,
    anchors: HashMap<usize, (Node, Size)>,
    aliased: HashSet<usize>,
    used: Size,
}

/// What a tree counts towards the limits.
#[derive(Clone, Copy, Default)]
struct Size {
    nodes: usize,
    bytes: usize,
    depth: usize,
}

impl Size {
    fn of(node: &Node) -> Self {
        let parent = |children: Self| Self { nodes: children.nodes + 1, depth: children.depth + 1, ..children };
        match &node.value {
            Value::Null => Self::of_text(""),
            Value::Text { text, .. } => Self::of_text(text),
            Value::List(items) => parent(items.iter().map(Self::of).fold(Self::default(), Self::and)),
            Value::Map(entries) => {
                let sizes = entries.iter().map(|(key, node)| Self::of_text(&key.name).and(Self::of(node)));
                parent(sizes.fold(Self::default(), Self::and))
            }
        }
    }

    fn of_text(text: &str) -> Self {
        Self { nodes: 1, bytes: text.len(), depth: 0 }
    }

    /// Two trees side by side.
    fn and(self, other: Self) -> Self {
        Self { nodes: self.nodes + other.nodes, bytes: self.bytes + other.bytes, depth: self.depth.max(other.depth) }
    }
}

impl<'a, F: Fn(usize) -> Origin> Builder<'a, F> {
    fn next(&mut self) -> Result<Option<(Event<'a>, Span)>, SyntaxError> {
        self.parser.next().transpose().map_err(|error| {
            let cause = match error.kind() {
                // The character may be part of a secret.
                ErrorKind::UnexpectedCharacter { .. } => "unexpected character".to_owned(),
                _ => error.info().replace(char::is_control, " "),
            };
            let remedy = "check the indentation and brackets, and put a value with special characters in single quotes";
            SyntaxError { line: error.marker().line(), message: format!("is not valid YAML: {cause}; {remedy}") }
        })
    }

    /// The source text of an event. The parser reports a missing value as `~`, too.
    fn written(&self, span: &Span) -> &'a str {
        let offsets = span.start.byte_offset().zip(span.end.byte_offset());
        offsets.and_then(|(start, end)| self.text.get(start..end)).unwrap_or_default()
    }

    /// Whether a `#` with no space after it follows a key or a value.
    fn is_before_comment(&self, span: &Span) -> bool {
        let rest = span.end.byte_offset().and_then(|end| self.text.get(end..)).unwrap_or_default();
        let comment = rest.trim_start_matches([':', ' ', '\t']).strip_prefix('#');
        comment.is_some_and(|comment| comment.starts_with(|c: char| !c.is_whitespace()))
    }

    /// The next event inside of a list or a mapping, which the parser never leaves open.
    fn inside(&mut self, start: &Span) -> Result<(Event<'a>, Span), SyntaxError> {
        self.next()?.ok_or_else(|| at(start, "is not valid YAML: it ends too early"))
    }

    /// Counts a tree that is about to be built or copied below `depth` levels.
    fn count(&mut self, size: Size, depth: usize, span: &Span) -> Result<(), SyntaxError> {
        self.used = self.used.and(Size { depth: depth + size.depth, ..size });
        let excess = match self.used {
            Size { nodes, .. } if nodes > MAX_NODES => format!("{MAX_NODES} values"),
            Size { bytes, .. } if bytes > MAX_BYTES => format!("{} MiB of text", MAX_BYTES >> 20),
            Size { depth, .. } if depth > MAX_DEPTH => format!("{MAX_DEPTH} levels of nesting"),
            _ => return Ok(()),
        };
        Err(at(span, format!("is too large: it has more than {excess}, with its aliases expanded")))
    }

    fn node(&mut self, event: Event<'a>, span: &Span, depth: usize) -> Result<Node, SyntaxError> {
        let collection = Size { nodes: 1, bytes: 0, depth: 1 };
        let (value, anchor) = match event {
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                self.count(Size::of_text(&text), depth, span)?;
                if tag.as_ref().is_some_and(|tag| !is_core_tag(&tag.to_string())) {
                    let cause =
                        "a value starts with \"!\", which YAML reads as a tag, and rhio supports no custom tags";
                    return Err(at(span, format!("{cause}; put the value in single quotes")));
                }
                let plain = matches!(style, ScalarStyle::Plain { .. }) && tag.is_none();
                let null = plain && (text.is_empty() || NULLS.contains(&&*text));
                (if null { Value::Null } else { Value::Text { text: text.into_owned(), plain } }, anchor)
            }
            Event::SequenceStart { anchor_id: anchor, .. } => {
                self.count(collection, depth, span)?;
                (self.list(span, depth + 1)?, anchor)
            }
            Event::MappingStart { anchor_id: anchor, .. } => {
                self.count(collection, depth, span)?;
                (self.map(span, depth + 1)?, anchor)
            }
            Event::Alias { anchor_id: anchor, .. } => {
                self.aliased.insert(anchor);
                let incomplete = || at(span, "an alias is inside the anchor that it refers to; move it out");
                self.count(self.anchors.get(&anchor).ok_or_else(incomplete)?.1, depth, span)?;
                return self.anchors.get(&anchor).map(|(node, _)| node.clone()).ok_or_else(incomplete);
            }
            _ => return Err(at(span, "is not valid YAML: expected a value")),
        };
        let mut node = Node::new((self.origin)(span.start.line()), value);
        node.is_blank = matches!(node.value, Value::Null) && !NULLS.contains(&self.written(span));
        if matches!(node.value, Value::Text { plain: true, .. }) && self.is_before_comment(span) {
            node.swallowed = Some(Swallowed::Comment);
        }
        if anchor != 0 {
            if matches!(node.value, Value::Null | Value::Text { plain: true, .. }) {
                node.swallowed = Some(Swallowed::Anchor(anchor));
            }
            let size = Size::of(&node);
            self.count(size, depth, span)?;
            self.anchors.insert(anchor, (node.clone(), size));
        }
        Ok(node)
    }

    fn list(&mut self, start: &Span, depth: usize) -> Result<Value, SyntaxError> {
        let mut items = Vec::new();
        loop {
            match self.inside(start)? {
                (Event::SequenceEnd { .. }, _) => return Ok(Value::List(items)),
                (event, span) => items.push(self.node(event, &span, depth)?),
            }
        }
    }

    fn map(&mut self, start: &Span, depth: usize) -> Result<Value, SyntaxError> {
        let mut entries: Vec<(Key, Node)> = Vec::new();
        let mut merged: Vec<Vec<(Key, Node)>> = Vec::new();
        loop {
            let (name, span) = match self.inside(start)? {
                (Event::MappingEnd { .. }, _) => break,
                (Event::Scalar { value: name, style: ScalarStyle::Plain { .. }, .. }, span) if name == "<<" => {
                    let (event, _) = self.inside(start)?;
                    merged.extend(merge(self.node(event, &span, depth)?).ok_or_else(|| {
                        at(&span, "\"<<\" merges a section: expected an alias such as *base, or a list of them")
                    })?);
                    continue;
                }
                (Event::Scalar { value: name, .. }, span) => (name.into_owned(), span),
                (_, span) => {
                    let fix = "render {{ templates }}, and quote values that start with {";
                    return Err(at(&span, format!("a key is a list or a section, expected plain text; {fix}")));
                }
            };
            let origin = (self.origin)(span.start.line());
            self.count(Size::of_text(&name), depth, &span)?;
            let (event, value_span) = self.inside(start)?;
            let mut node = self.node(event, &value_span, depth)?;
            if matches!(node.value, Value::Null) && self.is_before_comment(&span) {
                node.swallowed = Some(Swallowed::Comment);
            }
            entries.push((Key { name, origin }, node));
        }
        // What is written here goes before what is taken over, and that in its order.
        let mut taken = HashSet::new();
        let mut counted = 0;
        for section in merged {
            taken.extend(entries.iter().skip(counted).map(|(key, _)| key.name.clone()));
            counted = entries.len();
            entries.extend(section.into_iter().filter(|(key, _)| !taken.contains(&key.name)));
        }
        Ok(Value::Map(entries))
    }
}

/// The sections that a merge key brings: one, or several.
fn merge(node: Node) -> Option<Vec<Vec<(Key, Node)>>> {
    match node.value {
        Value::Map(entries) => Some(vec![entries]),
        Value::List(items) => {
            items.into_iter().map(|item| if let Value::Map(all) = item.value { Some(all) } else { None }).collect()
        }
        Value::Null | Value::Text { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Node, SyntaxError> {
        parse(text, Origin::File)
    }

    fn entries(node: Node) -> Vec<(Key, Node)> {
        match node.value {
            Value::Map(entries) => entries,
            other => panic!("expected a mapping, found {}", other.kind()),
        }
    }

    #[test]
    fn keys_and_values_know_their_lines() {
        let root = entries(read("# a comment\na: 1\nb:\n  - x\n  - {c: \"y\"}\n").unwrap());
        assert_eq!(root[0].0.origin, Origin::File(2));
        let Value::List(items) = &root[1].1.value else { panic!("b is a list") };
        assert_eq!(items[0].origin, Origin::File(4));
        assert_eq!(items[1].origin, Origin::File(5));
    }

    #[test]
    fn scalars_keep_their_exact_text_and_whether_they_were_quoted() {
        let root = entries(read("a: 0123\nb: \"0123\"\nc: ~\nd: !!str 7\ne: 1e5\n").unwrap());
        let text = |i: usize| match &root[i].1.value {
            Value::Text { text, plain } => Some((text.as_str(), *plain)),
            _ => None,
        };
        assert_eq!(text(0), Some(("0123", true)));
        assert_eq!(text(1), Some(("0123", false)));
        assert_eq!(text(2), None);
        assert_eq!(text(3), Some(("7", false)));
        assert_eq!(text(4), Some(("1e5", true)));
    }

    #[test]
    fn an_alias_stands_for_what_it_names() {
        let root = entries(read("a: &x [1, 2]\nb: *x\n").unwrap());
        assert!(matches!(&root[1].1.value, Value::List(items) if items.len() == 2));
    }

    #[test]
    fn a_merge_key_takes_over_what_is_not_written_there() {
        let text = "a: &a {x: 1, y: 1}\nb: &b {x: 2, z: 2}\nc: {<<: *a, y: 3}\nd:\n  y: 4\n  <<: [*b, *a]\n\"<<\": 5\n";
        let root = entries(read(text).unwrap());
        let section = |i: usize| {
            let text = |node: &Node| match &node.value {
                Value::Text { text, .. } => text.clone(),
                other => other.kind().to_owned(),
            };
            let all = entries(root[i].1.clone()).into_iter().map(|(key, node)| key.name + &text(&node));
            all.collect::<Vec<_>>().join(" ")
        };
        assert_eq!((section(2).as_str(), section(3).as_str()), ("y3 x1", "y4 x2 z2"));
        assert_eq!((root[4].0.name.as_str(), root.len()), ("<<", 5));
        let error = read("a: 1\nb: {<<: 5}\n").unwrap_err();
        assert!(error.line == 2 && error.message.contains("*base"), "{error:?}");
    }

    #[test]
    fn broken_text_and_several_documents_are_errors_with_a_line() {
        assert_eq!(read("a: 1\nb: [1, 2\nc: 3\n").unwrap_err().line, 3);
        assert_eq!(read("a: 1\n---\nb: 1\n").unwrap_err().line, 2);
        assert_eq!(read("a: 1\n[b]: 1\n").unwrap_err().line, 2);
    }

    #[test]
    fn nested_aliases_cannot_grow_without_bound() {
        let mut text = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
        for i in 1..9 {
            let list = vec![format!("*a{}", i - 1); 10].join(", ");
            text.push_str(&format!("a{i}: &a{i} [{list}]\n"));
        }
        assert!(read(&text).unwrap_err().message.contains("more than"));
    }

    #[test]
    fn nothing_at_all_is_null() {
        assert!(matches!(read("").unwrap().value, Value::Null));
        assert!(matches!(read("# only a comment\n").unwrap().value, Value::Null));
    }
}
