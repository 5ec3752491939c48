//! The conventions of every command, checked on the clap definitions of both `rhio` and `rhio-client`.

use std::any::TypeId;
use std::time::Duration;

use clap::{Arg, Command};

/// An argument whose name or placeholder has one of these words takes a duration.
const TIME_WORDS: &str = "age deadline delay duration interval millis period seconds secs timeout ttl wait";
/// Names that the glossary replaces.
const OTHER_NAMES: &str = "active charter holder holders provider providers publisher publishers reader readers";

pub fn check(mut program: Command) {
    let help = program.render_help().to_string();
    assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
    let (groups, _) = help.split_once("\nOptions:").unwrap();
    for name in program.get_subcommands().map(Command::get_name).filter(|name| *name != "help") {
        assert_eq!(groups.matches(&format!("\n  {name} ")).count(), 1, "{name} must be in one of the GROUPS");
    }
    program.build();
    check_command(&program, program.get_name());
}

fn has_word(text: &str, words: &str) -> bool {
    text.to_lowercase().split(|c: char| !c.is_alphabetic()).any(|word| words.split(' ').any(|it| it == word))
}

fn check_command(command: &Command, path: &str) {
    let options: Vec<_> = command.get_arguments().filter_map(Arg::get_long).collect();
    let for_tokens: Vec<_> = options.iter().copied().filter(|option| option.contains("token")).collect();
    assert_eq!(for_tokens, ["token-file"], "{path}");
    assert!(options.contains(&"json"), "{path}");
    for arg in command.get_arguments().filter(|arg| arg.get_action().takes_values()) {
        check_argument(arg, &format!("{path}: {}", arg.get_id()));
    }
    for line in command.clone().render_long_help().to_string().lines() {
        assert!(!has_word(line, OTHER_NAMES), "{path} must use the glossary's terms: {line}");
    }
    // At the top level, `ls` is also a command of the interactive client, where `list` starts a message.
    if path.contains(' ') {
        let find = |name: &str| command.find_subcommand(name).map(Command::get_name);
        assert_eq!(find("ls"), find("list"), "{path}");
    }
    for nested in command.get_subcommands().filter(|nested| nested.get_name() != "help") {
        check_command(nested, &format!("{path} {}", nested.get_name()));
    }
}

fn check_argument(arg: &Arg, path: &str) {
    let placeholder = arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let is_duration = arg.get_value_parser().type_id() == TypeId::of::<Duration>();
    if is_duration || has_word(&format!("{} {placeholder}", arg.get_id()), TIME_WORDS) {
        assert!(is_duration && placeholder == "DURATION", "{path} must take a DURATION");
        check_duration(arg, path);
    }
    for address in placeholder.split('|').filter(|form| form.contains("BUCKET") && form.contains('/')) {
        let has_node = ["NODE/", "[NODE/]", "[self/]"].iter().any(|start| address.starts_with(start));
        assert!(has_node, "{path} must accept self/BUCKET/KEY");
    }
    assert_eq!(placeholder == "URL", arg.get_long() == Some("url"), "{path}");
}

fn check_duration(arg: &Arg, path: &str) {
    let probe = Command::new("probe").arg(Arg::new("value").value_parser(arg.get_value_parser().clone()));
    let parse =
        |text: &str| probe.clone().try_get_matches_from(["probe", "--", text]).ok()?.remove_one::<Duration>("value");
    for (text, millis) in
        [("90", 90_000), ("0.5", 500), ("500ms", 500), ("1m", 60_000), ("1h30m", 5_400_000), ("1d", 86_400_000)]
    {
        assert_eq!(parse(text), Some(Duration::from_millis(millis)), "{path} {text}");
    }
    for text in ["", "soon", "-1", "1m5", "NaN", "1e25"] {
        assert_eq!(parse(text), None, "{path} {text}");
    }
}
