//! `collection export`: prints a collection's entities as JSON Lines, and reports what the export lacks.

use std::io::{self, IsTerminal};

use clap::Args;
use rhio_core::text::visible_json;

use super::console::{Console, Failure};
use super::health::Health;
use crate::collections::{Client, MAX_LINE_LEN, Properties, Query};
use crate::import::Progress;

const HELP: &str = "\
Prints one line {\"id\": ID, \"properties\": {...}} for each entity, which `import` reads. It has the
resolved view and no history. It is not a snapshot: writes during the export may be included.
It has what this site has, and warns of members that it is not in sync with. If it fails midway, or
the site is recovering lost deltas, the output is incomplete and the exit status is 1.

Concurrent writes or a changed schema can leave an entity invalid or too large, so that `import`
refuses it. Each such entity is printed too, and named in an error; the exit status is then 1.";

const BUFFER_LEN: usize = 64 * 1024;

#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
#[group(skip)]
pub struct Export {
    /// The collection's name
    collection: String,

    /// Export only the entities whose id starts with this
    #[arg(long)]
    prefix: Option<String>,
}

impl Export {
    pub async fn run(self, client: &Client, console: &Console) -> Result<(), Failure> {
        // A recovery that ends during the export has left the first pages incomplete.
        let before = Health::of(client, &self.collection).await?;
        let query = Query { prefix: self.prefix.clone(), ..Query::new() };
        let collection = client.collection::<Properties>(&self.collection);
        let mut listing = collection.export(query);
        let is_terminal = io::stdout().is_terminal();
        let mut buffer = String::new();
        let mut done = 0;
        let mut count = 0_u64;
        let mut refused = 0_u64;
        let outcome = loop {
            let exported = match listing.next().await {
                Ok(Some(exported)) => exported,
                end => break end,
            };
            let json = serde_json::to_string(&exported.entity).unwrap_or_default();
            let overlong = || format!("its line exceeds the limit of {MAX_LINE_LEN} bytes");
            if let Some(reason) = exported.import_error.or_else(|| (json.len() > MAX_LINE_LEN).then(overlong)) {
                console.note("error", format_args!("entity '{}' cannot be imported: {reason}", exported.entity.id));
                refused += 1;
            }
            buffer.extend([&line(json, is_terminal), "\n"]);
            count += 1;
            if buffer.len() >= BUFFER_LEN {
                if !console.write(buffer.as_bytes()) {
                    return Ok(());
                }
                done += buffer.len() as u64;
                buffer.clear();
                if !is_terminal {
                    console.progress(Progress { done, size: 0 });
                }
            }
        };
        console.write(buffer.as_bytes());
        match outcome {
            Ok(_) => {
                let after = Health::of(client, &self.collection).await.map_err(|error| {
                    Failure::new(format_args!("failed to check that the export is complete: {error}"))
                })?;
                self.conclude(count, &before, &after, console)?;
                if refused == 0 {
                    return Ok(());
                }
                let remedy = "repair each with `collection put` or `patch` and export again, or correct its line";
                Err(Failure::new(format_args!("{refused} of {count} exported entities cannot be imported; {remedy}")))
            }
            Err(error) if count == 0 => Err(error.into()),
            Err(error) => Err(Failure::new(format_args!("{error}; the export is incomplete after {count} entities"))),
        }
    }

    /// Reports what an export that reached the last page lacks.
    fn conclude(&self, count: u64, before: &Health, after: &Health, console: &Console) -> Result<(), Failure> {
        if after.hidden > 0 {
            console.note("warning", format_args!("entities that the schema hides are not exported: {}", after.hidden));
        }
        if let Some(members) = before.unsynced().or_else(|| after.unsynced()) {
            console.note("warning", format_args!("the export may lack writes of these members: {members}"));
        }
        if let Some(problem) = [before, after].into_iter().find_map(|health| health.problem("collection-recovering")) {
            return Err(Failure::new(format_args!("the export is incomplete after {count} entities: {problem}")));
        }
        match (count, &self.prefix) {
            (0, Some(prefix)) => console.note("warning", format_args!("no entity's id starts with '{prefix}'")),
            (0, None) => console.note("warning", "the collection has no entities"),
            _ => {}
        }
        Ok(())
    }
}

/// Escapes invisible characters, unless that makes a line too long to import and no terminal shows it.
fn line(json: String, is_terminal: bool) -> String {
    let escaped = visible_json(&json);
    if is_terminal || escaped.len() <= MAX_LINE_LEN { escaped } else { json }
}
