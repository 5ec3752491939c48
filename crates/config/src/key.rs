//! Declares keys, and reads them from a section.

use crate::key_info::{KeyInfo, Role, Syntax, WhenEmpty};
use crate::reader::{At, Item, Notes, Table};
use crate::tree::{Node, Origin, Value};
use crate::types::Type;

/// Defines a constant for each key, and a list of them in the order of the reference page.
///
/// The doc comments are output: they describe the keys in the reference and in the schemas.
macro_rules! keys {
    (pub $list:ident; $($(#[doc = $doc:literal])* $vis:vis $name:ident: $type:ty = $key:expr;)*) => {
        $($vis const $name: $type = $key.description(concat!($($doc),*));)*
        pub const $list: &[$crate::key_info::KeyInfo] = &[$($name.info),*];
    };
}
pub(crate) use keys;

/// A key whose value decodes to a `T`. Errors are recorded in the section's [`Notes`].
pub struct Key<T: 'static = ()> {
    pub info: KeyInfo,
    /// `None` for a [`raw`] key.
    decoder: Option<&'static dyn Type<T>>,
    is_secret: bool,
}

/// A key that its type decodes.
pub const fn key<T>(path: &'static str, decoder: &'static dyn Type<T>) -> Key<T> {
    Key { info: raw(path, decoder).info, decoder: Some(decoder), is_secret: false }
}

/// A section, or a key that can only be decoded together with others.
pub const fn raw(path: &'static str, syntax: &'static dyn Syntax) -> Key {
    let info = KeyInfo {
        path,
        syntax,
        description: "",
        default: None,
        default_doc: None,
        is_required: false,
        is_legacy: false,
        grants_access: false,
        when_empty: WhenEmpty::Unset,
        declared_role: None,
    };
    Key { info, decoder: None, is_secret: false }
}

impl<T> Key<T> {
    pub const fn description(mut self, markdown: &'static str) -> Self {
        self.info.description = markdown.trim_ascii();
        self
    }

    /// Sets the default, which is decoded like a value in the file.
    pub const fn default(mut self, literal: &'static str) -> Self {
        self.info.default = Some(literal);
        self
    }

    /// Describes what applies without the key. Decoding is unaffected.
    pub const fn default_doc(mut self, markdown: &'static str) -> Self {
        self.info.default_doc = Some(markdown);
        self
    }

    pub const fn required(mut self) -> Self {
        self.info.is_required = true;
        self
    }

    pub const fn legacy(mut self) -> Self {
        self.info.is_legacy = true;
        self
    }

    /// Keeps the value out of error messages, and gives it [`Role::Secret`].
    pub const fn secret(mut self) -> Self {
        self.is_secret = true;
        self.role(Role::Secret)
    }

    pub const fn role(mut self, role: Role) -> Self {
        self.info.declared_role = Some(role);
        self
    }

    /// See [`KeyInfo::grants_access`].
    pub const fn grants_access(mut self) -> Self {
        self.info.grants_access = true;
        self
    }

    /// For a key that restricts something: see [`WhenEmpty::Refused`].
    pub const fn needs_value(mut self) -> Self {
        self.info.when_empty = WhenEmpty::Refused;
        self
    }

    /// For a list of readers: see [`WhenEmpty::Nobody`].
    pub const fn nobody_if_empty(mut self) -> Self {
        self.info.when_empty = WhenEmpty::Nobody;
        self
    }

    pub fn name(&self) -> &'static str {
        self.info.name()
    }

    /// The configured value if it is valid, else the declared default.
    pub fn get(&self, table: &Table) -> Option<T> {
        self.configured(table).or_else(|| self.default_value())
    }

    /// [`Self::get`] for a key that has a declared default, or is empty by default.
    pub fn value(&self, table: &Table) -> T
    where
        T: Default,
    {
        self.get(table).unwrap_or_default()
    }

    /// The configured value, if it is valid.
    pub fn configured(&self, table: &Table) -> Option<T> {
        self.decode(&self.item(table)?)
    }

    /// The undecoded value. Reports a required key that is missing.
    pub fn item<'a>(&self, table: &Table<'a>) -> Option<Item<'a>> {
        let item = if self.is_secret { table.get_secret(self.name()) } else { table.get(self.name()) };
        if item.is_none() && self.info.is_required {
            table.missing(self.name(), &self.info.syntax.expected());
        }
        item
    }

    pub fn decode(&self, item: &Item) -> Option<T> {
        self.decoder?.parse_item(item)
    }

    pub(crate) fn default_value(&self) -> Option<T> {
        let text = self.info.default?.to_owned();
        let node = Node::new(Origin::File(0), Value::Text { text, plain: false });
        let value = self.decode(&Item::detached(&Notes::default(), &node));
        debug_assert!(value.is_some(), "the default of {} is invalid", self.info.path);
        value
    }

    /// The place of the value, or of the section if the key is absent.
    pub fn at(&self, table: &Table) -> At {
        table.get(self.name()).as_ref().map_or(table.at(), Item::at).clone()
    }

    /// Reports an error at this key.
    pub fn problem(&self, table: &Table, message: String) {
        let at = self.at(table);
        table.notes().problem(&at.origin, &at.key, message);
    }

    /// The undecoded elements of a list.
    pub fn items<'a>(&self, table: &Table<'a>) -> Vec<Item<'a>> {
        self.item(table).map(|item| item.list(&self.info.syntax.expected())).unwrap_or_default()
    }
}

impl Key {
    /// The section under this key.
    pub fn section<'a>(&self, parent: &Table<'a>) -> Option<Table<'a>> {
        let item = self.item(parent)?;
        let children = parent.notes().keys.iter().filter(|key| key.parent() == self.info.path && !key.is_legacy);
        let names: Vec<_> = children.map(|key| key.name()).collect();
        let mut expected = self.info.syntax.expected();
        if !names.is_empty() {
            expected += &format!(" with \"key: value\" lines for {}", names.join(", "));
        }
        item.table(&expected)
    }

    /// The section under this key, or an empty one, in which every key has its default.
    pub fn section_or_empty<'a>(&self, parent: &Table<'a>) -> Table<'a> {
        self.section(parent).unwrap_or_else(|| Table::empty(parent.notes(), self.info.path))
    }

    /// Warns if this obsolete key is set.
    pub fn ignore(&self, table: &Table, why: &str) {
        if let Some(item) = self.item(table) {
            item.warning(&format!("has no effect and can be removed: {why}"));
        }
    }
}
