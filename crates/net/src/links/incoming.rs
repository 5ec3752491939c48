//! A QUIC stream that a peer opened, and the reading of its first frame, which is the request. A request is either a
//! basic [`Frame`], or an extension frame.

use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::wire::{CloseCode, Frame};
use tracing::debug;

use crate::connection::Connection;
use crate::protocol::extension;
use crate::stream::{FrameReader, FrameWriter, StreamError, reject_unsupported};

pub struct Incoming {
    /// Authenticated by the QUIC handshake.
    pub peer: PublicKey,
    pub writer: FrameWriter,
    pub reader: FrameReader,
    pub connection: Connection,
}

impl Incoming {
    /// The frame kind of the request, if it is an extension frame. The frame stays unread.
    pub async fn extension_kind(&mut self) -> Result<Option<u8>, StreamError> {
        Ok(self.reader.peek_header().await?.and_then(extension::kind))
    }

    /// Reads the request. `None` when there is nothing to serve: the stream is empty, or the request is unknown and the
    /// stream has been reset with `Unsupported`.
    pub async fn request(&mut self) -> Result<Option<Frame>, StreamError> {
        match self.reader.next().await {
            Err(StreamError::Invalid(error @ DecodeError::UnknownKind(_))) => {
                debug!(peer = %self.peer, %error, "reset a stream: unsupported request");
                reject_unsupported(&mut self.writer, &mut self.reader);
                Ok(None)
            }
            first => first,
        }
    }

    /// Finishes the stream, or resets both directions with the code of an `error`.
    pub async fn close(mut self, error: Option<CloseCode>) {
        match error {
            None => self.writer.finish().await,
            Some(code) => {
                self.reader.stop(code);
                self.writer.reset(code);
            }
        }
    }
}
