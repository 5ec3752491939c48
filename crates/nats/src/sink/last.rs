//! Whose the last message under a subject is.

use std::collections::HashMap;
use std::time::Duration;

use rhio_core::id::{LocalSeq, PublicKey};
use rhio_core::messages::headers;
use rhio_core::messages::subscriber::applier::{LastValue, ValueVersion};

use super::{Sink, SinkError};
use crate::raw::js::{Api, LastRequest, Single};
use crate::reader::ReadError;
use crate::reader::single::checkout;

/// How long the answer may take.
const ANSWER: Duration = Duration::from_secs(5);
/// Questions that are under way at once.
const AT_ONCE: usize = 64;

/// Whether a stream can be asked what it has last under a subject: in one that is no text nobody could name it, and a wildcard
/// would stand for other subjects.
pub fn can_be_asked_for(subject: &[u8]) -> bool {
    std::str::from_utf8(subject).is_ok_and(|subject| !subject.split('.').any(|token| matches!(token, "*" | ">")))
}

/// Whether a server has put an end to the value for its age: the one here, or the author's.
fn is_end(last: &Single) -> bool {
    let source = headers::restore(&last.headers).map(|(block, _)| block);
    headers::is_max_age_marker(source.as_ref().unwrap_or(&last.headers), &last.payload)
}

impl Sink {
    /// What the stream has last under each of these subjects, and its number; 0 for none. What [can't be asked
    /// for](can_be_asked_for) is left out. `here`: whose the values are that apps have written to this stream.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn last_under<'a>(
        &self,
        subjects: impl IntoIterator<Item = &'a [u8]>,
        here: PublicKey,
    ) -> Result<HashMap<&'a [u8], (LocalSeq, LastValue)>, SinkError> {
        let subjects = subjects.into_iter().filter(|subject| can_be_asked_for(subject));
        let subjects: Vec<&str> = subjects.filter_map(|subject| std::str::from_utf8(subject).ok()).collect();
        if subjects.is_empty() {
            return Ok(HashMap::new());
        }
        let api = Api::new(self.client.pool.settings());
        let mut lent = checkout(&self.client, &self.name).await?;
        let mut found = HashMap::new();
        for some in subjects.chunks(AT_ONCE) {
            let questions = some.iter().map(|filter| LastRequest { filter }.json().into());
            let answers = lent.exchange()?.ask_all(&api.get(&self.name), questions, ANSWER).await?;
            for (subject, answer) in some.iter().zip(&answers) {
                let last = Single::read(answer).map_err(ReadError::from)?;
                let seq = LocalSeq(last.as_ref().map_or(0, |last| last.seq));
                found
                    .insert(subject.as_bytes(), (seq, last.map_or(LastValue::Nothing, |last| self.whose(&last, here))));
            }
        }
        Ok(found)
    }

    /// Whose a message is that the stream has.
    fn whose(&self, last: &Single, here: PublicKey) -> LastValue {
        if is_end(last) {
            return LastValue::End;
        }
        let author = headers::get(&last.headers, headers::PUBLIC_KEY);
        let author = author.and_then(|author| std::str::from_utf8(author).ok()?.parse::<PublicKey>().ok());
        let source = headers::get(&last.headers, headers::SOURCE).and_then(headers::read_source);
        match (author, source) {
            (Some(author), Some((_, position))) if author == self.author => LastValue::Own(position),
            (Some(author), Some((_, position))) => LastValue::Others(ValueVersion { time: position.time, author }),
            _ => LastValue::Others(ValueVersion { time: last.time, author: here }),
        }
    }
}
