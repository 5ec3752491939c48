//! Tells state streams of the same name apart.

use super::StateStore;

impl StateStore {
    /// Whether both were opened on the same stream, and not on one of another account or server.
    pub fn is_same_stream(&self, other: &Self) -> bool {
        self.name == other.name && self.stream.cached_info().created == other.stream.cached_info().created
    }
}
