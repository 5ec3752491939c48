//! A replica of another author's log, served for as long as a grant admits the reader.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::About;
use rhio_core::log::operation::Head;
use rhio_core::messages::publisher::signer::Tail;
use rhio_core::wire::{CloseCode, Interest};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::replication::context::Context;
use crate::replication::grants::{Grants, KnownGrants};
use crate::replication::logs::replica::LogReplica;
use crate::runtime::clock::now_millis;

/// Watches the replica's end and the grants.
pub struct GrantedLogWatch {
    end: watch::Receiver<Tail>,
    grants: watch::Receiver<KnownGrants>,
}

/// The part of a served log that forwarders of messages and of catalogs share.
pub struct GrantedLog {
    pub replica: Arc<LogReplica>,
    interest: Interest,
    grants: Arc<Grants>,
    /// Cancelled when the replica's subscription stops.
    stop: CancellationToken,
}

impl GrantedLog {
    pub fn new(cx: &Context, replica: Arc<LogReplica>, stop: CancellationToken) -> Self {
        let interest = match &replica.descriptor.about {
            About::Messages(source) => Interest::Messages(source.filter.clone()),
            About::Bucket(bucket) => Interest::Bucket(bucket.clone()),
        };
        Self { replica, interest, grants: Arc::clone(&cx.grants), stop }
    }

    /// When the reader's access expires, in Unix milliseconds; 0 if it has none.
    fn until(&self, reader: &PublicKey) -> u64 {
        let author = self.replica.descriptor.author;
        let governing = self.grants.governing(author, &self.interest, reader);
        let listing = governing.iter().find(|grant| grant.statement().terms(author, self.replica.log).is_some());
        listing.map_or(0, |grant| grant.statement().until)
    }

    pub fn admits(&self, reader: &PublicKey) -> bool {
        now_millis() < self.until(reader)
    }

    pub fn watch(&self) -> GrantedLogWatch {
        GrantedLogWatch { end: self.replica.end(), grants: self.grants.watch() }
    }

    pub fn head(&self, watch: &mut GrantedLogWatch) -> Result<Option<Head>, CloseCode> {
        if self.stop.is_cancelled() {
            return Err(CloseCode::Unavailable);
        }
        Ok(watch.end.borrow_and_update().head)
    }

    /// Waits until the replica or a grant changes, or the reader's access expires.
    pub async fn changed(&self, watch: &mut GrantedLogWatch, reader: &PublicKey) -> Result<(), CloseCode> {
        let remaining = Duration::from_millis(self.until(reader).saturating_sub(now_millis()));
        tokio::select! {
            changed = watch.end.changed() => changed.map_err(|_| CloseCode::Unavailable),
            changed = watch.grants.changed() => changed.map_err(|_| CloseCode::Unavailable),
            () = tokio::time::sleep(remaining) => Ok(()),
            () = self.stop.cancelled() => Err(CloseCode::Unavailable),
        }
    }
}
