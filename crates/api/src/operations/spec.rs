//! The columns of the operation table.

use schemars::{Schema, SchemaGenerator};

use super::route::Route;
use super::subject::Subject;

/// Who may call an operation.
///
/// Without `api.require_token`, rhio checks no credentials over NATS, and the server's subject permissions decide. With
/// it, every subject needs the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRule {
    /// A probe, the metrics or a static file. It never needs the token.
    Open,
    /// It reads only status and metadata, and needs the token with `api.require_token`.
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
