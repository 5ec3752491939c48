//! The access check with which this node forwards another author's log from its own stored copy, the replica.
//!
//! A reader is served only while a forwarding grant admits it: the author's signed, expiring statement of who may read
//! which logs. The forwarders of streams and of buckets both get their [`LogAccess`] from here.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::About;
use rhio_core::log::operation::Head;
use rhio_core::log::tail::Tail;
use rhio_core::wire::{CloseCode, Interest};
use rhio_nats::state::LogSubject;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::grants::{Grants, KnownGrants};
use crate::logs::replica::{LogReplica, LogReplicas};
use crate::runtime::clock::now_millis;
use crate::selection::Selection;
use crate::server::LogAccess;
use crate::server::access_list::AccessList;
use crate::status::EntryStatus;

pub struct GrantedLogWatch {
    end: watch::Receiver<Tail>,
    grants: watch::Receiver<KnownGrants>,
}

/// A stored copy of a log, with the grants that decide who may read it.
pub struct GrantedLog {
    pub replica: Arc<LogReplica>,
    selection: Selection,
    grants: Arc<Grants>,
    /// Cancelled when the replica's subscription stops.
    stop: CancellationToken,
}

impl GrantedLog {
    pub fn new(cx: &Context, replica: Arc<LogReplica>, stop: CancellationToken) -> Self {
        let selection = match &replica.descriptor.about {
            About::Messages(source) => Selection::messages(&source.filter, Some(&source.stream)),
            About::Bucket(bucket) => Interest::Bucket(bucket.clone()).into(),
        };
        Self { replica, selection, grants: Arc::clone(&cx.grants), stop }
    }

    /// When the grant that admits the reader and lists this log expires, in Unix milliseconds; 0 if there is none.
    fn until(&self, reader: &PublicKey) -> u64 {
        let author = self.replica.descriptor.author;
        let governing = self.grants.governing(author, &self.selection, reader);
        let listing = governing.iter().find(|grant| grant.statement().terms(author, self.replica.log).is_some());
        listing.map_or(0, |grant| grant.statement().until)
    }

    pub fn admits(&self, reader: &PublicKey) -> bool {
        now_millis() < self.until(reader)
    }
}

/// Serves a replica to one reader. Its [`LogAccess`] follows from the replica and the grants.
pub trait Forwarder: Send + Sync {
    fn parts(&self) -> ForwarderParts<'_>;
}

/// A replica, and the state of the subscription that stores it. `access_list` tracks the peers that are reading it.
pub struct ForwarderParts<'a> {
    pub granted: &'a GrantedLog,
    pub status: &'a EntryStatus,
    pub access_list: &'a AccessList,
    /// All of the subscription's replicas.
    pub replicas: &'a LogReplicas,
}

impl<F: Forwarder> LogAccess for F {
    type Watch = GrantedLogWatch;

    fn status(&self) -> &EntryStatus {
        self.parts().status
    }

    fn access_list(&self) -> &AccessList {
        self.parts().access_list
    }

    fn admits(&self, reader: &PublicKey) -> bool {
        self.parts().granted.admits(reader)
    }

    fn subject(&self) -> &LogSubject {
        &self.parts().granted.replica.subject
    }

    /// The log server has found a stored operation missing. The subscription then fetches it again.
    fn state_lost(&self) {
        self.parts().replicas.report_state_loss();
    }

    fn watch(&self) -> GrantedLogWatch {
        let granted = self.parts().granted;
        GrantedLogWatch { end: granted.replica.end(), grants: granted.grants.watch() }
    }

    /// The replica's last durable operation. Fails once its subscription has stopped.
    fn head(&self, watch: &mut GrantedLogWatch) -> Result<Option<Head>, CloseCode> {
        if self.parts().granted.stop.is_cancelled() {
            return Err(CloseCode::Unavailable);
        }
        Ok(watch.end.borrow_and_update().head)
    }

    /// Waits until the replica or a grant changes, or the reader's access expires.
    async fn changed(&self, watch: &mut GrantedLogWatch, reader: &PublicKey) -> Result<(), CloseCode> {
        let granted = self.parts().granted;
        let remaining = Duration::from_millis(granted.until(reader).saturating_sub(now_millis()));
        tokio::select! {
            changed = watch.end.changed() => changed.map_err(|_| CloseCode::Unavailable),
            changed = watch.grants.changed() => changed.map_err(|_| CloseCode::Unavailable),
            () = tokio::time::sleep(remaining) => Ok(()),
            () = granted.stop.cancelled() => Err(CloseCode::Unavailable),
        }
    }
}
