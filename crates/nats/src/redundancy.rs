pub use crate::state::stream_replicas::*; // alias
