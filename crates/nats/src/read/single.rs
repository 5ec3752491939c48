//! Single messages of a stream.

use std::time::Duration;

use bytes::Bytes;

use super::ReadError;
use crate::client::Client;
use crate::connection::pool::Lent;
use crate::connection::protocol::parse::Message;
use crate::connection::raw::exchange::{AskError, Exchange};
use crate::jetstream::wire::{Api, GetRequest, LastRequest, Single, subject_of_direct};
use crate::leader::gate::Raw;

/// How long the answers to questions that are asked at once may take.
const ANSWER: Duration = Duration::from_secs(5);

/// A pooled connection on which only the stream's current leader responds.
pub(crate) async fn checkout(client: &Client, stream: &str) -> Result<Lent, ReadError> {
    let mut lent = client.pool.lend().await?;
    await_leader(client, lent.exchange()?, stream).await?;
    Ok(lent)
}

/// Waits until only the stream's current leader responds on a connection that has nothing in flight.
pub(crate) async fn await_leader(client: &Client, exchange: &mut Exchange, stream: &str) -> Result<(), ReadError> {
    let wait = client.await_leader(Raw::new(exchange, |_, _| {}), stream).await;
    let wait = wait.inspect_err(|_| exchange.doubt())?;
    wait.into_result().map_err(|error| ReadError::Nats(error.into()))
}

/// When the message that a question is about was stored, and its headers; `None` when there is none. Of a subject that is
/// no text nothing is asked: many streams don't tell it.
///
/// # Errors
/// When NATS does not answer.
pub(crate) async fn glance(
    client: &Client,
    stream: &str,
    question: GetRequest<'_>,
) -> Result<Option<Single>, ReadError> {
    let api = Api::new(client.pool.settings());
    let mut lent = checkout(client, stream).await?;
    let answer = lent.exchange()?.ask(&api.get(stream), question.json().into(), ANSWER).await?;
    Ok(Single::read(&answer)?)
}

/// The message that a question is about; `None` when there is none.
///
/// # Errors
/// When NATS does not answer, or does not tell the subject.
pub(crate) async fn get(client: &Client, stream: &str, question: GetRequest<'_>) -> Result<Option<Single>, ReadError> {
    whole(get_all(client, stream, &[question]).await?.pop().flatten())
}

/// The messages that several questions are about, in their order. They are all under way at once, so there should not be
/// too many, nor too large ones. A subject that the stream does not tell stays open.
///
/// # Errors
/// When NATS does not answer one of them.
pub(crate) async fn get_all(
    client: &Client,
    stream: &str,
    questions: &[GetRequest<'_>],
) -> Result<Vec<Option<Single>>, ReadError> {
    let api = Api::new(client.pool.settings());
    let mut lent = checkout(client, stream).await?;
    ask_all(lent.exchange()?, &api, stream, questions).await
}

/// The same over a connection that is there.
///
/// # Errors
/// When NATS does not answer one of them, or does not tell a subject.
pub async fn get_over(
    exchange: &mut Exchange,
    api: &Api,
    stream: &str,
    questions: &[GetRequest<'_>],
) -> Result<Vec<Option<Single>>, ReadError> {
    ask_all(exchange, api, stream, questions).await?.into_iter().map(whole).collect()
}

/// The last message under a filter.
///
/// # Errors
/// When NATS does not answer, or does not tell the subject.
pub async fn last_over(
    exchange: &mut Exchange,
    api: &Api,
    stream: &str,
    filter: &str,
) -> Result<Option<Single>, ReadError> {
    let question = LastRequest { filter }.json().into();
    let answer = exchange.ask(&api.get(stream), question, ANSWER).await?;
    whole(told(exchange, api, stream, &answer).await?)
}

async fn ask_all(
    exchange: &mut Exchange,
    api: &Api,
    stream: &str,
    questions: &[GetRequest<'_>],
) -> Result<Vec<Option<Single>>, ReadError> {
    let payloads = questions.iter().map(|question| Bytes::from(question.json()));
    let answers = exchange.ask_all(&api.get(stream), payloads, ANSWER).await?;
    let mut found = Vec::with_capacity(answers.len());
    for answer in &answers {
        found.push(told(exchange, api, stream, answer).await?);
    }
    Ok(found)
}

/// The message of an answer, with its subject if the stream tells that.
async fn told(exchange: &mut Exchange, api: &Api, stream: &str, answer: &Message) -> Result<Option<Single>, ReadError> {
    let mut single = Single::read(answer)?;
    if let Some(single) = single.as_mut().filter(|single| single.subject.is_err()) {
        // JSON can't hold its subject; a stream with allow_direct can tell it.
        let seq = single.seq;
        let question = GetRequest { seq, filter: None }.json().into();
        let subject = match exchange.ask(&api.direct_get(stream), question, ANSWER).await {
            Ok(answer) => subject_of_direct(&answer, seq),
            Err(AskError::Denied(_)) => None,
            Err(error) => return Err(error.into()),
        };
        if let Some(subject) = subject {
            single.subject = Ok(subject);
        }
    }
    Ok(single)
}

fn whole(single: Option<Single>) -> Result<Option<Single>, ReadError> {
    match single {
        Some(Single { seq, subject: Err(_), .. }) => Err(ReadError::Untold(seq)),
        whole => Ok(whole),
    }
}
