//! The page of `quorate --help`: the verbs in groups. clap itself can only list them under one heading.

use std::fmt::Write as _;

use clap::Command;

const GROUPS: [(&str, &str); 8] = [
    ("Commands to begin with", "serve demo"),
    ("Commands for keys", "get put delete ls tree stat cp mv edit txn watch"),
    ("Commands for history and files", "log history diff revert export import"),
    ("Commands for safe changes", "rule readers rollout"),
    ("Commands for programs", "lock elect once service host agent lease exec render wait"),
    ("Commands for operators", "status doctor top member snapshot compact reload upgrade chaos"),
    ("Commands for security", "cert auth user role token recover"),
    ("Commands for your shell", "at completions manual"),
];

/// clap adds the verb `help` later.
const END: &str = "  help         Print this page, or the help of a command

Each member has a web console at its client port, such as http://127.0.0.1:2379/ui/";

pub fn with_groups(command: Command) -> Command {
    let (header, literal) = (*command.get_styles().get_header(), *command.get_styles().get_literal());
    let mut page = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    for (heading, verbs) in GROUPS {
        let _ = writeln!(page, "\n{header}{heading}:{header:#}");
        for verb in verbs.split(' ').filter_map(|name| command.find_subcommand(name)) {
            let about = verb.get_about().map(ToString::to_string).unwrap_or_default();
            let alias = verb.get_visible_aliases().next().map(|alias| format!(" [alias: {alias}]")).unwrap_or_default();
            let _ = writeln!(page, "  {literal}{:11}{literal:#}  {about}{alias}", verb.get_name());
        }
    }
    command.help_template(format!("{page}{END}\n\n{header}Global options:{header:#}\n{{options}}{{after-help}}"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn each_verb_is_in_exactly_one_group() {
        let command = Cli::command();
        let mut verbs: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        let mut listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        verbs.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, verbs);
    }
}
