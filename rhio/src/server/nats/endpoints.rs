//! Derives the service's endpoints from the operation table. No IO.

use rhio_api::CommandError;
use rhio_api::operations::{NatsOp, Scope, Subject, Verb, node_subject, shared_subject};

/// What serves a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handler {
    Op(NatsOp),
    Command(Verb),
}

impl Handler {
    fn subject(self) -> Subject {
        match self {
            Self::Op(op) => op.spec().subject,
            Self::Command(verb) => verb.spec().subject,
        }
    }

    /// The handler of one of this node's own subjects.
    pub fn of_node_subject(subject: &[u8]) -> Result<Self, CommandError> {
        let last = subject.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
        Self::per_node().find(|handler| handler.subject().name.as_bytes() == last).ok_or_else(|| {
            let names: Vec<_> = Self::per_node().map(|handler| handler.subject().name).collect();
            CommandError::not_found(format!("unknown command; expected {}", names.join(", ")))
        })
    }

    fn per_node() -> impl Iterator<Item = Self> {
        let all = NatsOp::all().map(Self::Op).chain(Verb::all().map(Self::Command));
        all.filter(|handler| handler.subject().scope == Scope::SharedAndNode)
    }
}

/// One subscription of the service.
pub struct Endpoint {
    pub name: &'static str,
    pub subject: String,
    /// `None` for the wildcard of this node's own subjects.
    pub handler: Option<Handler>,
}

impl Endpoint {
    fn shared(handler: Handler) -> Self {
        let name = handler.subject().name;
        Self { name, subject: shared_subject(name), handler: Some(handler) }
    }
}

/// The endpoints that are always registered.
pub fn required() -> Vec<Endpoint> {
    let all = NatsOp::all().map(Handler::Op).chain(Verb::all().map(Handler::Command));
    all.filter(|handler| handler.subject().is_required).map(Endpoint::shared).collect()
}

/// The endpoints that are registered if the NATS user may subscribe to them, in the order of `denied_subjects`.
pub fn optional(public_key: &str) -> Vec<Endpoint> {
    let all = Verb::all().map(Handler::Command).chain(NatsOp::all().map(Handler::Op));
    let node = Endpoint { name: "node", subject: node_subject(public_key, "*"), handler: None };
    all.filter(|handler| !handler.subject().is_required).map(Endpoint::shared).chain([node]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_subject_selects_its_handler_by_the_last_token() {
        let find = |name| Handler::of_node_subject(node_subject("KEY", name).as_bytes());
        assert_eq!(find("deletes").unwrap(), Handler::Command(Verb::ConfirmDeletes));
        assert_eq!(find("votes").unwrap(), Handler::Op(NatsOp::Votes));
        assert!(
            find("import").unwrap_err().reason.starts_with("unknown command; expected status, vote, votes, pause, ")
        );
    }
}
