//! Lists what a node has in its state stream, for `rhio check`. It creates neither the stream nor a consumer.

use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::codec::Decoder;
use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::patterns::Record;

use super::subject::{StatePattern, StateSubject};
use crate::client::Client;
use crate::jetstream::{Detail, Error};
use crate::leader;
use crate::read::listings::subjects_fit;

const MAX_SUBJECTS: usize = 500_000;
const MAX_CONCURRENT_REQUESTS: usize = 16;

#[derive(Debug, Default)]
pub struct Contents {
    pub subjects: Vec<StateSubject>,
    /// The logs of all authors, except those in another format.
    pub logs: Vec<LogDescriptor>,
    /// The sources that patterns have accepted.
    pub matched: Vec<Record>,
}

/// `None` if there are too many subjects. The caller sets the timeout.
pub async fn read(client: &Client, state_stream: &str, node: PublicKey) -> Result<Option<Contents>, Error> {
    let state = match client.jetstream.get_stream(state_stream).await {
        Err(error) if error.is_missing() => return Ok(Some(Contents::default())),
        state => &state?,
    };
    let filter = StatePattern::Everything.of(node);
    if !subjects_fit(client, state_stream, &filter).await.map_err(Error::other)? {
        return Ok(None);
    }
    let listed = Box::pin(leader::details(state, Detail::Subjects(&filter))).await?.into_subjects();
    let listed: Vec<_> = listed.take(MAX_SUBJECTS + 1).try_collect().await?;
    if listed.len() > MAX_SUBJECTS {
        return Ok(None);
    }
    let subjects: Vec<_> = listed.into_iter().filter_map(|(subject, _)| StateSubject::parse(node, &subject)).collect();
    let payloads = |is_wanted: fn(&StateSubject) -> bool| {
        let wanted: Vec<_> = subjects.iter().filter(|it| is_wanted(it)).map(|it| it.of(node)).collect();
        let reads = stream::iter(wanted).map(move |subject| async move { state.last_message(&subject).await });
        reads.buffered(MAX_CONCURRENT_REQUESTS).map_ok(|last| last.map(|it| it.payload)).try_collect::<Vec<_>>()
    };
    let descriptors = payloads(|it| matches!(it, StateSubject::Descriptor { .. })).await?;
    let logs = descriptors
        .into_iter()
        .flatten()
        .filter_map(|it| LogDescriptor::read(&mut Decoder::new(it.into())).ok())
        .collect();
    let records = payloads(|it| matches!(it, StateSubject::Matched(_))).await?;
    let matched = records.into_iter().flatten().filter_map(|it| serde_json::from_slice(&it).ok()).collect();
    Ok(Some(Contents { subjects, logs, matched }))
}
