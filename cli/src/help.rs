//! The layout of the help. `quorate --help` has the verbs in groups, which clap itself can only list under one heading.
//!
//! Invariants:
//! - The first group has the three jobs. A verb's examples and flags come before the global options.

use std::fmt::Write as _;

use clap::Command;

const GROUPS: [(&str, &str); 9] = [
    ("Commands for services, locks and configuration", "service lock watch"),
    ("Commands to start a cluster", "serve prepare demo"),
    ("Commands for programs", "elect once exec render wait host agent lease"),
    ("Commands for keys", "get put delete ls tree stat cp mv edit txn"),
    ("Commands for history and files", "log history diff revert export import"),
    ("Commands for safe changes", "rule readers rollout seal"),
    ("Commands for operators", "status doctor top member snapshot compact reload upgrade"),
    ("Commands for security", "cert auth user role token issuer recover"),
    ("Commands for your shell", "at completions manual"),
];

/// clap adds the verb `help` later.
const END: &str = "  help         Print this page, or the help of a command

Each member has a web console at its client port, such as http://127.0.0.1:2379/ui/";

/// clap's usual page, except that the notes and examples come before the flags.
const VERB_PAGE: &str = "{about-with-newline}\n{usage-heading} {usage}{after-help}\n\n{all-args}";

pub fn with_layout(command: Command) -> Command {
    with_groups(command.mut_subcommands(with_examples_first))
}

fn with_examples_first(verb: Command) -> Command {
    let notes = verb.get_after_help().map(|notes| with_whole_sentences(&notes.to_string()));
    let verb = if let Some(notes) = notes { verb.after_help(notes) } else { verb };
    verb.help_template(VERB_PAGE).mut_subcommands(with_examples_first)
}

/// Joins the lines of each sentence, because clap wraps them again at the width of the terminal. Indented lines stay.
fn with_whole_sentences(notes: &str) -> String {
    let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
    let (mut text, mut is_open) = (String::new(), false);
    for line in notes.lines() {
        if !text.is_empty() {
            text.push(if is_open && is_prose(line) { ' ' } else { '\n' });
        }
        text.push_str(line);
        is_open = is_prose(line) && !line.ends_with(['.', ':']);
    }
    text
}

fn with_groups(command: Command) -> Command {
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
    fn only_the_lines_of_a_sentence_are_joined() {
        assert_eq!(with_whole_sentences("A\nb.\nC\n\nD:\nE\n  f\n  g"), "A b.\nC\n\nD:\nE\n  f\n  g");
    }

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
