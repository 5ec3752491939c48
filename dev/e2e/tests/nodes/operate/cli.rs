//! The command line.

use std::path::Path;
use std::process::{Command, Output};

/// Runs rhio in a folder, with an empty environment so that the host's variables have no effect.
pub fn rhio(folder: &Path, arguments: &[&str]) -> Output {
    command(folder, arguments).output().expect("rhio runs")
}

/// The command that `rhio` runs, not yet started.
pub fn command(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(common::built_rhio());
    command.args(arguments).current_dir(folder).env_clear().env("AWS_EC2_METADATA_DISABLED", "true");
    command.env("RHIO_TEST_ROOT", folder);
    command
}

pub fn out(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap().trim_end().to_owned()
}

pub fn err(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

#[test]
fn id_prints_the_key_from_keygen() {
    let folder = tempfile::tempdir().unwrap();
    let made = rhio(folder.path(), &["keygen", "keys/node.txt"]);
    assert!(made.status.success(), "{}", err(&made));
    let public_key = out(&made);
    assert!(public_key.parse::<rhio_core::id::PublicKey>().is_ok(), "{public_key}");
    let private_key = std::fs::read_to_string(folder.path().join("keys/node.txt")).unwrap();
    assert_eq!((private_key.trim_end().len(), private_key.lines().count()), (64, 1));
    assert_ne!(private_key.trim_end(), public_key);
    for option in ["-k", "--private-key", "--private-key-path"] {
        let shown = rhio(folder.path(), &[option, "keys/node.txt", "id"]);
        assert_eq!((shown.status.code(), out(&shown)), (Some(0), public_key.clone()), "{}", err(&shown));
        assert_eq!(err(&shown), "");
    }
    std::fs::write(folder.path().join("config.yaml"), "private_key_path: keys/node.txt\n").unwrap();
    assert_eq!(out(&rhio(folder.path(), &["id"])), public_key);
}

#[test]
fn a_promotion_timeout_that_the_daemon_would_refuse_is_a_usage_error() {
    let folder = tempfile::tempdir().unwrap();
    let refused = rhio(folder.path(), &["promote", "--all", "--timeout", "2d"]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(err(&refused).contains("expected a duration of at most"), "{}", err(&refused));
}

#[test]
fn keygen_without_a_path_uses_the_configured_one_and_never_overwrites() {
    let folder = tempfile::tempdir().unwrap();
    let made = rhio(folder.path(), &["keygen"]);
    assert!(made.status.success(), "{}", err(&made));
    let before = std::fs::read(folder.path().join("private-key.txt")).unwrap();
    for arguments in [&["keygen"][..], &["keygen", "private-key.txt"]] {
        let again = rhio(folder.path(), arguments);
        assert_eq!(again.status.code(), Some(1));
        assert!(err(&again).contains("private-key.txt: the file already exists"), "{}", err(&again));
    }
    assert_eq!(std::fs::read(folder.path().join("private-key.txt")).unwrap(), before);
}

/// Shells do not expand `~` after an equals sign or in a file.
#[test]
fn a_tilde_key_path_is_independent_of_the_working_directory() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("c.yaml"), "private_key_path: ~/keys/node.txt\n").unwrap();
    let run = |command: &str| {
        let mut rhio = Command::new(common::built_rhio());
        let folder = tempfile::tempdir().unwrap();
        rhio.args(["--config=~/c.yaml", command]).current_dir(&folder).env_clear().env("HOME", home.path());
        let output = rhio.output().expect("rhio runs");
        assert!(output.status.success(), "{}", err(&output));
        out(&output)
    };
    assert_eq!(run("keygen"), run("id"));
    assert!(home.path().join("keys/node.txt").exists());
    let refused = rhio(home.path(), &["--config=~you/c.yaml", "id"]);
    assert!(refused.status.code() == Some(2) && err(&refused).contains("another user's home"), "{}", err(&refused));
}

#[test]
fn id_makes_no_key() {
    let folder = tempfile::tempdir().unwrap();
    let missing = rhio(folder.path(), &["id"]);
    assert_eq!(missing.status.code(), Some(1));
    let words = "no private key file at private-key.txt; generate one with `rhio keygen 'private-key.txt'`";
    assert!(err(&missing).contains(words), "{}", err(&missing));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[cfg(unix)]
#[test]
fn a_key_that_others_can_read_is_warned_about() {
    use std::os::unix::fs::PermissionsExt;
    let folder = tempfile::tempdir().unwrap();
    rhio(folder.path(), &["keygen"]);
    let path = folder.path().join("private-key.txt");
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o644)).unwrap();
    let shown = rhio(folder.path(), &["id"]);
    assert!(shown.status.success());
    assert!(err(&shown).contains("chmod 600 'private-key.txt'"), "{}", err(&shown));
}

