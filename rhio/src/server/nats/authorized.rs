//! Applies `api.require_token` to NATS requests. The check precedes dispatch, so it covers every subject.

use rhio_nats::service::Request;

use crate::server::access::Access;
use crate::status::overview::Overview;

/// The `Nats-Service-Error-Code` of a refusal.
pub const UNAUTHORIZED: u16 = 401;

/// Why the request is refused, if it lacks a required token.
pub fn denial(overview: &Overview, request: &Request) -> Option<&'static str> {
    if !overview.requires_token() {
        return None;
    }
    let access = Access::check_header(overview.api_token().as_ref(), request.header("Authorization"));
    access.denial().map(|(_, reason)| reason)
}
