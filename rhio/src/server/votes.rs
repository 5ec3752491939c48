//! Reads and casts validation votes, for the NATS service and HTTP alike. Each configured voter votes on whether some content,
//! named by its hash, is valid. The verdict is what more than half of them say.

use std::borrow::Cow;
use std::time::Duration;

use rhio_api::model::{self, ContentVerdict, VoteRequest, VoteVerdict};
use rhio_api::times::rfc3339;
use rhio_api::{CommandError, ErrorKind};
use rhio_collections::votes::{Ballot, Origin, Tally, Verdict, Votes};
use rhio_core::id::BlobHash;
use serde::Deserialize;
use tokio::time::timeout;
use tracing::{debug, info};

use super::command;
use super::request::MAX_REQUEST_LEN;
use crate::status::overview::Overview;

/// How long a listing waits for verdicts before it goes without them.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);
const VOTE_FIELDS: &str = r#""verdict": "valid" or "invalid", optionally with "reason""#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NatsRequest {
    hash: String,
    verdict: Option<VoteVerdict>,
    reason: Option<String>,
}

/// Casts this node's vote from the payload of a NATS request, and returns all votes.
pub async fn put_over_nats(overview: &Overview, payload: &[u8]) -> Result<model::Votes, CommandError> {
    let Ok(NatsRequest { hash, verdict: Some(verdict), reason }) = serde_json::from_str(&text(payload)?) else {
        return Err(invalid_request(&format!(r#""hash" and {VOTE_FIELDS}"#)));
    };
    cast(overview, parse_hash(&hash)?, VoteRequest { verdict, reason }, "nats").await
}

/// The votes on the hash in the payload of a NATS request, which is plain or JSON.
pub async fn get_over_nats(overview: &Overview, payload: &[u8]) -> Result<model::Votes, CommandError> {
    let text = text(payload)?;
    match serde_json::from_str(&text) {
        Ok(NatsRequest { hash, verdict: None, reason: None }) => get(overview, &hash).await,
        _ => get(overview, text.trim()).await,
    }
}

fn text(payload: &[u8]) -> Result<Cow<'_, str>, CommandError> {
    if payload.len() > MAX_REQUEST_LEN {
        let reason = format!("the request is longer than {MAX_REQUEST_LEN} bytes");
        return Err(CommandError::new(ErrorKind::TooLarge, reason));
    }
    Ok(String::from_utf8_lossy(payload))
}

/// The votes on a hash.
pub async fn get(overview: &Overview, hash: &str) -> Result<model::Votes, CommandError> {
    let hash = parse_hash(hash)?;
    Ok(describe(hash, votes(overview)?.tally(hash).await.map_err(refusal)?))
}

/// Casts this node's vote from the body of an HTTP request, and returns all votes.
pub async fn put(overview: &Overview, hash: &str, body: &[u8]) -> Result<model::Votes, CommandError> {
    let hash = parse_hash(hash)?;
    cast(overview, hash, serde_json::from_slice(body).map_err(|_| invalid_request(VOTE_FIELDS))?, "http").await
}

async fn cast(
    overview: &Overview,
    hash: BlobHash,
    request: VoteRequest,
    via: &'static str,
) -> Result<model::Votes, CommandError> {
    let valid = request.verdict == VoteVerdict::Valid;
    let ballot = Ballot::new(valid, &request.reason.unwrap_or_default()).map_err(refusal)?;
    let votes = votes(overview)?;
    votes.cast(hash, &ballot, Origin::Manual).await.map_err(refusal)?;
    info!(code = "vote_cast", %hash, valid, via, "recorded an operator's vote");
    Ok(describe(hash, votes.tally(hash).await.map_err(refusal)?))
}

/// Sets the verdicts of a page of objects, unless the votes are not configured or not available.
pub async fn add_verdicts(overview: &Overview, objects: &mut [model::CatalogObject]) {
    let Some(votes) = votes(overview).ok().filter(Votes::is_ready) else { return };
    let hashed =
        objects.iter_mut().filter_map(|object| Some((object.hash.as_ref()?.parse::<BlobHash>().ok()?, object)));
    let (hashes, objects): (Vec<_>, Vec<_>) = hashed.unzip();
    match timeout(LISTING_TIMEOUT, votes.verdicts(&hashes)).await {
        Ok(Ok(found)) => objects.into_iter().zip(found).for_each(|(object, one)| object.verdict = Some(verdict(one))),
        Ok(Err(error)) => debug!(error = error.message, "listing objects without verdicts"),
        Err(_) => debug!("verdict lookup timed out; listing objects without verdicts"),
    }
}

fn votes(overview: &Overview) -> Result<Votes, CommandError> {
    command::router(overview)?;
    let running = overview.running().ok_or_else(|| CommandError::unavailable("the node is restarting; try again"))?;
    let missing = || CommandError::conflict("this node has no voters; add a 'validation' section to its configuration");
    running.validation.votes().ok_or_else(missing)
}

fn parse_hash(text: &str) -> Result<BlobHash, CommandError> {
    text.to_ascii_lowercase().parse().map_err(|_| CommandError::invalid("expected a hash of 64 hex digits"))
}

fn invalid_request(fields: &str) -> CommandError {
    CommandError::invalid(format!("invalid request; expected a JSON object with {fields}"))
}

fn refusal(error: rhio_collections::Error) -> CommandError {
    CommandError::new(ErrorKind::from_status(error.status).unwrap_or(ErrorKind::Internal), error.message)
}

fn verdict(verdict: Verdict) -> ContentVerdict {
    match verdict {
        Verdict::Valid => ContentVerdict::Valid,
        Verdict::Invalid => ContentVerdict::Invalid,
        Verdict::Undecided => ContentVerdict::Undecided,
    }
}

fn describe(hash: BlobHash, tally: Tally) -> model::Votes {
    let result = verdict(tally.verdict());
    let votes = tally.votes.into_iter().map(|vote| model::Vote {
        node: vote.node,
        author: vote.author.to_string(),
        verdict: if vote.ballot.is_valid() { VoteVerdict::Valid } else { VoteVerdict::Invalid },
        reason: vote.ballot.reason().to_owned(),
        time: rfc3339(vote.time),
        manual: vote.origin == Origin::Manual,
    });
    model::Votes { hash: hash.to_string(), verdict: result, voters: tally.voters, votes: votes.collect() }
}
