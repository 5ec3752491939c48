//! The columns of the operation table: who may call an operation, its HTTP route, its NATS subjects and its arguments.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::{Schema, SchemaGenerator};

/// Who may call an operation.
///
/// Over NATS, every subject needs the token, except by default those of imports and collections. With
/// `api.require_token: false`, the server's subject permissions alone decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRule {
    /// A probe, the metrics or a static file. It never needs the token.
    Open,
    /// It reads only status and metadata, and needs the token unless `api.require_token` is false.
    Metadata,
    /// It changes something or discloses content. HTTP requires the bearer token, and refuses it if none is configured.
    Protected,
}

impl AccessRule {
    /// Whether an HTTP request needs the token, given the value of `api.require_token`.
    pub fn needs_token(self, require_token: bool) -> bool {
        match self {
            Self::Open => false,
            Self::Metadata => require_token,
            Self::Protected => true,
        }
    }
}

/// Generates the schema of a JSON body.
pub type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// An operation that only HTTP serves.
#[derive(Clone, Copy, Debug)]
pub struct HttpSpec {
    /// Its route.
    pub route: Route,
    /// Who may call it.
    pub access: AccessRule,
}

/// An operation that only NATS serves.
#[derive(Clone, Copy, Debug)]
pub struct NatsSpec {
    /// Its subjects.
    pub subject: Subject,
    /// Who may call it.
    pub access: AccessRule,
}

/// A command. All commands are protected.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    /// Its route.
    pub route: Route,
    /// Its subjects.
    pub subject: Subject,
    /// Its argument.
    pub input: Input,
    /// Its result.
    pub output: SchemaFn,
}

/// A command's argument. NATS carries it as the payload.
#[derive(Clone, Copy, Debug)]
pub enum Input {
    /// A name, with its description. HTTP carries it as the path parameter `name`.
    Name(&'static str),
    /// A JSON object. HTTP carries it as the body.
    Json(SchemaFn),
}

/// An operation on a collection. All of them are protected.
#[derive(Clone, Copy, Debug)]
pub struct CollectionSpec {
    /// Its route.
    pub route: Route,
    /// Its subjects.
    pub subject: Subject,
    /// The fields that name the entity and hold its values. HTTP carries them in the body.
    pub content: &'static [&'static str],
    /// The fields that HTTP carries as query parameters.
    pub parameters: &'static [&'static str],
}

/// An HTTP method, in the order of the `Allow` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    /// `GET`. Its route also serves `HEAD`, under the same access rule.
    Get,
    /// `POST`.
    Post,
    /// `PUT`.
    Put,
    /// `PATCH`.
    Patch,
    /// `DELETE`.
    Delete,
}

impl Method {
    /// Its name, in upper case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }
}

/// An HTTP route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The method.
    pub method: Method,
    /// The path. `{name}` matches one segment, and `{*name}` the rest of the path.
    pub path: &'static str,
}

impl Route {
    /// The path as an OpenAPI template, in which every parameter is `{name}`.
    pub fn template(self) -> String {
        self.path.replace("{*", "{")
    }

    /// The path with its parameter `name` replaced by the percent-encoded `value`.
    pub fn path_with(self, name: &str, value: &str) -> String {
        self.template().replace(&format!("{{{name}}}"), &encoded(value))
    }
}

/// Percent-encodes a path segment or a query value.
pub fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Which subjects serve an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only the [`shared_subject`].
    Shared,
    /// The [`shared_subject`] and the [`node_subject`].
    SharedAndNode,
    /// The [`collection_subject`] of each configured collection.
    Collection,
}

/// How NATS addresses an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The last token of its subjects.
    pub name: &'static str,
    /// The subjects that end in that token.
    pub scope: Scope,
    /// Whether every release serves the shared subject, so that existing NATS permissions cover it. The daemon probes its
    /// permission for any other subject, and runs without those that are denied.
    pub is_required: bool,
}

impl Subject {
    /// All its subjects at a node that has this collection.
    pub fn expand(self, public_key: &str, collection: &str) -> Vec<String> {
        match self.scope {
            Scope::Shared => vec![shared_subject(self.name)],
            Scope::SharedAndNode => vec![shared_subject(self.name), node_subject(public_key, self.name)],
            Scope::Collection => vec![collection_subject(collection, self.name)],
        }
    }
}

/// The subject that any node of the account serves.
pub fn shared_subject(name: &str) -> String {
    format!("rhio.{name}")
}

/// The subject that only the node with this public key serves.
pub fn node_subject(public_key: &str, name: &str) -> String {
    format!("rhio.node.{public_key}.{name}")
}

/// The subject that any node with this collection serves.
pub fn collection_subject(collection: &str, name: &str) -> String {
    format!("rhio.collections.{collection}.{name}")
}
