//! Operators' commands.

use std::sync::Arc;

use super::layers::Layers;
use super::subscription_commands;
use crate::objects::import::file::{self, FileImport};
use crate::objects::subscription::BucketSubscription;
use crate::settings::Settings;
use crate::status::command_error::CommandError;

/// What an operator or an application can ask of a running node.
#[derive(Debug)]
#[non_exhaustive]
pub enum Command {
    /// Stores a file in a published bucket. The reply is its hash.
    Import(FileImport),
    /// Pauses the subscriptions with this name, id, or destination stream or bucket.
    Pause(String),
    /// Resumes them.
    Resume(String),
    /// Re-fetches what their destination lacks.
    Resync(String),
    /// Applies the deletes that are held for this local bucket.
    ConfirmDeletes(String),
}

pub async fn run(layers: &Layers, settings: &Settings, command: Command) -> Result<String, CommandError> {
    match command {
        Command::Import(request) => {
            Ok(file::import(&layers.objects, &settings.import, request).await?.hash.to_string())
        }
        Command::Pause(name) => subscription_commands::pause(layers, &name).await,
        Command::Resume(name) => subscription_commands::resume(layers, &name).await,
        Command::Resync(name) => subscription_commands::resync(layers, &name).await,
        Command::ConfirmDeletes(bucket) => confirm_deletes(&*find(layers, &bucket)?),
    }
}

fn find(layers: &Layers, bucket: &str) -> Result<Arc<BucketSubscription>, CommandError> {
    let found = layers.objects.registry.subscriptions().into_iter().find(|found| found.bucket.name() == bucket);
    let reason = || format!("no subscription writes to bucket '{bucket}'; give the name of a local destination bucket");
    found.ok_or_else(|| CommandError::new(404, reason()))
}

fn confirm_deletes(subscription: &BucketSubscription) -> Result<String, CommandError> {
    let bucket = subscription.bucket.name();
    if !subscription.holds_deletes() {
        return Err(CommandError::new(409, format!("no deletes are held for bucket '{bucket}'")));
    }
    subscription.confirmed.notify_one();
    Ok(format!("applying the held deletes to bucket '{bucket}'"))
}
