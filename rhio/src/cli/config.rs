//! `rhio config`: prints the effective configuration.

use std::process::ExitCode;

use rhio_config::{Setting, SettingSource};
use serde_json::json;

use super::invocation::Invocation;
use super::output::{print_error, print_result};
use crate::terminal;

/// The column in which a value's source starts, unless the value reaches it.
const SOURCE_COLUMN: usize = 50;

pub fn run(cli: &Invocation) -> ExitCode {
    let (loaded, settings) = match rhio_config::effective(&cli.overrides, &rhio_config::environment()) {
        Ok(effective) => effective,
        Err(error) => return cli.report_invalid(&error, |error| print_error(error, true)),
    };
    let file = loaded.file.map(|file| file.display().to_string());
    let lines: Vec<_> = settings.iter().map(line).collect();
    print_result(&json!({ "file": file, "settings": settings }), &lines.join("\n"), cli.json);
    if file.is_none() {
        terminal::report("note", "no config.yaml found; pass one with --config, or create one with `rhio init`");
    }
    loaded.warnings.iter().for_each(|warning| terminal::report("warning", warning));
    ExitCode::SUCCESS
}

fn line(Setting { key, value, source, origin, description }: &Setting) -> String {
    let value = description.as_ref().map_or_else(|| terminal::json(&value.to_string()), |text| format!("({text})"));
    let source = match source {
        SettingSource::Default => "default",
        SettingSource::File => "file",
        SettingSource::Environment => "environment",
        SettingSource::Flag => "flag",
    };
    let origin = origin.as_ref().map(|origin| format!(" {}", terminal::line(origin))).unwrap_or_default();
    let assignment = format!("{}: {value}", terminal::line(key));
    format!("{assignment:SOURCE_COLUMN$} # {source}{origin}")
}
