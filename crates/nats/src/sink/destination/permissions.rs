//! The NATS user's publish permissions, from `$SYS.REQ.USER.INFO`.
//!
//! A server drops a denied message and stores those that follow it, so permissions are checked before sending.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::subject::Filter;
use serde::Deserialize;

use crate::client::Client;
use crate::connection::raw::exchange::AskError;
use crate::connection::raw::{Denied, Operation};

const USER_INFO_SUBJECT: &str = "$SYS.REQ.USER.INFO";
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// The rules that affect a subscription's subjects. The default allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishPermissions {
    /// `None` if there is no allow list, or it covers the whole subscription.
    allow: Option<Vec<Filter>>,
    deny: Vec<Filter>,
}

#[derive(Deserialize)]
struct Response {
    server: Server,
    data: User,
}

#[derive(Deserialize)]
struct Server {
    id: String,
}

#[derive(Deserialize)]
struct User {
    #[serde(default)]
    permissions: Permissions,
}

#[derive(Default, Deserialize)]
struct Permissions {
    #[serde(default)]
    publish: Publish,
}

#[derive(Default, Deserialize)]
struct Publish {
    allow: Option<Vec<String>>,
    #[serde(default)]
    deny: Vec<String>,
}

impl PublishPermissions {
    /// Requests the rules that overlap `wanted`; allows everything if they are unavailable. A failed request is not repeated
    /// for a while, because the server may log each one as a permissions violation.
    pub async fn request(client: &Client, wanted: &Filter) -> Self {
        if !client.pool.may_request_permissions() {
            return Self::default();
        }
        let Ok(mut exchange) = client.pool.checkout().await else { return Self::default() };
        let permissions = match exchange.request(USER_INFO_SUBJECT, Bytes::new(), REQUEST_TIMEOUT).await {
            // Across a leaf node connection, another server may respond.
            Ok(response) => Self::parse(response.payload(), &exchange.writer.info().server_id, wanted),
            Err(AskError::Lost(_)) => return Self::default(),
            Err(_) => None,
        };
        if permissions.is_none() {
            client.pool.record_permissions_unavailable();
        }
        permissions.unwrap_or_default()
    }

    fn parse(response: &[u8], server: &str, wanted: &Filter) -> Option<Self> {
        let response: Response =
            serde_json::from_slice(response).ok().filter(|response: &Response| response.server.id == server)?;
        let Publish { allow, deny } = response.data.permissions.publish;
        let relevant = |filters: Vec<String>| -> Vec<Filter> {
            let filters = filters.iter().filter_map(|filter| Filter::parse(filter).ok());
            filters.filter(|filter| filter.overlaps(wanted)).collect()
        };
        let allow = allow.filter(|allow| !allow.is_empty()).map(relevant);
        let allow = allow.filter(|allow| !allow.iter().any(|filter| filter.covers(wanted)));
        Some(Self { allow, deny: relevant(deny) })
    }

    /// The error that the server would send for a publish to this subject, if it is denied.
    pub fn violation(&self, subject: &[u8]) -> Option<Denied> {
        let has = |filters: &[Filter]| filters.iter().any(|filter| filter.matches(subject));
        let is_allowed = self.allow.as_deref().is_none_or(has) && !has(&self.deny);
        (!is_allowed).then(|| {
            let text = format!("Permissions Violation for Publish to \"{}\"", String::from_utf8_lossy(subject));
            Denied { operation: Operation::Publish, subject: subject.to_vec(), text }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether each subject may be written with these permissions.
    fn allowed<const N: usize>(publish: &str, subjects: [&str; N]) -> [bool; N] {
        let response = format!(
            r#"{{"server":{{"id":"N1","seq":10}},"data":{{"user":"rhio","permissions":{{"publish":{publish},"subscribe":{{}}}}}}}}"#
        );
        let permissions = PublishPermissions::parse(response.as_bytes(), "N1", &Filter::parse("s.>").unwrap()).unwrap();
        subjects.map(|subject| permissions.violation(subject.as_bytes()).is_none())
    }

    #[test]
    fn allow_and_deny_lists_apply_as_on_the_server() {
        assert_eq!(allowed("{}", ["s.a", "s.b.c"]), [true, true]);
        assert_eq!(allowed(r#"{"deny":["s.b.>","t"]}"#, ["s.a", "s.b.c"]), [true, false]);
        assert_eq!(allowed(r#"{"allow":["s.a"]}"#, ["s.a", "s.b.c"]), [true, false]);
        assert_eq!(allowed(r#"{"allow":["t"]}"#, ["s.a", "s.b.c"]), [false, false]);
        assert_eq!(allowed(r#"{"allow":["s.>"],"deny":["s.*.c"]}"#, ["s.a", "s.b.c"]), [true, false]);
    }

    #[test]
    fn irrelevant_rules_and_other_servers_responses_are_ignored() {
        let wanted = Filter::parse("s.>").unwrap();
        let read = |response: &str| PublishPermissions::parse(response.as_bytes(), "N1", &wanted);
        let open = r#"{"server":{"id":"N1"},"data":{"user":""}}"#;
        assert_eq!(read(open), Some(PublishPermissions::default()));
        let wide = r#"{"server":{"id":"N1"},"data":{"permissions":{"publish":{"allow":["x",">"],"deny":["t.>"]}}}}"#;
        assert_eq!(read(wide), Some(PublishPermissions::default()));
        assert_eq!(read(r#"{"server":{"id":"N2"},"data":{"user":""}}"#), None, "another server's user");
        assert_eq!(read("{}"), None);
    }

    #[test]
    fn a_violation_has_the_servers_error_text() {
        let permissions = PublishPermissions { allow: None, deny: vec![Filter::parse("s.b.>").unwrap()] };
        let denied = permissions.violation(b"s.b.c").unwrap();
        assert_eq!(Denied::read(denied.text.as_bytes()), Some(denied));
    }
}
