//! Reply subjects, and the server's "no responders" reply.

use rhio_core::codec::decimal;
use rhio_core::settings::nats::Nats;

use super::headers;
use super::parse::Message;

/// A unique reply subject below the configured inbox prefix.
pub fn inbox(settings: &Nats) -> String {
    let unique: String = std::iter::repeat_with(fastrand::alphanumeric).take(22).collect();
    format!("{}.{unique}", settings.inbox_prefix)
}

/// The number at the end of the reply subject `<inbox>.<reply id>`, which identifies the request.
pub fn parse_reply_id(subject: &[u8]) -> Option<u64> {
    decimal(subject.rsplit(|byte| *byte == b'.').next()?)
}

/// Whether this is the status 503 that the server sends when a request's subject has no subscriber.
pub fn is_no_responders(reply: &Message) -> bool {
    reply.payload().is_empty() && headers::status(reply.headers()).is_some_and(|status| status.code == 503)
}
