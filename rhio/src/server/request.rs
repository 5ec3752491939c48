//! Decodes operators' requests into the router's commands. No IO.

use std::time::Duration;

use bytes::Bytes;
use rhio_api::model::{InviteRequest, JoinRequest, Ttl};
use rhio_api::operations::Verb;
use rhio_api::{CommandError, ErrorKind};
use rhio_config::{NodeEndpoint, parse_node_endpoint};
use rhio_core::notation;
use rhio_core::settings::router::check_name;
use rhio_router::Command;

use super::options::Options;

/// Longest request payload or body.
pub const MAX_REQUEST_LEN: usize = 64 * 1024;
/// Longest name or id of a subscription or peer. Errors quote it.
const MAX_NAME_LEN: usize = 4096;

/// A command as every transport carries it. It is not `Debug`, because it can hold a token.
#[derive(Clone)]
pub struct Request {
    pub verb: Verb,
    /// A name, or JSON.
    pub payload: Bytes,
}

impl Request {
    /// Its path, with any query, and its body over HTTP.
    pub fn path_and_body(&self) -> (String, Bytes) {
        let route = self.verb.spec().route;
        if let Some(options) = self.options() {
            return (format!("{}?{}", route.path_with("name", options.name()), options.query()), Bytes::new());
        }
        match self.verb.takes_name() {
            true => (route.path_with("name", &String::from_utf8_lossy(&self.payload)), Bytes::new()),
            false => (route.path.to_owned(), self.payload.clone()),
        }
    }

    /// Whether the payload is a JSON object with a name and options, in place of a bare name.
    pub fn has_options(&self) -> bool {
        self.options().is_some()
    }

    fn options(&self) -> Option<Options> {
        if self.verb.options().is_empty() { None } else { serde_json::from_slice(&self.payload).ok().map(Options) }
    }

    pub fn named(verb: Verb, name: &str) -> Self {
        Self { verb, payload: Bytes::from(name.to_owned()) }
    }

    pub fn json(verb: Verb, body: &impl serde::Serialize) -> Self {
        Self { verb, payload: serde_json::to_vec(body).unwrap_or_default().into() }
    }

    /// The router's command. An error does not quote the payload, because a token may be in the wrong place.
    pub fn decode(&self) -> Result<Command, CommandError> {
        let max = if self.verb.takes_name() { MAX_NAME_LEN } else { MAX_REQUEST_LEN };
        if self.payload.len() > max {
            return Err(CommandError::new(ErrorKind::TooLarge, format!("the request is longer than {max} bytes")));
        }
        let text = String::from_utf8_lossy(&self.payload).trim().to_owned();
        match self.verb {
            Verb::Pause => Ok(Command::Pause(text)),
            Verb::Resume => Ok(Command::Resume(text)),
            Verb::Resync | Verb::Promote | Verb::Demote | Verb::Verify | Verb::Restore | Verb::Job => {
                self.options().unwrap_or_else(|| Options::named(text)).decode(self.verb)
            }
            Verb::ConfirmDeletes => Ok(Command::ConfirmDeletes(text)),
            Verb::Pin => Ok(Command::Pin(text)),
            Verb::Unpin => Ok(Command::Unpin(text)),
            Verb::ShowPeer => Ok(Command::ShowPeer(text)),
            Verb::RemovePeer => Ok(Command::RemovePeer(text)),
            Verb::InheritPeers => text
                .parse()
                .map(Command::InheritPeers)
                .map_err(|_| CommandError::invalid("expected this node's previous public key, 64 hex digits")),
            Verb::Invite => invite(text),
            Verb::Join => {
                let JoinRequest { token, name } = body(&text, r#"{"token": …, "name": …}"#)?;
                Ok(Command::Join { token: token.trim().to_owned(), name: peer_name(name)? })
            }
        }
    }
}

/// The subscription or peer that a command is about.
pub(super) fn target(command: &Command) -> &str {
    match command {
        Command::Pause(name)
        | Command::Resume(name)
        | Command::Resync(name)
        | Command::ConfirmDeletes(name)
        | Command::Pin(name)
        | Command::Unpin(name)
        | Command::ShowPeer(name)
        | Command::RemovePeer(name)
        | Command::StartJob { name, .. }
        | Command::Invite { name, .. }
        | Command::Join { name, .. } => name,
        _ => "",
    }
}

fn body<T: serde::de::DeserializeOwned>(text: &str, expected: &str) -> Result<T, CommandError> {
    serde_json::from_str(text)
        .map_err(|_| CommandError::invalid(format!("invalid request; expected the JSON object {expected}")))
}

fn peer_name(name: String) -> Result<String, CommandError> {
    check_name(&name).map_err(|problem| CommandError::invalid(format!("the peer's name {problem}")))?;
    Ok(name)
}

fn invite(text: String) -> Result<Command, CommandError> {
    let InviteRequest { name, ttl, endpoints } = match text.starts_with('{') {
        true => body(&text, r#"{"name": …}, optionally with "ttl" and "endpoints""#)?,
        false => InviteRequest { name: text, ttl: None, endpoints: Vec::new() },
    };
    let ttl = ttl.map(|ttl| match ttl {
        Ttl::Seconds(seconds) => Ok(Duration::from_secs(seconds)),
        Ttl::Text(text) => notation::duration(&text)
            .map_err(|_| CommandError::invalid("invalid 'ttl': expected a duration such as 90s, 15m or 1.5h")),
    });
    let endpoint = |text: &String| {
        parse_endpoint(text).map_err(|why| CommandError::invalid(format!("invalid 'endpoints': {why}")))
    };
    let endpoints = endpoints.iter().map(endpoint).collect::<Result<_, _>>()?;
    Ok(Command::Invite { name: peer_name(name)?, ttl: ttl.transpose()?, endpoints })
}

/// Reads `host` or `host:port`.
pub fn parse_endpoint(text: &str) -> Result<NodeEndpoint, &'static str> {
    parse_node_endpoint(text).map_err(|_| "expected host or host:port, without a URL scheme")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invite_is_a_name_or_json() {
        let decode = |text| match Request::named(Verb::Invite, text).decode() {
            Ok(Command::Invite { name, ttl, endpoints }) => Some((name, ttl, endpoints.len())),
            _ => None,
        };
        assert_eq!(decode("b\n"), Some(("b".into(), None, 0)));
        let full = r#"{"name": "b", "ttl": 60, "endpoints": ["h", "[::1]:1"]}"#;
        assert_eq!(decode(full), Some(("b".into(), Some(Duration::from_secs(60)), 2)));
        let fraction = r#"{"name": "b", "ttl": "1.5h"}"#;
        assert_eq!(decode(fraction), Some(("b".into(), Some(Duration::from_secs(5400)), 0)));
        for wrong in ["", "a b", "{}", r#"{"name": "b", "ttl": "soon"}"#, r#"{"name": "b", "endpoints": ["udp://h"]}"#]
        {
            assert_eq!(decode(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_token_in_the_wrong_place_is_not_quoted() {
        let token = "sesame".repeat(20);
        for text in ["T", r#""T""#, r#"{"T": 1}"#, r#"{"token": "b", "name": "T"}"#, r#"{"name": "b", "ttl": "T"}"#] {
            for verb in [Verb::Invite, Verb::Join] {
                let refusal = Request::named(verb, &text.replace('T', &token)).decode().err().expect("it is invalid");
                assert!(
                    refusal.kind == ErrorKind::InvalidRequest && !refusal.reason.contains("sesame"),
                    "{text}: {refusal:?}"
                );
            }
        }
    }
}
