//! The `ls` command: lists the objects in a node's catalogs, as text or JSON.

use std::num::NonZeroUsize;
use std::process::ExitCode;

use clap::Args;
use rhio_core::id::PublicKey;
use rhio_core::shell::quoted;
use rhio_core::text::visible;

use super::console::{Console, Failure, to_json};
use crate::datasets::{Client, Error, Object, Query, address};

const PAGE_LEN: usize = 1000;

const HELP: &str = "\
Prints one line per object: modification time, size in bytes, whether this node stores it (local
or remote), hash, and NODE/BUCKET/KEY. NODE is a peer's name, a public key, or self. With --json
it prints one document, {\"objects\": [...], \"next\": CURSOR or null}.

If the node takes part in validation, the verdict follows the hash: valid, invalid or undecided.";

/// The arguments of `ls`.
#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
#[group(skip)]
pub struct Ls {
    /// What to list [default: every catalog]
    #[arg(value_name = "NODE/BUCKET[/PREFIX]")]
    address: Option<String>,

    /// List only keys that match this pattern, such as '*.parquet'
    #[arg(long, value_name = "PATTERN")]
    glob: Option<String>,

    /// Stop after this many objects, and print the cursor to continue from
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZeroUsize>,

    /// Continue a listing that --limit stopped
    #[arg(long, allow_hyphen_values = true)]
    cursor: Option<String>,
}

impl Ls {
    /// Runs the command and prints its result.
    pub async fn run(self, client: &Client, json: bool) -> ExitCode {
        let mut console = Console::new(json);
        let mut count = 0;
        let suggestion = self.hint_if_empty();
        let outcome = self.list(client, &console, &mut count).await;
        let opening = if count == 0 { "{\"objects\":[" } else { "" };
        match &outcome {
            Ok(next) if json => console.line(&format!("{opening}],\"next\":{}}}", to_json(next))),
            Ok(Some(next)) => console.note("note", format_args!("to list more, add --cursor {next}")),
            Ok(None) if count == 0 => console.note("note", "no objects"),
            // The output stays one document.
            Err(error) if json && count > 0 => {
                console.line(&format!("],\"error\":{}}}", to_json(&error.to_string())));
                console.json = false;
            }
            _ => {}
        }
        if let (Ok(None), 0, Some(hint)) = (&outcome, count, suggestion) {
            console.note("note", hint);
        }
        console.finish(outcome.map(drop).map_err(Failure::from))
    }

    /// The likely mistake if nothing is listed.
    fn hint_if_empty(&self) -> Option<String> {
        let text = self.address.as_deref()?;
        if let Some(arguments) = as_glob(text) {
            return Some(format!("the address is a prefix; to match a pattern, use: ls {arguments}"));
        }
        let (_, _, prefix) = address::split(text);
        let hint =
            "globs match the whole key, including the prefix; start a pattern that has a '/' with the prefix or '**/'";
        (self.glob.is_some() && !prefix.is_empty()).then(|| hint.to_owned())
    }

    /// Prints page after page, and returns the cursor of the rest.
    async fn list(self, client: &Client, console: &Console, count: &mut usize) -> Result<Option<String>, Error> {
        let limit = self.limit.map_or(usize::MAX, NonZeroUsize::get);
        let mut query = Query::new(&self.address.unwrap_or_default());
        (query.glob, query.cursor) = (self.glob, self.cursor);
        let mut has_verdicts = false;
        loop {
            query.limit = Some(PAGE_LEN.min(limit - *count));
            let page = client.list(&query).await?;
            let mut text = String::new();
            has_verdicts |= page.objects.iter().any(|object| object.verdict.is_some());
            for object in &page.objects {
                if console.json {
                    text.push_str(if *count == 0 { "{\"objects\":[" } else { "," });
                }
                text.push_str(&if console.json { to_json(object) } else { line(object, has_verdicts) });
                *count += 1;
            }
            if !console.write(text.as_bytes()) {
                return Ok(None);
            }
            if page.next.is_none() || *count >= limit {
                return Ok(page.next);
            }
            query.cursor = page.next;
        }
    }
}

/// The arguments that read an address with wildcards as a pattern, quoted for a shell.
fn as_glob(text: &str) -> Option<String> {
    let (node, bucket, pattern) = address::split(text);
    let (prefix, _) = pattern.split_once(['*', '?', '['])?;
    Some(format!("{} --glob {}", quoted(format_args!("{node}/{bucket}/{prefix}")), quoted(pattern)))
}

/// The hex digits shown of a node without a name.
const SHORT_KEY_LEN: usize = 10;

fn line(object: &Object, has_verdicts: bool) -> String {
    let Object { node, author, bucket, key, size, hash, modified, local, verdict, .. } = object;
    let hash = hash.map_or_else(|| "-".to_owned(), |hash| hash.to_string());
    let place = if *local { "local" } else { "remote" };
    let verdict = match verdict {
        Some(verdict) => format!("{verdict:<9}  "),
        None if has_verdicts => format!("{:<9}  ", "-"),
        None => String::new(),
    };
    let modified = whole_seconds(modified);
    let node = short_name(node, author);
    visible(format!("{modified}  {size:>12}  {place:<6}  {hash:<64}  {verdict}{node}/{bucket}/{key}").as_bytes()) + "\n"
}

/// An RFC 3339 time without its fraction, which keeps columns aligned.
pub(super) fn whole_seconds(time: &str) -> String {
    match time.split_once('.') {
        Some((seconds, rest)) => format!("{seconds}{}", rest.trim_start_matches(|c: char| c.is_ascii_digit())),
        None => time.to_owned(),
    }
}

/// The node's name, or a prefix of its public key, which is a valid address too.
pub(super) fn short_name<'a>(node: &'a str, key: &PublicKey) -> &'a str {
    node.get(..SHORT_KEY_LEN).filter(|_| node == key.to_string()).unwrap_or(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_in_a_prefix_become_a_glob() {
        assert_eq!(as_glob("a/lake/*.csv").unwrap(), "'a/lake/' --glob '*.csv'");
        assert_eq!(as_glob("a/lake/t/p-?'s").unwrap(), r"'a/lake/t/p-' --glob 't/p-?'\''s'");
        assert_eq!(as_glob("a/lake/t/"), None);
    }
}
