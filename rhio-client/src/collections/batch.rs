//! Writes of many entities, in requests of bounded size.

use std::borrow::Borrow;
use std::fmt;

use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use serde::{Deserialize, Serialize};

use super::client::parse;
use super::collection::{Body, Collection};
use super::error::{Error, location};

/// The longest line that a node accepts, without its line break.
pub(crate) const MAX_LINE_LEN: usize = 405_504;
/// A request is sent once it has this many bytes or lines. A response lists that many bad lines.
const REQUEST_LEN: usize = 1024 * 1024;
const REQUEST_LINES: u64 = 1000;

/// The outcome of [`Collection::put_all`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BatchReport {
    /// How many items created or changed an entity.
    pub written: u64,
    /// How many changed nothing. That includes those stored by an attempt whose response was lost.
    pub unchanged: u64,
    /// How many were refused.
    pub failed: u64,
    /// The refused items, in order.
    #[serde(default)]
    pub errors: Vec<ItemError>,
}

/// An item of a batch that was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ItemError {
    /// Its position among the items, from 1.
    #[serde(rename = "line")]
    pub number: u64,
    /// The HTTP status that describes the fault, such as 422.
    pub status: u16,
    /// The explanation.
    #[serde(rename = "error")]
    pub reason: String,
    /// The JSON pointer of the offending value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

impl fmt::Display for ItemError {
    /// The reason and the path, without the number.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.reason, location(&self.reason, self.path.as_deref()))
    }
}

/// A request of [`Collection::put_all`] failed as a whole.
#[derive(Debug, thiserror::Error)]
#[error("{source}; {done} items were processed, and repeating the batch is safe")]
#[non_exhaustive]
pub struct BatchError {
    /// How many leading items were stored or refused. Some later ones may be stored too.
    pub done: u64,
    /// The outcome of those items.
    pub report: Box<BatchReport>,
    /// Why the request failed.
    pub source: Error,
}

impl<T: Serialize> Collection<T> {
    /// Creates or replaces any number of entities in order, each as [`Collection::put`] does. It takes the items as it
    /// sends them, in requests of about 1 MiB or 1,000 items.
    ///
    /// The batch is not atomic, and a refused item does not stop the others: check [`BatchReport::errors`].
    ///
    /// # Errors
    /// When a request fails after its retries. The source is [`Error::NotFound`] if the collection does not exist.
    pub async fn put_all<I: AsRef<str>, P: Borrow<T>>(
        &self,
        items: impl IntoIterator<Item = (I, P)>,
    ) -> Result<BatchReport, BatchError> {
        let mut batch = Batch::new(self);
        let mut report = BatchReport::default();
        let mut items = items.into_iter().fuse();
        loop {
            while !batch.is_full() {
                let Some((id, properties)) = items.next() else { break };
                match serde_json::to_string(&Body { id: Some(id.as_ref()), properties: properties.borrow() }) {
                    Ok(line) if line.len() > MAX_LINE_LEN => batch.push_overlong(),
                    // A `RawValue` keeps its line breaks.
                    Ok(line) => batch.push(line.replace('\n', " ").as_bytes()),
                    Err(error) => batch.refuse(400, error.to_string()),
                }
            }
            let is_last = !batch.is_full();
            let part = match batch.flush().await {
                Ok(outcome) => outcome.report,
                Err(source) => return Err(BatchError { done: batch.done(), report: Box::new(report), source }),
            };
            report.add_counts(&part);
            report.errors.extend(part.errors);
            if is_last {
                return Ok(report);
            }
        }
    }
}

impl BatchReport {
    pub(crate) fn add_counts(&mut self, part: &Self) {
        self.written = self.written.saturating_add(part.written);
        self.unchanged = self.unchanged.saturating_add(part.unchanged);
        self.failed = self.failed.saturating_add(part.failed);
    }
}

/// The response to one request.
#[derive(Default, Deserialize)]
pub(crate) struct Outcome {
    #[serde(flatten)]
    pub report: BatchReport,
    /// The lines that kept only the newest of several values of an `all` property.
    #[serde(default)]
    pub collapsed: Vec<u64>,
}

/// Collects lines for the next request, and numbers them across requests.
pub(crate) struct Batch {
    collection: Collection,
    body: Vec<u8>,
    lines: u64,
    /// The lines that were refused here. An empty line stands in for each, to keep the numbers.
    refused: Vec<ItemError>,
    done: u64,
    keep_newest: bool,
}

impl Batch {
    pub fn new<T>(collection: &Collection<T>) -> Self {
        let collection = collection.untyped();
        Self { collection, body: Vec::new(), lines: 0, refused: Vec::new(), done: 0, keep_newest: false }
    }

    /// A batch that takes `all` properties as an export lists them, if the node's release can.
    #[cfg(feature = "commands")]
    pub fn for_import<T>(collection: &Collection<T>) -> Self {
        Self { keep_newest: true, ..Self::new(collection) }
    }

    /// Adds a line that has no line feed.
    pub fn push(&mut self, line: &[u8]) {
        self.body.extend_from_slice(line);
        self.body.push(b'\n');
        self.lines += 1;
    }

    /// Counts a line that is too long to send.
    pub fn push_overlong(&mut self) {
        self.refuse(413, format!("the JSON exceeds the limit of {MAX_LINE_LEN} bytes"));
    }

    fn refuse(&mut self, status: u16, reason: String) {
        self.push(b"");
        self.refused.push(ItemError { number: self.done + self.lines, status, reason, path: None });
    }

    pub fn is_empty(&self) -> bool {
        self.lines == 0
    }

    pub fn is_full(&self) -> bool {
        self.body.len() >= REQUEST_LEN || self.lines >= REQUEST_LINES
    }

    /// How many lines the successful requests had.
    pub fn done(&self) -> u64 {
        self.done
    }

    /// Sends the collected lines, and returns their outcome. A batch without any line still sends one request, which
    /// reveals a wrong collection or token. The batch must not be used after an error.
    pub async fn flush(&mut self) -> Result<Outcome, Error> {
        if self.is_empty() && self.done > 0 {
            return Ok(Outcome::default());
        }
        let body = Bytes::from(std::mem::take(&mut self.body));
        let mut outcome = self.post(body).await?;
        let Outcome { report, collapsed } = &mut outcome;
        for number in report.errors.iter_mut().map(|error| &mut error.number).chain(collapsed) {
            if !(1..=self.lines).contains(&*number) {
                return Err(Error::protocol("the response names a line that was not sent"));
            }
            *number += self.done;
        }
        report.failed = report.failed.saturating_add(self.refused.len() as u64);
        report.errors.append(&mut self.refused);
        report.errors.sort_by_key(|error| error.number);
        self.done += std::mem::take(&mut self.lines);
        Ok(outcome)
    }

    async fn post(&self, body: Bytes) -> Result<Outcome, Error> {
        let Collection { client, path, .. } = &self.collection;
        let was_reached = self.done > 0;
        let query = if self.keep_newest { "?keep_newest=true" } else { "" };
        let head = Request::post(format!("{path}/batch{query}"));
        let head = head.header(CONTENT_TYPE, "application/x-ndjson").header(CONTENT_LENGTH, body.len());
        parse(&client.send_with(head.body(body).map_err(Error::argument)?, was_reached).await?)
    }
}
