//! Browsing, a ranged read and waiting for a receipt, with the `rhio` commands that a user would type.

use anyhow::ensure;
use testkit::Cluster;

use crate::files::OUT;
use crate::screen::Screen;

/// Runs a command at a site, shows it and its output, and returns the standard output.
pub async fn call(screen: Screen, site: &Cluster, arguments: &[&str]) -> anyhow::Result<String> {
    screen.line(format_args!("{}$ rhio {}", site.rhio.name().to_uppercase(), arguments.join(" ")));
    let output = site.rhio.cli(arguments).await;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    printed.lines().chain(String::from_utf8_lossy(&output.stderr).lines()).for_each(|line| screen.line(line));
    ensure!(output.status.success(), "the command failed");
    Ok(printed)
}

/// `key` names an object in A's bucket, and `content` is its content.
pub async fn show(screen: Screen, a: &Cluster, b: &Cluster, key: &str, content: &[u8]) -> anyhow::Result<()> {
    screen.heading("Browse A's bucket from B, read a part of an object, and wait for B's signed receipt");
    let [author, reader] = [a, b].map(|site| site.rhio.public_key()[..10].to_owned());
    let listing = call(screen, b, &["ls", &format!("{author}/{OUT}")]).await?;
    ensure!(listing.contains(key), "'{key}' is not listed");

    call(screen, b, &["get", &format!("{author}/{OUT}/{key}"), "--range", "1000000-1000999", "-o", "part"]).await?;
    let part = std::fs::read(b.rhio.folder().join("part"))?;
    ensure!(content.get(1_000_000..1_001_000) == Some(&part), "the range has other content");
    screen.good("1,000 bytes, verified against A's signature");

    call(screen, a, &["wait", OUT, "--node", &reader, "--timeout", "30s"]).await?;
    screen.good("B has signed for every object in the bucket");
    Ok(())
}
