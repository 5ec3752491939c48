//! Which of an author's logs a subscription reads. Whole streams are all published with the filter `>`, so only their
//! names distinguish them.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::peers::grant::Offer;
use rhio_core::subject::Filter;
use rhio_core::wire::Interest;
use rhio_net::protocol::source_stream;
use rhio_net::{Connection, FrameReader, FrameWriter, StreamError, stream};

#[derive(Clone, Debug)]
pub struct Selection {
    pub interest: Interest,
    /// The only source stream; `None` for any.
    pub stream: Option<String>,
}

impl From<Interest> for Selection {
    fn from(interest: Interest) -> Self {
        Self { interest, stream: None }
    }
}

impl Selection {
    pub fn messages(filter: &Filter, stream: Option<&str>) -> Self {
        Self { interest: Interest::Messages(filter.clone()), stream: stream.map(str::to_owned) }
    }

    fn has_stream(&self, name: &str) -> bool {
        self.stream.as_ref().is_none_or(|only| only == name)
    }

    /// Whether a log lists the messages of a stream that is not selected.
    pub fn is_other_stream(&self, log: &LogDescriptor) -> bool {
        log.source().is_some_and(|source| !self.has_stream(&source.stream))
    }

    pub fn has_log(&self, log: &LogDescriptor) -> bool {
        !self.is_other_stream(log) && Offer::of(log).meets(&self.interest)
    }

    pub fn has_offer(&self, offer: &Offer) -> bool {
        !matches!(offer, Offer::Messages { stream, .. } if !self.has_stream(stream)) && offer.meets(&self.interest)
    }

    /// Opens the QUIC stream for a `Watch` or `Seek`.
    pub async fn open(&self, connection: &Connection) -> Result<(FrameWriter, FrameReader), StreamError> {
        let (mut writer, reader) = stream::open(connection).await?;
        if let Some(name) = &self.stream {
            writer.send_extension(source_stream::REQUEST, name.as_bytes()).await?;
        }
        Ok((writer, reader))
    }
}
