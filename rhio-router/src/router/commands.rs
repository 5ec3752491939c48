//! Operators' commands.

use std::sync::Arc;
use std::time::Duration;

use super::layers::Layers;
use crate::objects::import::file::{self, FileImport};
use crate::objects::subscription::BucketSubscription;
use crate::settings::Settings;
use crate::status::command_error::CommandError;

/// How long a bucket's resync is awaited for the number of missing objects.
const RESYNC_REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// What an operator or an application can ask of a running node.
#[derive(Debug)]
#[non_exhaustive]
pub enum Command {
    /// Stores a file in a published bucket. The reply is its hash.
    Import(FileImport),
    /// Re-fetches the objects that this local bucket lacks.
    Resync(String),
    /// Applies the deletes that are held for this local bucket.
    ConfirmDeletes(String),
}

pub async fn run(layers: &Layers, settings: &Settings, command: Command) -> Result<String, CommandError> {
    match command {
        Command::Import(request) => {
            Ok(file::import(&layers.objects, &settings.import, request).await?.hash.to_string())
        }
        Command::Resync(bucket) => Ok(resync(&*find(layers, &bucket)?).await),
        Command::ConfirmDeletes(bucket) => confirm_deletes(&*find(layers, &bucket)?),
    }
}

fn find(layers: &Layers, bucket: &str) -> Result<Arc<BucketSubscription>, CommandError> {
    let found = layers.objects.registry.subscriptions().into_iter().find(|found| found.bucket.name() == bucket);
    let reason = || format!("no subscription writes to bucket '{bucket}'; give the name of a local destination bucket");
    found.ok_or_else(|| CommandError::new(404, reason()))
}

async fn resync(subscription: &BucketSubscription) -> String {
    let bucket = subscription.bucket.name();
    match subscription.resync.ask(RESYNC_REPLY_TIMEOUT).await {
        Some(0) => format!("bucket '{bucket}' is up to date; no objects are missing"),
        Some(1) => format!("1 object is missing from bucket '{bucket}'; re-fetching it"),
        Some(missing) => format!("{missing} objects are missing from bucket '{bucket}'; re-fetching them"),
        None => format!("resync of bucket '{bucket}' is queued; missing objects will be re-fetched"),
    }
}

fn confirm_deletes(subscription: &BucketSubscription) -> Result<String, CommandError> {
    let bucket = subscription.bucket.name();
    if !subscription.holds_deletes() {
        return Err(CommandError::new(409, format!("no deletes are held for bucket '{bucket}'")));
    }
    subscription.confirmed.notify_one();
    Ok(format!("applying the held deletes to bucket '{bucket}'"))
}
