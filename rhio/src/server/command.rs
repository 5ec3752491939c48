//! Runs operators' commands, for the NATS service and HTTP alike.

use std::sync::Arc;
use std::time::Duration;

use rhio_api::model::{CommandResult, Invite, JoinedPeer, Outcome};
use rhio_api::times::rfc3339;
use rhio_api::{CommandError, ErrorKind};
use rhio_key::redact::REDACTED;
use rhio_router::{Command, Reply, Router};
use tracing::{debug, info};

use super::request::{Request, target};
use crate::status::overview::{MAX_COMMANDS, Overview, Running};

/// How long a command may run. The router's own timeouts are shorter.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// How long requests in flight on NATS may take once the router stops. It delays a handover.
pub const GRACE: Duration = Duration::from_millis(500);

/// The reason with which a replica that has lost the lease refuses a request. Nothing has run, so the client may retry.
pub const NOT_LEADER: &str = "this instance is not the leader; try again";

/// Refuses what reaches a former leader, such as requests that queued up while it was frozen.
pub fn require_leader(overview: &Overview) -> Result<(), CommandError> {
    if overview.is_active() { Ok(()) } else { Err(CommandError::unavailable(NOT_LEADER)) }
}

/// The router that serves requests. Fails while this replica is starting or a standby.
pub fn router(overview: &Overview) -> Result<Arc<Router>, CommandError> {
    Ok(running(overview)?.router)
}

/// The parts of the node that serve requests.
pub fn running(overview: &Overview) -> Result<Running, CommandError> {
    require_leader(overview)?;
    let starting =
        || CommandError::unavailable("the node is starting or waiting for NATS; see `rhio status` and try again");
    overview.running().ok_or_else(starting)
}

/// Runs a command in a task of its own, so that it completes even if the requester disconnects. `via` names the transport.
pub async fn execute(overview: &Overview, request: &Request, via: &'static str) -> Result<Outcome, CommandError> {
    let command = request.decode()?;
    let router = router(overview)?;
    // A poll changes nothing, so it is not logged and takes no command's slot.
    if matches!(command, Command::PollJob { .. }) {
        return Box::pin(router.command(command)).await.map(|reply| outcome(reply, String::new()));
    }
    let busy = |_| CommandError::unavailable(format!("{MAX_COMMANDS} commands are already running; try again later"));
    let permit = Arc::clone(&overview.commands).try_acquire_owned().map_err(busy)?;
    let verb = request.verb.name();
    let name = target(&command).to_owned();
    let task = tokio::spawn(async move {
        let _permit = permit;
        let reason = "the command timed out; `rhio status` shows whether it took effect";
        let timed_out = |_| Err(CommandError::new(ErrorKind::Timeout, reason));
        match tokio::time::timeout(TIMEOUT, router.command(command)).await.unwrap_or_else(timed_out) {
            Ok(reply) => {
                info!(code = "command_completed", command = verb, name, via, "ran an operator's command");
                Ok(outcome(reply, name))
            }
            Err(CommandError { kind, reason }) => {
                // An unknown name may be a token in the wrong place, so it is not logged, and not quoted if it looks like one.
                debug!(command = verb, via, status = kind.status(), "command failed");
                let is_token = name.len() > 64 && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
                Err(CommandError::new(kind, if is_token { reason.replace(&name, REDACTED) } else { reason }))
            }
        }
    });
    task.await.unwrap_or_else(|_| Err(CommandError::unavailable("the node is shutting down")))
}

fn outcome(reply: Reply, name: String) -> Outcome {
    let message = reply.to_string();
    match reply {
        Reply::Invite { token, expires } => Outcome::Invite(Invite { token, name, expires: rfc3339(expires) }),
        Reply::Peer { name, public_key } => {
            Outcome::Joined(JoinedPeer { name, public_key: public_key.to_string(), message })
        }
        Reply::Published(published) => Outcome::Published(published),
        Reply::Job(job) => Outcome::Job(job),
        Reply::Text(_) => Outcome::Done(CommandResult { message }),
    }
}
