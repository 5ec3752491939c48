//! Delays tasks at startup until the [roster](crate::roster) is loaded. Otherwise a publisher would recover its log
//! without querying its peers, and would sign a forwarding grant that revokes their access.

use rhio_replication::status::{Diagnostic, EntryStatus};
use tokio::sync::watch;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RosterLoad {
    #[default]
    Pending,
    /// The last attempt failed, and is retried.
    Failed(Diagnostic),
    Done,
}

#[derive(Clone, Default)]
pub struct RosterGate(watch::Sender<RosterLoad>);

impl RosterGate {
    pub fn load(&self) -> RosterLoad {
        self.0.borrow().clone()
    }

    pub fn set(&self, load: RosterLoad) {
        self.0.send_replace(load);
    }

    /// Waits until the first attempt has ended.
    pub async fn attempted(&self) {
        // It cannot fail while `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|load| *load != RosterLoad::Pending).await;
    }

    /// Waits until the peers are loaded. Failures become the state of `status`.
    pub async fn loaded(&self, status: Option<&EntryStatus>) {
        let mut changes = self.0.subscribe();
        loop {
            let load = changes.borrow_and_update().clone();
            match (load, status) {
                (RosterLoad::Done, _) => return,
                (RosterLoad::Failed(failure), Some(status)) => status.set_waiting(failure),
                _ => {}
            }
            let _ = changes.changed().await;
        }
    }
}
