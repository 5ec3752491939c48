//! A comparison's requests to the node that serves the logs.

use std::time::Duration;

use rhio_core::id::{OpSeq, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_core::wire::{CloseCode, LogState};
use rhio_messages_proto::subscriber::dedup::io::{Payloads, Provider};
use rhio_messages_proto::subscriber::dedup::listing::{Next, announced};
use rhio_net::stream::StreamError;
use rhio_replication::forwarding::upstream::Upstream;

use super::DedupIo;
use crate::subscriber::error::ApplyError;
use crate::subscriber::manifests::ManifestReader;
use crate::subscriber::recovery::readers::Operations;

impl<'a> Provider for DedupIo<'a> {
    type Operations = Operations<'a>;

    fn replica(&self) -> Option<PublicKey> {
        self.provider.is_replica().then_some(self.provider.peer)
    }

    fn with_logs<T>(&self, look: impl FnOnce(&[LogState]) -> T) -> T {
        look(&self.logs.borrow())
    }

    async fn await_announced(
        &self,
        log: &LogDescriptor,
        next: OpSeq,
        timeout: Duration,
    ) -> Result<Option<Next>, ApplyError> {
        let mut logs = self.logs.clone();
        let waiting = async {
            loop {
                let found = announced(&logs.borrow_and_update(), log, next);
                if let Some(found) = found {
                    return Ok(found);
                }
                if logs.changed().await.is_err() {
                    return Err(ApplyError::from(StreamError::Closed(CloseCode::Done)));
                }
            }
        };
        tokio::time::timeout(timeout, waiting).await.ok().transpose()
    }

    fn read_log(&self, log: &LogDescriptor, after: Option<Head>, payloads: Payloads) -> Operations<'a> {
        let reader = ManifestReader::new(&self.provider.connection, log, &self.subscription.filter, after);
        Operations(match payloads {
            Payloads::None => reader,
            Payloads::Above(watermark) => reader.with_payloads_above(vec![watermark]),
        })
    }

    async fn first_unsigned(&self, log: &LogDescriptor) -> Option<OpSeq> {
        let upstream = Upstream { author: self.subscription.author, provider: Some(self.provider.peer) };
        upstream.heartbeat(&self.cx.replication, log.id()).await
    }

    fn skips_absent_author(&self) -> bool {
        self.subscription.skips_missing() && self.cx.replication.links.get(&self.subscription.author).is_none()
    }
}
