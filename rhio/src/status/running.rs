//! The parts of a node that has started.

use std::sync::Arc;

use rhio_collections::Collections;
use rhio_nats::client::Client;
use rhio_nats::state::StateStore;
use rhio_router::Router;

use crate::validation::Validation;

/// They exist once NATS has been reached.
#[derive(Clone)]
pub struct Running {
    /// The data path.
    pub router: Arc<Router>,
    /// The local NATS.
    pub client: Client,
    /// The state stream.
    pub state: Arc<StateStore>,
    /// The collections.
    pub collections: Arc<Collections>,
    /// The votes and the validator.
    pub validation: Arc<Validation>,
}
