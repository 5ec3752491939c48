//! The received part of a stream's next frame, and how it passes to the stream that [`resume`]s the frame.

use std::mem::take;
use std::sync::Arc;

use bytes::BytesMut;
use parking_lot::Mutex;

use crate::protocol::resume;

/// A shorter prefix saves little more than its request costs.
const MIN_PREFIX_LEN: usize = 256;

/// Holds the prefix of an interrupted frame between two streams. It is the reader's own buffer, so it takes no more
/// memory than the stream did. Clones share it.
#[derive(Clone, Default)]
pub struct FramePrefix(Arc<Mutex<BytesMut>>);

impl std::fmt::Debug for FramePrefix {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FramePrefix({} bytes)", self.0.lock().len())
    }
}

#[derive(Default)]
pub(super) struct ReadBuffer {
    /// The received part of the next frame, which survives a cancelled read.
    pub bytes: BytesMut,
    /// The prefix from an earlier stream, until the first frame shows whether the peer continues it.
    pub inherited: BytesMut,
    /// Gets the prefix when the stream ends.
    keeper: Option<FramePrefix>,
}

impl ReadBuffer {
    /// Takes over the kept prefix, and returns the request that continues it.
    pub fn inherit(&mut self, keeper: &FramePrefix) -> Option<resume::Request> {
        self.inherited = take(&mut *keeper.0.lock());
        self.keeper = Some(keeper.clone());
        resume::Request::of(&self.inherited)
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        let prefix = if self.inherited.is_empty() { &mut self.bytes } else { &mut self.inherited };
        if let Some(keeper) = self.keeper.as_ref().filter(|_| prefix.len() >= MIN_PREFIX_LEN) {
            *keeper.0.lock() = take(prefix);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_outlasts_a_stream_that_receives_no_frame() {
        let keeper = FramePrefix::default();
        let prefix = [7; MIN_PREFIX_LEN];
        for (received, request) in [(&prefix[..], None), (&[3][..], resume::Request::of(&prefix))] {
            let mut buffer = ReadBuffer::default();
            assert_eq!(buffer.inherit(&keeper), request);
            buffer.bytes.extend_from_slice(received);
        }
        assert_eq!(keeper.0.lock()[..], prefix);
    }
}
