//! Kills a node at each step of a move.

use std::time::Duration;

use common::SOON;
use testkit::{Cluster, eventually};

use super::sites::refusal;

/// What a site reports while its move is interrupted.
pub const WARNINGS: [&str; 3] = ["move-unfinished", "mirror-stalled", "no-progress"];

/// Restarts a node that dies at this point.
async fn arm(site: &mut Cluster, point: &str) {
    site.rhio.terminate().await;
    site.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:1"));
    site.start().await;
    site.rhio.remove_env("RHIO_FAILPOINTS");
}

/// Repeats a command for all streams until its node dies. `patience` is how long one attempt may take to get there.
async fn crash_in(site: &mut Cluster, command: &str, point: &str, patience: Duration) {
    arm(site, point).await;
    // Until the node has reconnected, the command may be refused. After the crash, it would wait for a response.
    eventually!(SOON + 2 * patience, format!("the crash at {point}"), {
        let output = tokio::time::timeout(patience, site.rhio.cli(&[command, "--all"])).await;
        assert!(!output.is_ok_and(|output| output.status.success()), "it does not reach {point}");
        site.rhio.wait_exit(Duration::from_secs(1)).await
    });
    site.start().await;
}

/// Moves a site, with a crash at every step of both commands. The old primary is stopped afterwards.
pub async fn move_site(from: &mut Cluster, to: &mut Cluster, patience: Duration) {
    for point in ["move-consumer-paused", "move-stream-fenced"] {
        crash_in(from, "demote", point, patience).await;
    }
    from.rhio.cli_ok(&["demote", "--all"]).await;

    arm(from, "move-handed-over").await;
    eventually!(SOON + 2 * patience, "the crash in the handover", {
        tokio::select! {
            output = to.rhio.cli(&["promote", "--all"]) => {
                assert!(!output.status.success(), "it needs no handover");
                None
            }
            status = from.rhio.wait_exit(SOON + patience) => status,
        }
    });
    // The command would go on once the source is back.
    to.rhio.terminate().await;
    tokio::join!(from.start(), to.start());

    for point in ["move-intent-recorded", "move-consumer-deleted", "move-stream-opened", "move-consumer-resumed"] {
        crash_in(to, "promote", point, patience).await;
        refusal(from, &["promote", "--all", "--timeout", "1s"], "").await;
        refusal(to, &["promote", "--all", "--dry-run", "--timeout", "1s"], "promotion is unfinished").await;
    }
    from.rhio.terminate().await;
    crash_in(to, "promote", "move-finished", patience).await;
    // It finishes the promotion, but exit code 0 needs the other site's response.
    refusal(to, &["promote", "--all"], "it is active here, but may be so at the other site too").await;
}

/// Starts the old primary, with a crash at every step on its way to a standby.
pub async fn become_standby(site: &mut Cluster) {
    for point in ["mirror-kept", "mirror-deleted", "mirror-refilled"] {
        site.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:1"));
        site.rhio.spawn().unwrap();
        // A server waits 30 s for the response to a request that the dying process has missed.
        site.rhio.wait_exit(3 * SOON).await.unwrap_or_else(|| panic!("it does not reach {point}"));
    }
    site.rhio.remove_env("RHIO_FAILPOINTS");
    site.start().await;
}
