//! The `confirm-deletes` command. When many objects, messages or KV keys would be deleted at once, rhio holds the deletes back
//! until an operator confirms them. They can be held by the publication of a bucket that was emptied or replaced, by
//! a bucket's subscription, by a mirror, or by `resync --prune` of a KV bucket; the command's name selects one of these.

use rhio_api::{CommandError, ErrorKind};
use rhio_core::shell;
use rhio_replication::status::text::counted;
use rhio_replication::status::{ErrorCode, State};

use crate::contexts::Contexts;

/// Confirms the held deletes of one publication or subscription.
pub fn confirm(contexts: &Contexts, name: &str) -> Result<String, CommandError> {
    if let Some(confirmed) = confirm_removals(contexts, name) {
        return confirmed;
    }
    confirm_object_deletes(contexts, name).or_else(|error| confirm_prune(contexts, name).unwrap_or(Err(error)))
}

/// Releases a mirror's held removals. `None` if `name` selects no mirror, or a bucket that may hold deletes instead.
fn confirm_removals(contexts: &Contexts, name: &str) -> Option<Result<String, CommandError>> {
    let mut found = contexts.mirrors.registry.mirrors();
    found.retain(|it| it.stream == name || it.status.has_name(name) || it.status.pattern().as_deref() == Some(name));
    let is_bucket = contexts.objects.registry.publication(name).is_some()
        || contexts.objects.registry.subscriptions().iter().any(|entry| entry.bucket.name() == name);
    let holding: Vec<_> = found.iter().filter(|mirror| mirror.held().is_some()).collect();
    let none_held = || CommandError::conflict(format!("no removals are held for '{name}'"));
    match holding[..] {
        [] if found.is_empty() || is_bucket => None,
        [] => Some(Err(none_held())),
        [only] => Some(only.confirm_removals().ok_or_else(none_held).map(|removal| {
            format!("removing {} from the mirror '{}'", counted(removal.count, "message"), only.stream)
        })),
        _ => Some(Err(ambiguous(holding.iter().filter_map(|mirror| mirror.status.label())))),
    }
}

/// Lets the next `resync --prune` remove the keys that the last one held. `None` if `name` selects no KV bucket.
fn confirm_prune(contexts: &Contexts, name: &str) -> Option<Result<String, CommandError>> {
    let mut found = contexts.messages.registry.subscriptions();
    found.retain(|entry| (entry.stream == name || entry.status.has_name(name)) && entry.stream.starts_with("KV_"));
    let stream = found.first()?.stream.clone();
    found.retain(|entry| entry.prune_guard.lock().is_holding());
    match &found[..] {
        [] => Some(Err(CommandError::conflict(format!("no prune is held for stream '{stream}'")))),
        [only] => {
            let keys = counted(only.prune_guard.lock().confirm(), "key");
            let command = shell::command("rhio resync", name, "--prune");
            Some(Ok(format!("confirmed the removal of {keys} from stream '{stream}'; to remove them, run: {command}")))
        }
        several => Some(Err(ambiguous(several.iter().map(|entry| entry.status.id().to_owned())))),
    }
}

fn confirm_object_deletes(contexts: &Contexts, name: &str) -> Result<String, CommandError> {
    let mut publications = contexts.objects.registry.publications().into_iter();
    let publication = publications.find(|entry| entry.bucket.name() == name || entry.status.has_name(name));
    let Some(publication) = publication else { return confirm_subscription_deletes(contexts, name) };
    if !publication.holds_deletes() {
        return confirm_subscription_deletes(contexts, name).map_err(|error| match error.kind {
            ErrorKind::NotFound => CommandError::conflict(format!("no deletes are held for bucket '{name}'")),
            _ => error,
        });
    }
    let subscriptions = contexts.objects.registry.subscriptions();
    if let Some(other) = subscriptions.iter().find(|entry| entry.bucket.name() == name && entry.holds_deletes()) {
        return Err(CommandError::conflict(format!(
            "a publication and a subscription hold deletes; give '{}' or '{}'",
            publication.status.id(),
            other.status.id()
        )));
    }
    publication.confirm_deletes();
    Ok(format!("publishing the held deletes of bucket '{}'", publication.bucket.name()))
}

/// A bucket's name takes precedence over a subscription's.
fn confirm_subscription_deletes(contexts: &Contexts, name: &str) -> Result<String, CommandError> {
    let mut found = contexts.objects.registry.subscriptions();
    if found.iter().any(|entry| entry.bucket.name() == name) {
        found.retain(|entry| entry.bucket.name() == name);
    } else {
        found.retain(|entry| entry.destination() == name || entry.status.has_name(name));
    }
    let bucket = match &found[..] {
        [] => {
            let reason =
                format!("no subscription writes to bucket '{name}'; give the name of a local destination bucket");
            return Err(CommandError::not_found(reason));
        }
        [only] => only.destination(),
        _ => name.to_owned(),
    };
    found.retain(|entry| entry.holds_deletes() || entry.lost_moves().is_some());
    match &found[..] {
        [] => Err(CommandError::conflict(format!("no deletes are held for bucket '{bucket}'"))),
        // Accepting a loss must not delete further copies.
        [only] if only.lost_moves().is_some() => {
            only.accept_lost_moves();
            Ok(format!("accepting the loss of the moved objects in bucket '{}'", only.destination()))
        }
        [only] => {
            let is_overwrite = matches!(only.status.report().state, State::Waiting(cause) if cause.error_code() == ErrorCode::OverwritesHeld);
            only.confirm_deletes();
            let changes = if is_overwrite { "overwrites" } else { "deletes" };
            Ok(format!("applying the held {changes} to bucket '{}'", only.destination()))
        }
        several => Err(ambiguous(several.iter().map(|entry| entry.destination()))),
    }
}

fn ambiguous(names: impl Iterator<Item = String>) -> CommandError {
    let names: Vec<_> = names.map(|name| format!("'{name}'")).collect();
    CommandError::conflict(format!("several subscriptions hold deletes; give one of {}", names.join(", ")))
}
