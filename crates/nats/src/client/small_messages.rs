//! Remembers up to which sequence a stream has no message that is too large for `STREAM.MSG.GET`.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::jetstream::stream_info::StreamSummary;

/// By the stream's name.
#[derive(Debug, Default)]
pub(crate) struct SmallMessages(Mutex<HashMap<String, Scanned>>);

#[derive(Debug)]
struct Scanned {
    created: Option<u64>,
    through: u64,
}

impl SmallMessages {
    /// At most the stream's last sequence, and 0 if the stream was re-created or has gone back.
    pub fn through(&self, stream: &str, info: &StreamSummary) -> u64 {
        let is_current =
            |scanned: &&Scanned| scanned.created == info.created() && scanned.through <= info.state.last_seq;
        self.0.lock().get(stream).filter(is_current).map_or(0, |scanned| scanned.through)
    }

    pub fn set_through(&self, stream: &str, info: &StreamSummary, through: u64) {
        self.0.lock().insert(stream.to_owned(), Scanned { created: info.created(), through });
    }
}
