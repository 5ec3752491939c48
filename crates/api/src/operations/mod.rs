//! The operation table: every HTTP route and NATS subject of the API, with its access rule.
//!
//! The table has one enum for each kind of handler, so the compiler flags an operation that a server lacks. [`Operation::all`]
//! walks all of them. The tunnel carries the HTTP routes, and adds no operations.

mod spec;
mod table;

pub use spec::{
    AccessRule, CollectionSpec, CommandSpec, HttpSpec, Input, Method, NatsSpec, Route, SchemaFn, Scope, Subject,
    collection_subject, encoded, node_subject, shared_subject,
};
pub use table::{CollectionOp, CommandOption, HttpOp, NatsOp, Verb};

/// Any row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Served only over HTTP.
    Http(HttpOp),
    /// Served only over NATS.
    Nats(NatsOp),
    /// A command, served over both.
    Command(Verb),
    /// A request to a collection, served over both.
    Collection(CollectionOp),
}

impl Operation {
    /// Every operation.
    pub fn all() -> impl Iterator<Item = Self> {
        HttpOp::all()
            .map(Self::Http)
            .chain(NatsOp::all().map(Self::Nats))
            .chain(Verb::all().map(Self::Command))
            .chain(CollectionOp::all().map(Self::Collection))
    }

    /// What it does, in one line.
    pub fn summary(self) -> &'static str {
        match self {
            Self::Http(op) => op.summary(),
            Self::Nats(op) => op.summary(),
            Self::Command(verb) => verb.summary(),
            Self::Collection(op) => op.summary(),
        }
    }

    /// Who may call it.
    pub fn access(self) -> AccessRule {
        match self {
            Self::Http(op) => op.spec().access,
            Self::Nats(op) => op.spec().access,
            Self::Command(_) | Self::Collection(_) => AccessRule::Protected,
        }
    }

    /// Its declared route, if HTTP serves it.
    pub fn route(self) -> Option<Route> {
        match self {
            Self::Http(op) => Some(op.spec().route),
            Self::Nats(_) => None,
            Self::Command(verb) => Some(verb.spec().route),
            Self::Collection(op) => Some(op.spec().route),
        }
    }

    /// Every route that the server registers for it.
    ///
    /// A static path takes precedence over a command's `{name}`, whatever the method. The command is therefore registered there
    /// too: `DELETE /api/v1/peers/count` removes the peer named "count".
    pub fn routes(self) -> Vec<Route> {
        let mut routes = Vec::from_iter(self.route());
        if let Self::Command(verb) = self {
            let shadowing = HttpOp::all().map(HttpOp::path).filter(|path| verb.name_in(path).is_some());
            routes.extend(shadowing.map(|path| Route { path, ..verb.spec().route }));
        }
        routes
    }

    /// Its subjects, if NATS serves it.
    pub fn subject(self) -> Option<Subject> {
        match self {
            Self::Http(_) => None,
            Self::Nats(op) => Some(op.spec().subject),
            Self::Command(verb) => Some(verb.spec().subject),
            Self::Collection(op) => Some(op.spec().subject),
        }
    }
}

impl HttpOp {
    /// The path of its route.
    pub const fn path(self) -> &'static str {
        self.spec().route.path
    }
}

impl NatsOp {
    /// The last token of its subjects.
    pub fn name(self) -> &'static str {
        self.spec().subject.name
    }
}

impl Verb {
    /// The last token of its subjects.
    pub fn name(self) -> &'static str {
        self.spec().subject.name
    }

    /// Whether its argument is a name rather than JSON.
    pub fn takes_name(self) -> bool {
        matches!(self.spec().input, Input::Name(_))
    }

    /// The segment that a static `path` has in place of this command's `{name}`, if it matches otherwise.
    pub fn name_in(self, path: &str) -> Option<&str> {
        let (prefix, suffix) = self.spec().route.path.split_once("{name}")?;
        path.strip_prefix(prefix)?.strip_suffix(suffix).filter(|name| !name.contains(['/', '{']))
    }
}

impl CollectionOp {
    /// The last token of its subjects.
    pub fn name(self) -> &'static str {
        self.spec().subject.name
    }

    /// Whether it changes an entity.
    pub fn is_write(self) -> bool {
        self.spec().route.method != Method::Get
    }

    /// The fields that HTTP carries as headers.
    pub fn conditions(self) -> &'static [&'static str] {
        if self.is_write() && self != Self::Batch { &["if_match", "if_none_match", "idempotency_key"] } else { &[] }
    }
}
