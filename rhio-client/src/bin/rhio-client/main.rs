//! The `rhio-client` program: publishes, subscribes to and verifies signed messages, and uses a node's API.

#![forbid(unsafe_code)]

mod args;
mod lines;
mod objects;
mod show;
mod signers;

use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use rhio_client::datasets::Client;
use rhio_client::{Event, Identity, IdentityError, Inspection, Message, Publisher, SubjectMapping, Subscription};
use rhio_core::id::PublicKey;
use rhio_core::secret::Secret;
use rhio_core::text::visible;
use serde_json::json;

use args::{Cli, Command, Options};
use lines::{Input, Prompt};
use signers::Signers;

/// Why a command has failed, and its exit status.
struct Failure(String, u8);

impl<E: std::fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.to_string(), 1)
    }
}

type Outcome = Result<ExitCode, Failure>;

fn main() -> ExitCode {
    let cli = args::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error.into()),
    };
    let outcome = runtime.block_on(run(cli));
    // A thread may still wait for input.
    runtime.shutdown_timeout(Duration::from_millis(200));
    outcome.unwrap_or_else(|failure| failed(&failure))
}

fn failed(failure: &Failure) -> ExitCode {
    let Failure(reason, status) = failure;
    show::note(&format!("error: {reason}"));
    ExitCode::from(*status)
}

