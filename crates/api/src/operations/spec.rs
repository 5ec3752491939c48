//! The columns of the operation table.

use schemars::{Schema, SchemaGenerator};

use super::route::Route;
use super::subject::Subject;

/// Who may call an operation.
///
/// Over NATS rhio checks no credentials: the server's subject permissions decide under either rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRule {
    /// It reads only status and metadata. HTTP requires no token.
    Public,
    /// It changes something or discloses content. HTTP requires the bearer token, and refuses it if none is configured.
    Protected,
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
