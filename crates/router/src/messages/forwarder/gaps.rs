//! Fetches the author's omissions for records that this replica lacks, such as overwritten KV values.

use bytes::Bytes;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::Operation;
use rhio_core::log::query::{MAX_HOPS, MAX_OPERATIONS, Query, QueryKind, decode_list};
use rhio_core::subject::Filter;

use crate::replication::context::Context;
use crate::replication::forwarding::upstream::Upstream;

/// The omissions for one group of operations.
#[derive(Default)]
pub(super) struct OmissionCache {
    group: Vec<Bytes>,
    omissions: Vec<SignedOmission>,
    /// A query left a gap. The subscriber will retry in a new session, and further queries would only delay that.
    has_failed: bool,
}

impl OmissionCache {
    /// These operations are loaded next, and share a query.
    pub(super) fn set_group(&mut self, operations: &[&Operation]) {
        self.group = operations.iter().map(|operation| operation.raw().clone()).collect();
    }

    /// The author's omission for an operation. Queries the author unless the cached one lists every `missing` index.
    pub(super) async fn get(
        &mut self,
        cx: &Context,
        upstream: Upstream,
        operation: &Operation,
        filter: &Filter,
        missing: &[usize],
    ) -> Option<SignedOmission> {
        if !self.has_failed && !self.covers(operation, filter, missing) {
            let query = self.query(operation, filter);
            let response = upstream.send(cx, &query).await;
            let items = response.and_then(|response| decode_list(response).ok()).unwrap_or_default();
            self.omissions = items.into_iter().filter_map(|raw| SignedOmission::read(raw).ok()).collect();
            self.has_failed = !self.covers(operation, filter, missing);
        }
        self.find(operation, filter).cloned()
    }

    /// The query for an operation and the rest of its group.
    fn query(&self, operation: &Operation, filter: &Filter) -> Query {
        let rest = self.group.iter().skip_while(|raw| *raw != operation.raw());
        let operations = rest.take(MAX_OPERATIONS).cloned().collect();
        Query {
            log: operation.log(),
            hops: MAX_HOPS,
            kind: QueryKind::Omissions { filter: filter.clone(), operations },
        }
    }

    fn find(&self, operation: &Operation, filter: &Filter) -> Option<&SignedOmission> {
        let author = operation.author();
        let hash = operation.hash();
        self.omissions.iter().find(|signed| signed.by() == author && signed.statement().concerns(hash, filter))
    }

    fn covers(&self, operation: &Operation, filter: &Filter, missing: &[usize]) -> bool {
        self.find(operation, filter).is_some_and(|signed| missing.iter().all(|index| signed.statement().has(*index)))
    }
}