async fn run(Cli { options, command }: Cli) -> Outcome {
    match command {
        None | Some(Command::Pub { message: None, .. }) => publish_lines(&options).await,
        Some(Command::Pub { message: Some(text), header }) => publish_one(&options, text, header).await,
        Some(Command::Sub { mappings }) => listen(&options, &mappings.map).await,
        Some(Command::Verify { stream, signer, mappings }) => verify(&options, &stream, signer, &mappings.map).await,
        Some(Command::Import { path, address, bucket, key, timeout }) => {
            let (bucket, key) = address.map_or((bucket, key), |address| bucket_and_key(&address, &path));
            import(&options, &std::path::absolute(path)?, bucket.as_deref(), key.as_deref(), timeout).await
        }
        Some(Command::Objects(command)) => Ok(command.run(&required_api(&options)?, options.json).await),
        Some(Command::Collection { action }) => Ok(action.run(&required_api(&options)?.into(), options.json).await),
        Some(Command::Keygen { path }) => {
            done(&rhio_key::generate(&path.unwrap_or_else(|| options.key_path()))?.public_key().to_string())
        }
        Some(Command::Id) => {
            let key = rhio_key::load(&options.key_path()).map_err(|error| match &error {
                IdentityError::Missing(path) => {
                    let path = rhio_core::shell::operand(path.display());
                    format!("{error}; create one with `rhio-client keygen {path}`")
                }
                _ => error.to_string(),
            })?;
            warn(&key);
            done(&key.public_key().to_string())
        }
        Some(Command::Man { dir }) => {
            std::fs::create_dir_all(&dir)
                .and_then(|()| clap_mangen::generate_to(args::definition(), &dir))
                .map_err(|error| format!("cannot write man pages to {}: {error}", dir.display()))?;
            Ok(ExitCode::SUCCESS)
        }
        Some(Command::Completions { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut args::definition(), "rhio-client", &mut script);
            show::unescaped(String::from_utf8_lossy(&script).trim_end())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn done(text: &str) -> Outcome {
    show::line(text)?;
    Ok(ExitCode::SUCCESS)
}

fn nats(options: &Options) -> Result<rhio_client::Nats, Failure> {
    options.nats().map_err(|reason| Failure(reason, 2))
}

fn api(options: &Options) -> Result<Option<Client>, Failure> {
    options.api().map_err(|reason| Failure(reason, 2))
}

fn required_api(options: &Options) -> Result<Client, Failure> {
    api(options)?.ok_or_else(|| Failure("no node given; pass --url http://host:port".to_owned(), 2))
}

fn subject(options: &Options) -> Result<&str, Failure> {
    options.subject.as_deref().ok_or_else(|| Failure("no subject given; pass --subject".to_owned(), 2))
}

fn warn(key: &Identity) {
    if let Some(warning) = &key.warning {
        show::note(&format!("warning: {warning}"));
    }
}

/// Splits `[self/]BUCKET/KEY`. As in `put`, the file's name completes a key that is empty or ends with a slash.
fn bucket_and_key(address: &str, file: &Path) -> (Option<String>, Option<String>) {
    let address = address.strip_prefix("self/").unwrap_or(address);
    let (bucket, key) = address.split_once('/').unwrap_or((address, ""));
    let name = file.file_name().filter(|_| key.is_empty() || key.ends_with('/')).unwrap_or_default();
    (Some(bucket.to_owned()), Some(format!("{key}{}", name.to_string_lossy())))
}

async fn import(options: &Options, path: &Path, bucket: Option<&str>, key: Option<&str>, timeout: Duration) -> Outcome {
    let token = options.token().map_err(|reason| Failure(reason, 2))?;
    let token = token.as_ref().map(Secret::expose);
    let importing = rhio_client::import_with_token(nats(options)?, token, path, bucket, key, timeout);
    let hash = match io::stderr().is_terminal() {
        true => show::import_progress(importing, nats(options)?, path, key).await?,
        false => importing.await?,
    };
    done(&if options.json { json!({ "hash": hash.to_string() }).to_string() } else { hash.to_string() })
}

async fn publisher(options: &Options) -> Result<Publisher, Failure> {
    let nats = nats(options)?;
    let key = rhio_client::key(options.key_path())?;
    warn(&key);
    if key.generated {
        show::note(&format!("generated a new private key: {}", key.path.display()));
    }
    Ok(Publisher::connect(nats, &key, Some(options.state_path())).await?)
}

async fn publish_one(options: &Options, text: String, headers: Vec<String>) -> Outcome {
    let mut message = Message::new(subject(options)?, text);
    for (number, header) in (1..).zip(headers) {
        // The header is not quoted: it may hold a token.
        let no_colon = || Failure(format!("header {number} has no colon; use 'Name: value'"), 2);
        let (name, value) = header.split_once(':').ok_or_else(no_colon)?;
        message = message.header(name, value.trim());
    }
    let published = publisher(options).await?.publish(message).await?;
    if options.json { done(&show::published(&Ok(published), true)) } else { Ok(ExitCode::SUCCESS) }
}

async fn publish_lines(options: &Options) -> Outcome {
    let subject = subject(options)?;
    let publisher = publisher(options).await?;
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        return interactive(&publisher, subject, options).await;
    }
    let mut status = ExitCode::SUCCESS;
    let mut lines = lines::read();
    // Keep publishing even if standard output is closed.
    let mut number = 0_u64;
    let mut is_stdout_open = options.json;
    while let Some(batch) = lines.recv().await {
        let messages: Vec<Message> = batch?.into_iter().map(|line| lines::message(subject, line)).collect();
        for result in publisher.publish_all(&messages).await {
            number += 1;
            is_stdout_open = is_stdout_open && show::line(&show::published(&result, true))?;
            let Err(error) = result else { continue };
            let failure = Failure(format!("line {number}: {error}"), 1);
            if !error.is_about_message() {
                return Err(failure);
            }
            // Later messages may succeed.
            status = failed(&failure);
        }
    }
    Ok(status)
}

async fn interactive(publisher: &Publisher, subject: &str, options: &Options) -> Outcome {
    let api = api(options)?;
    show::line(&format!("publishing to {subject}, signing as {}; type /help for commands", publisher.public_key()))?;
    let mut prompt = Prompt::start(format!("{}> ", visible(subject.as_bytes())), options.state_path().join("history"));
    while let Some(line) = prompt.next().await {
        let line = line?;
        if let Some((api, command)) = api.as_ref().zip(objects::Command::parse(&line)) {
            match command {
                Ok(command) => drop(command.run(api, options.json).await),
                Err(usage) => usage.lines().for_each(show::note),
            }
            prompt.done();
            continue;
        }
        match lines::parse_typed(subject, &line) {
            Input::Empty => true,
            Input::Quit => break,
            Input::Help if api.is_some() => show::unescaped(&format!("{}\n\n{}", lines::HELP, objects::HELP))?,
            Input::Help => show::unescaped(lines::HELP)?,
            Input::Id => show::line(&publisher.public_key().to_string())?,
            Input::Invalid(reason) => show::line(&format!("not sent: {reason}"))?,
            Input::Message(message) => show::line(&show::published(&publisher.publish(message).await, options.json))?,
        };
        prompt.done();
    }
    Ok(ExitCode::SUCCESS)
}

async fn listen(options: &Options, mappings: &[SubjectMapping]) -> Outcome {
    let subject = subject(options)?;
    let mut messages = Subscription::open(nats(options)?, subject).await?.with_mappings(mappings.to_vec());
    // Created once, so that a signal between two iterations is not lost.
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    show::note(&format!("subscribed to {subject}"));
    loop {
        let event = tokio::select! {
            biased;
            _ = &mut interrupted => return Ok(ExitCode::SUCCESS),
            event = messages.next() => event?,
        };
        match event {
            Event::Message(message) => {
                if !show::line(&show::received(&message, None, mappings, options.json))? {
                    return Ok(ExitCode::SUCCESS);
                }
            }
            Event::Interrupted(reason) => {
                show::note(&format!("{reason}; reconnecting; messages published in the meantime are missed"));
            }
        }
    }
}

async fn verify(options: &Options, stream: &str, wanted: Vec<PublicKey>, mappings: &[SubjectMapping]) -> Outcome {
    let filter = options.subject.as_deref().unwrap_or(">");
    let mut inspection = Inspection::open(nats(options)?, stream, filter).await?.with_mappings(mappings.to_vec());
    let mut signers = Signers::new(wanted);
    while let Some((number, message)) = inspection.next().await? {
        let is_wanted = signers.add(&message.verdict);
        let is_shown = options.json || !message.verdict.is_good() || !is_wanted;
        if is_shown && !show::line(&show::received(&message, Some(number), mappings, options.json))? {
            // The rest of the stream is unverified.
            return Ok(ExitCode::FAILURE);
        }
    }
    show::unescaped(&show::report(&inspection.report, &signers, options.json))?;
    let is_good = signers.accepts(&inspection.report);
    Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
