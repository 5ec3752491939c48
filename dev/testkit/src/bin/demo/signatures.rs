//! Application signatures, with the `rhio-client` program.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::{HeaderMap, jetstream};
use testkit::Cluster;
use tokio::process::Command;

use crate::STREAM;
use crate::screen::Screen;
use crate::traffic::Arrivals;

const SUBJECT: &str = "energy.berlin.bill";
const HEADER: &str = "P2panda-Header";

/// The program, which is built beside this one.
fn program() -> anyhow::Result<PathBuf> {
    let this = std::env::current_exe().context("cannot tell where this program lies")?;
    let program = this.with_file_name("rhio-client");
    ensure!(program.is_file(), "rhio-client is missing beside {}", this.display());
    Ok(program)
}

/// Runs the program, and prints the command and its output. Returns the output and whether it succeeded.
async fn call(screen: Screen, home: &Path, cluster: &Cluster, arguments: &[&str]) -> anyhow::Result<(String, bool)> {
    let quoted = |text: &&str| if text.contains(' ') { format!("'{text}'") } else { (*text).to_owned() };
    let typed: Vec<String> = arguments.iter().map(quoted).collect();
    screen.line(format_args!("$ rhio-client {} --endpoint {}", typed.join(" "), cluster.nats.address()));
    let mut command = Command::new(program()?);
    command.args(arguments).args(["--endpoint", &cluster.nats.address()]);
    command.env("HOME", home).env_remove("XDG_CONFIG_HOME").kill_on_drop(true);
    let output = command.output().await.context("rhio-client does not run")?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    printed.lines().chain(String::from_utf8_lossy(&output.stderr).lines()).for_each(|line| screen.line(line));
    Ok((printed, output.status.success()))
}

/// Signs a message in A and verifies it in B, and then tampers with a copy in B.
pub async fn show(
    screen: Screen,
    a: &Cluster,
    b: &Cluster,
    arrivals: &mut Arrivals,
    within: Duration,
) -> anyhow::Result<()> {
    screen.heading("A message that the app itself has signed");
    let home = a.rhio.folder().join("app");
    std::fs::create_dir_all(&home).with_context(|| format!("cannot create {}", home.display()))?;
    let (_, good) = call(screen, &home, a, &["pub", "pay 42 EUR", "--subject", SUBJECT]).await?;
    ensure!(good, "rhio-client could not publish");
    let arrived = arrivals.next(within).await.context("a signed message did not arrive in B")?;
    ensure!(arrived.subject == SUBJECT, "a message on {} arrived in B", arrived.subject);
    let verify = ["verify", "--stream", STREAM, "--subject", SUBJECT];
    let (printed, good) = call(screen, &home, b, &verify).await?;
    ensure!(good && printed.contains("1 verified"), "what was signed in A is not verified in B");
    screen.good("in B it is what the app in A has signed");

    screen.line("Now somebody in B puts a changed copy beside it:");
    let context = jetstream::new(b.client().await);
    let stream = context.get_stream(STREAM).await.context("B's stream")?;
    let message = stream.get_last_raw_message_by_subject(SUBJECT).await.context("the message in B")?;
    let mut headers = HeaderMap::new();
    let signature = message.headers.get(HEADER).context("its signature")?;
    headers.insert(HEADER, signature.clone());
    let changed = context.publish_with_headers(SUBJECT, headers, "pay 42000 EUR".into()).await;
    changed.context("cannot publish in B")?.await.context("B's stream did not take a message")?;
    arrivals.next(within).await?;
    let (printed, good) = call(screen, &home, b, &verify).await?;
    ensure!(!good && printed.contains("INVALID"), "a changed copy goes unnoticed in B");
    screen.good("found out");
    Ok(())
}
