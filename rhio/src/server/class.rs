//! Classifies HTTP requests. Each class has its own concurrency limit and timeouts, so that none can starve another.

use std::time::Duration;

use axum::http::{Method, Uri};
use serde::{Deserialize, Serialize};

/// How long a long poll may wait before it responds.
pub const MAX_LONG_POLL: Duration = Duration::from_secs(60);
/// How long a request to a collection may queue and run. A query has a shorter timeout of its own.
pub const COLLECTION_TIMEOUT: Duration = Duration::from_secs(26);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Class {
    /// A prompt read with a JSON or text response.
    Read,
    /// A change with a small body.
    Command,
    /// A read with the query parameter `wait`.
    LongPoll,
    /// A download or an upload, of any size and duration.
    Transfer,
    /// A read or a write of a collection. Applications send hundreds at once.
    Collection,
}

impl Class {
    pub fn of(method: &Method, uri: &Uri) -> Self {
        let resource = uri.path().strip_prefix("/api/v1/").and_then(|path| path.split('/').next());
        let waits = || uri.query().unwrap_or_default().split('&').any(|pair| pair.split('=').next() == Some("wait"));
        match resource {
            Some("content" | "objects") => Self::Transfer,
            Some("collections") if uri.path() != "/api/v1/collections" => Self::Collection,
            _ if !method.is_safe() => Self::Command,
            Some(_) if waits() => Self::LongPoll,
            _ => Self::Read,
        }
    }
}

#[cfg(test)]
mod tests {
    use rhio_api::operations::{AccessRule, Operation};

    use super::*;

    /// A standby forwards the other classes only with a valid token.
    #[test]
    fn public_routes_are_in_the_read_class() {
        let public = Operation::all().filter(|operation| operation.access() != AccessRule::Protected);
        for route in public.flat_map(Operation::routes) {
            let method = route.method.as_str().parse().unwrap();
            let uri = route.template().replace(['{', '}'], "").parse().unwrap();
            assert_eq!(Class::of(&method, &uri), Class::Read, "{route:?}");
        }
    }
}
