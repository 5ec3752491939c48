//! Lists a program's commands under several headings in `--help`. clap has only one.

use clap::Command;

/// Each heading with the names of its commands.
pub type Groups = &'static [(&'static str, &'static [&'static str])];

/// Groups the help of `program`, and gives its man page the same order. A command in no group is not listed.
pub fn grouped(mut program: Command, groups: Groups) -> Command {
    let header = *program.get_styles().get_header();
    let literal = *program.get_styles().get_literal();
    let width = program.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in groups {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let aliases: Vec<_> = command.get_visible_aliases().map(|alias| format!(" [alias: {alias}]")).collect();
            template += &format!("  {literal}{:width$}{literal:#}  {about}{}\n", command.get_name(), aliases.concat());
        }
    }
    template += &format!("\n`{} help COMMAND` explains a command.\n", program.get_name());
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    for (position, name) in groups.iter().flat_map(|(_, names)| *names).enumerate() {
        program = program.mut_subcommand(name, |command| command.display_order(position));
    }
    program.help_template(template)
}