#[test]
fn a_wrong_configuration_ends_with_status_2_and_starts_nothing() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("config.yaml"), "bind_port: 0\n\nnats:\n  endpont: x\n").unwrap();
    for arguments in [&[][..], &["id"], &["-c", "config.yaml"]] {
        let output = rhio(folder.path(), arguments);
        assert_eq!(output.status.code(), Some(2), "{}", err(&output));
        assert!(err(&output).contains("config.yaml:4: nats.endpont: "), "{}", err(&output));
        assert!(err(&output).contains("did you mean \"endpoint\""), "{}", err(&output));
    }
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "no key was made");
}

#[test]
fn results_and_errors_are_json_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| {
        let output = rhio(folder.path(), &[arguments, &["--json"]].concat());
        let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        (output.status.code(), json)
    };
    for (arguments, status) in [
        (&["id"][..], 1),
        (&["pause", "S", "--url", "ftp://x"], 1),
        (&["peers", "export", "--url", "ftp://x"], 1),
        (&["status", "--url", "ftp://x"], 1),
        (&["join", " ", "--name", "b"], 1),
        (&["-c", "missing.yaml", "pause", "S"], 2),
        (&["invite", "--name", "b", "--ttl", "soon"], 2),
        (&["invite"], 2),
    ] {
        let (code, json) = run(arguments);
        assert!(
            code == Some(status) && json["error"].as_str().is_some_and(|error| error.len() > 10),
            "{arguments:?}: {json}"
        );
    }
    let (made, shown) = (run(&["keygen"]), run(&["id"]));
    assert!(made == shown && made.1["public_key"] == out(&rhio(folder.path(), &["id"])), "{made:?} {shown:?}");
}

#[test]
fn a_named_file_must_exist() {
    let folder = tempfile::tempdir().unwrap();
    let output = rhio(folder.path(), &["-c", "missing.yaml"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(err(&output).contains("missing.yaml: cannot be read"), "{}", err(&output));
}

#[test]
fn a_wrong_command_line_ends_with_status_2() {
    let folder = tempfile::tempdir().unwrap();
    for arguments in [&["--bind-port", "many"][..], &["--bogus"], &["fly"], &["-l", "LOUD", "id"], &["-p", "70000"]] {
        let output = rhio(folder.path(), arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {}", err(&output));
        assert_eq!(out(&output), "");
    }
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn the_environment_is_read() {
    let folder = tempfile::tempdir().unwrap();
    let key = out(&rhio(folder.path(), &["keygen", "a.txt"]));
    let run = |variables: &[(&str, &str)]| {
        let mut command = Command::new(common::built_rhio());
        command.arg("id").current_dir(folder.path()).env_clear();
        command.envs(variables.iter().copied()).output().unwrap()
    };
    assert_eq!(out(&run(&[("RHIO_PRIVATE_KEY_PATH", "a.txt")])), key);
    let wrong = run(&[("RHIO_PRIVATE_KEY_PATH", "a.txt"), ("RHIO_BIND_PORT", "x")]);
    assert_eq!(wrong.status.code(), Some(2));
    assert!(err(&wrong).contains("RHIO_BIND_PORT: "), "{}", err(&wrong));
}

#[test]
fn help_and_version() {
    let folder = tempfile::tempdir().unwrap();
    let help = rhio(folder.path(), &["--help"]);
    assert!(help.status.success());
    let text = out(&help);
    for part in [
        "--config",
        "--bind-port",
        "-p",
        "--private-key-path",
        "--private-key",
        "-k",
        "--blobs-dir",
        "-b",
        "--http-bind-port",
        "--log-level",
        "-l",
        "keygen",
        "id",
        "RHIO_NATS__ENDPOINT",
        "$XDG_CONFIG_HOME/rhio/config.yaml",
        "Examples:",
        "9102",
        "3000",
        "Exit status:",
    ] {
        assert!(text.contains(part), "{part} in\n{text}");
    }
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    assert_eq!(out(&rhio(folder.path(), &["-V"])), format!("rhio {}", env!("CARGO_PKG_VERSION")));
}
