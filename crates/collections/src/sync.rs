//! Anti-entropy: members compare their definitions and sets of deltas, and fetch what replication does not bring.
//!
//! [`run`] asks the other members, [`serve`] responds to them, and both report through one [`State`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::collection::Collection;

mod client;
mod fetch_plan;
mod server;
mod state;
// Public only for its fuzz target.
#[doc(hidden)]
pub mod wire;

pub use crate::peers::{PeerError, Peers, Replication};
pub use server::serve;
pub use state::{MemberState, MemberStatus, State};

const MEMBERS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Synchronizes with each member until it is dropped. It follows changes of the definition.
pub async fn run(local: Collection, state: Arc<State>, peers: Arc<dyn Peers>) {
    loop {
        let members = local.other_members();
        state.set_members(&members);
        let clients =
            members.iter().filter_map(|(name, key)| Some(client::run(&local, &state, &*peers, name, (*key)?)));
        let changed = async {
            while local.other_members() == members {
                tokio::time::sleep(MEMBERS_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = changed => {}
            _ = join_all(clients), if members.iter().any(|(_, key)| key.is_some()) => {}
        }
    }
}
