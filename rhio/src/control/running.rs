//! The parts of a node that has started.

use std::sync::Arc;

use rhio_nats::client::Client;
use rhio_nats::state::StateStore;
use rhio_router::Router;

/// They exist once NATS has been reached.
#[derive(Clone)]
pub struct Running {
    /// The data path.
    pub router: Arc<Router>,
    /// The local NATS.
    pub client: Client,
    /// The state stream.
    pub state: Arc<StateStore>,
}
