//! A key's declaration without its Rust type. Variables, error hints, the reference and the schemas derive from it.

use serde_json::Value;

/// How a value is written.
pub trait Syntax {
    /// The end of an error message, after "expected".
    fn expected(&self) -> String;

    /// The JSON Schema of its canonical notation. `children` is the schema of an object with the keys declared below it.
    fn schema(&self, children: Value) -> Value;

    /// Whether it is a single value rather than a list or a section.
    fn is_scalar(&self) -> bool {
        true
    }

    /// The role of a key with this syntax, unless the key declares another.
    fn role(&self) -> Role {
        Role::Setting
    }
}

/// What a value gives access to. The operator decides by it what `extraConfig` may contain.
///
/// No key names a command. One that did would need a role of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Neither a secret nor a path.
    Setting,
    /// A secret in its inline form.
    Secret,
    /// URLs, in which a user might put credentials.
    Url,
    /// A URL that is a secret if it has credentials. It has a `_file` form.
    SecretUrl,
    /// A file that is read and may hold a secret. This is the default for a path.
    File,
    /// A PEM file with trusted certificates.
    CaFile,
    /// Folders whose files are imported, published or written.
    Folder,
}

/// How a key can be set besides in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// By a variable, whose text is taken literally.
    Text,
    /// By a variable that holds YAML or JSON: a list or a section.
    Yaml,
    /// Only as part of its list entry.
    Field,
    /// A key of the original rhio: it has no variable, and errors do not suggest it.
    Legacy,
}

/// What it means if a key is written without a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenEmpty {
    /// The key is unset.
    Unset,
    /// A list of readers admits nobody.
    Nobody,
    /// An error, because leaving the key out would lift a restriction.
    Refused,
}

/// A configuration key.
#[derive(Clone, Copy)]
pub struct KeyInfo {
    /// The full path, such as `nats.tls.ca` or `nodes[].public_key`.
    pub path: &'static str,
    /// How its value is written.
    pub syntax: &'static dyn Syntax,
    /// Markdown. Empty for a section that only groups keys.
    pub description: &'static str,
    /// The default, as it would be written in the file.
    pub default: Option<&'static str>,
    /// Markdown for the reference's "Default" column, where a literal cannot express it.
    pub default_doc: Option<&'static str>,
    /// Whether its section is invalid without it.
    pub is_required: bool,
    /// Whether it exists only for compatibility with the original rhio.
    pub is_legacy: bool,
    /// Whether `true`, or each item of its list or map, lets others read something. The operator applies a removal from such
    /// a key even while the rest of the configuration is invalid.
    pub grants_access: bool,
    /// What it means without a value.
    pub when_empty: WhenEmpty,
    pub(crate) declared_role: Option<Role>,
}

impl KeyInfo {
    /// What its value gives access to.
    pub fn role(&self) -> Role {
        self.declared_role.unwrap_or_else(|| self.syntax.role())
    }

    /// The last segment of its path.
    pub fn name(&self) -> &'static str {
        self.path.rsplit_once('.').map_or(self.path, |(_, name)| name)
    }

    /// The path of its section or list. Empty at the top level.
    pub fn parent(&self) -> &'static str {
        self.path.rsplit_once('.').map_or("", |(parent, _)| parent.trim_end_matches("[]"))
    }

    /// How it can be set.
    pub fn kind(&self) -> KeyKind {
        if self.is_legacy {
            KeyKind::Legacy
        } else if self.path.contains("[]") {
            KeyKind::Field
        } else if self.syntax.is_scalar() {
            KeyKind::Text
        } else {
            KeyKind::Yaml
        }
    }
}
