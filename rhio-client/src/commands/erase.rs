//! `collection erase`: erases an entity at every member, and waits for their confirmations.

use std::time::Duration;

use clap::Args;
use rhio_core::backoff::Backoff;
use rhio_core::text::visible;
use serde::Serialize;

use super::arguments::{ANY_DURATION, duration};
use super::console::{Console, Failure, to_json};
use super::entity::{Address, Conditions};
use super::health::Health;
use super::ls::whole_seconds;
use crate::collections::{Client, Collection, Erasure, Error};

const HELP: &str = "\
Erases the entity's values and history at every member, also if it is deleted already. This cannot
be undone. Former members and backups are not covered.

Prints the members that have confirmed and those that are pending. A pending member erases the
entity when it returns, so the exit status is 0 either way. It is 1 if this site fails to delete
the values.";

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
#[group(skip)]
pub struct Erase {
    #[command(flatten)]
    address: Address,

    /// Erase nothing, and show who has confirmed the entity's last erasure
    #[arg(long, conflicts_with_all = ["timeout", "if_match", "idempotency_key"])]
    status: bool,

    /// How long to wait for pending members once the node has responded
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration(ANY_DURATION))]
    timeout: Duration,

    #[command(flatten)]
    conditions: Conditions,
}

/// The API's response.
#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    erasure: &'a Erasure,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
}

impl Erase {
    pub async fn run(self, client: &Client, console: &mut Console) -> Result<(), Failure> {
        let Self { address: Address { collection: name, id }, status, timeout, conditions } = self;
        let collection = client.collection(&name);
        let mut erasure = match status {
            true => collection.erasure(&id).await?,
            false => conditions.apply(collection.erase(&id)).await?,
        };
        if !(status || timeout.is_zero() || erasure.is_complete()) {
            console.note("note", format_args!("waiting up to {timeout:?} for {}", names(&erasure.pending)));
            // The erasure is stored, so neither a timeout nor an error fails the command.
            if let Ok(Err(error)) = tokio::time::timeout(timeout, poll(&collection, &id, &mut erasure)).await {
                console.note("warning", format_args!("failed to check for further confirmations: {error}"));
            }
        }
        if console.json {
            console.line(&to_json(&Shown { erasure: &erasure, deleted: !status }));
        } else {
            let Erasure { id, erased, confirmed, pending, .. } = &erasure;
            let lines = [
                format!("erased {id} at {}", whole_seconds(erased)),
                format!("confirmed: {}", names(confirmed)),
                format!("pending: {}", names(pending)),
            ];
            console.line(&lines.map(|line| visible(line.as_bytes())).join("\n"));
        }
        let health = Health::of(client, &name).await.unwrap_or_else(|error| {
            console.note("warning", format_args!("failed to check the collection's health: {error}"));
            Health::default()
        });
        if let Some(nodes) = health.with_other_members() {
            console.note("warning", format_args!("these nodes list other members, which may keep the values: {nodes}"));
        }
        if erasure.is_complete() {
            return Ok(());
        }
        if let Some(problem) = health.problem("collection-purge-failed") {
            // The erasure is the one JSON document.
            console.json = false;
            return Err(Failure::new(format_args!("this site cannot complete erasures: {problem}")));
        }
        let advice = "`collection erase --status` shows who has confirmed";
        console.note("note", format_args!("pending members erase the entity when they return; {advice}"));
        Ok(())
    }
}

/// Updates `erasure` until no member is pending.
async fn poll(collection: &Collection, id: &str, erasure: &mut Erasure) -> Result<(), Error> {
    let mut delays = POLL_BACKOFF.start();
    while !erasure.is_complete() {
        tokio::time::sleep(delays.next_delay()).await;
        *erasure = collection.erasure(id).await?;
    }
    Ok(())
}

fn names(members: &[String]) -> String {
    if members.is_empty() { "none".to_owned() } else { members.join(", ") }
}
