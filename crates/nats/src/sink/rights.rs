//! Which subjects this user may write, as far as the server says. It drops a message that it forbids and stores those behind
//! it, so that has to be known before anything is sent.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::subject::Filter;
use serde::Deserialize;

use crate::client::Client;
use crate::raw::connection::{Denied, Operation};
use crate::raw::exchange::AskError;

/// Where a server says what a user may do.
const WHO: &str = "$SYS.REQ.USER.INFO";
/// How long it may take.
const ANSWER: Duration = Duration::from_millis(500);

/// What is forbidden of a subscription's subjects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rights {
    /// Nothing else is allowed; `None` when there is no such list, or it has all of them.
    allow: Option<Vec<Filter>>,
    deny: Vec<Filter>,
}

#[derive(Deserialize)]
struct Answer {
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

impl Rights {
    /// Asks for them. A server that does not say is not asked again for a while: it may write into its log that this user must
    /// not ask.
    pub async fn ask(client: &Client, wanted: &Filter) -> Self {
        if !client.pool.may_ask_for_rights() {
            return Self::default();
        }
        let Ok(mut lent) = client.pool.lend().await else { return Self::default() };
        let Ok(exchange) = lent.exchange() else { return Self::default() };
        let rights = match exchange.ask(WHO, Bytes::new(), ANSWER).await {
            // Behind a leaf node others may answer, too.
            Ok(answer) => Self::read(answer.payload(), &exchange.writer.info().server_id, wanted),
            Err(AskError::Lost(_)) => return Self::default(),
            Err(_) => None,
        };
        if rights.is_none() {
            client.pool.note_silence_about_rights();
        }
        rights.unwrap_or_default()
    }

    fn read(answer: &[u8], server: &str, wanted: &Filter) -> Option<Self> {
        let answer: Answer =
            serde_json::from_slice(answer).ok().filter(|answer: &Answer| answer.server.id == server)?;
        let Publish { allow, deny } = answer.data.permissions.publish;
        let about = |filters: Vec<String>| -> Vec<Filter> {
            let filters = filters.iter().filter_map(|filter| Filter::parse(filter).ok());
            filters.filter(|filter| filter.overlaps(wanted)).collect()
        };
        let allow = allow.filter(|allow| !allow.is_empty()).map(about);
        let allow = allow.filter(|allow| !allow.iter().any(|filter| filter.covers(wanted)));
        Some(Self { allow, deny: about(deny) })
    }

    /// What the server would say about a message with this subject, if it forbids it.
    pub fn forbid(&self, subject: &[u8]) -> Option<Denied> {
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
        let answer = format!(
            r#"{{"server":{{"id":"N1","seq":10}},"data":{{"user":"rhio","permissions":{{"publish":{publish},"subscribe":{{}}}}}}}}"#
        );
        let rights = Rights::read(answer.as_bytes(), "N1", &Filter::parse("s.>").unwrap()).unwrap();
        subjects.map(|subject| rights.forbid(subject.as_bytes()).is_none())
    }

    #[test]
    fn what_a_server_says_decides_by_its_rules() {
        assert_eq!(allowed("{}", ["s.a", "s.b.c"]), [true, true]);
        assert_eq!(allowed(r#"{"deny":["s.b.>","t"]}"#, ["s.a", "s.b.c"]), [true, false]);
        assert_eq!(allowed(r#"{"allow":["s.a"]}"#, ["s.a", "s.b.c"]), [true, false]);
        assert_eq!(allowed(r#"{"allow":["t"]}"#, ["s.a", "s.b.c"]), [false, false]);
        assert_eq!(allowed(r#"{"allow":["s.>"],"deny":["s.*.c"]}"#, ["s.a", "s.b.c"]), [true, false]);
    }

    #[test]
    fn without_a_limit_there_is_nothing_to_compare() {
        let wanted = Filter::parse("s.>").unwrap();
        let read = |answer: &str| Rights::read(answer.as_bytes(), "N1", &wanted);
        let open = r#"{"server":{"id":"N1"},"data":{"user":""}}"#;
        assert_eq!(read(open), Some(Rights::default()));
        let wide = r#"{"server":{"id":"N1"},"data":{"permissions":{"publish":{"allow":["x",">"],"deny":["t.>"]}}}}"#;
        assert_eq!(read(wide), Some(Rights::default()));
        assert_eq!(read(r#"{"server":{"id":"N2"},"data":{"user":""}}"#), None, "another server's user");
        assert_eq!(read("{}"), None);
    }

    #[test]
    fn it_is_told_in_the_servers_words() {
        let rights = Rights { allow: None, deny: vec![Filter::parse("s.b.>").unwrap()] };
        let denied = rights.forbid(b"s.b.c").unwrap();
        assert_eq!(Denied::read(denied.text.as_bytes()), Some(denied));
    }
}
