//! Asks the validator about one object, if that is still needed, and records the reply as this node's vote on whether the
//! content is valid. The validator is the user's own NATS service.

use std::time::Duration;

use rhio_collections::votes::{Ballot, Origin, Votes};
use rhio_core::id::BlobHash;
use rhio_nats::client::Client;
use rhio_nats::service::{self, CallError};
use rhio_router::{Candidate, Router};
use serde_json::{Value, json};
use tracing::debug;

use super::queue::Outcome;
use super::reply;
use super::verdicts::VerdictSource;

pub struct Validator<'a> {
    pub client: &'a Client,
    pub router: &'a Router,
    pub verdicts: &'a VerdictSource,
    pub subject: String,
    pub timeout: Duration,
}

impl Validator<'_> {
    pub async fn attempt(&self, hash: BlobHash) -> Outcome {
        let Some(votes) = self.verdicts.votes() else { return Outcome::Deferred };
        let candidate = match self.needing_vote(&votes, hash).await {
            Ok(Some(candidate)) => candidate,
            Ok(None) => return Outcome::Skipped,
            Err(error) => {
                debug!(%hash, error, "cannot tell whether an object needs a vote; retrying");
                return Outcome::Deferred;
            }
        };
        let ballot = match self.request(&candidate).await {
            Ok(ballot) => ballot,
            Err(outcome) => return outcome,
        };
        match votes.cast(hash, &ballot, Origin::Validator).await {
            Ok(()) => {
                debug!(%hash, valid = ballot.is_valid(), "recorded the validator's vote");
                Outcome::Recorded
            }
            Err(error) => failed(&candidate, &format!("the vote cannot be stored: {}", error.message)),
        }
    }

    async fn needing_vote(&self, votes: &Votes, hash: BlobHash) -> Result<Option<Candidate>, String> {
        let tally = votes.tally(hash).await.map_err(|error| error.message)?;
        if tally.has_voted(votes.node()) {
            return Ok(None);
        }
        let candidate = self.router.candidate(hash).await.map_err(|error| error.reason)?;
        Ok(candidate.filter(|candidate| tally.needs_vote(votes.node(), candidate.author)))
    }

    async fn request(&self, candidate: &Candidate) -> Result<Ballot, Outcome> {
        let subject = &self.subject;
        let payload = describe(candidate, self.router.node_name(candidate.author)).to_string();
        match service::call(self.client, subject, payload.into(), self.timeout).await {
            Ok(reply) => reply::read(&reply).map_err(|error| failed(candidate, &error)),
            Err(CallError::NoReply(error)) => Err(failed(candidate, &format!("the validator did not reply: {error}"))),
            Err(error) => Err(Outcome::Unreachable(format!("cannot reach a validator on '{subject}': {error}"))),
        }
    }
}

fn failed(candidate: &Candidate, why: &str) -> Outcome {
    let key = rhio_core::text::visible(candidate.key.as_str().as_bytes());
    Outcome::Failed(format!("no vote on '{}/{key}': {why}", candidate.bucket))
}

fn describe(candidate: &Candidate, node: String) -> Value {
    let (local_bucket, local_key) = candidate.local.clone().unzip();
    json!({
        "hash": candidate.hash.to_string(),
        "node": node,
        "author": candidate.author.to_string(),
        "bucket": candidate.bucket,
        "key": candidate.key.as_str(),
        "size": candidate.size,
        "content_type": candidate.content_type,
        "local": candidate.local.is_some(),
        "local_bucket": local_bucket,
        "local_key": local_key,
        "path": format!("/api/v1/content/{}?unvalidated=true", candidate.hash),
    })
}
