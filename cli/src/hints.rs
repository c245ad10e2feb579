//! Leads a user from the words of another tool, or from a missing `--`, to the command that does the job.
//!
//! Invariants:
//! - A hint only adds text on stderr. It changes neither the meaning of a command nor its exit code.
//! - A hint never repeats an argument, which may be a secret.

mod table;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, Error};

use self::table::{BEFORE_COMMAND, CHAOS, Hint, NAMES, WORDS};

/// The ids of the arguments which show that the user means the name of a lock or an election as a name.
const DELIBERATE: [&str; 5] = ["command", "who", "list", "force_release", "observe"];

/// The arguments up to `--`, or up to the first unknown flag.
#[derive(Default)]
struct TypedLine {
    /// Such as `service register`. Empty without a known verb.
    verb: String,
    /// The arguments after the verb that are neither flags nor their values.
    names: Vec<String>,
}

impl TypedLine {
    fn read(root: &Command, arguments: &[OsString]) -> Self {
        let (mut typed, mut command) = (Self::default(), root);
        let mut words = arguments.iter().map(|word| word.to_string_lossy());
        while let Some(word) = words.next() {
            if word.len() > 1 && word.starts_with('-') {
                let is_named = |flag: &&Arg| match word.strip_prefix("--") {
                    Some(long) => flag.get_long() == long.split('=').next(),
                    None => flag.get_short() == word.chars().nth(1),
                };
                let Some(flag) = command.get_arguments().find(is_named) else { break };
                let has_value = if word.starts_with("--") { word.contains('=') } else { word.len() > 2 };
                if flag.get_action().takes_values() && !has_value {
                    words.next();
                }
            } else if word == "help" && typed.verb.is_empty() && typed.names.is_empty() {
                // The words after it are verbs, as without it.
            } else if let Some(below) = command.find_subcommand(&*word).filter(|_| typed.names.is_empty()) {
                let blank = if typed.verb.is_empty() { "" } else { " " };
                typed.verb.extend([blank, below.get_name()]);
                command = below;
            } else {
                typed.names.push(word.into_owned());
            }
        }
        typed
    }

    /// The hint for an unknown verb or flag.
    fn for_word(&self, root: &Command, word: &str) -> Option<String> {
        let verb = &self.verb;
        let has_list = || root.find_subcommand(verb).is_some_and(|it| it.find_subcommand("list").is_some());
        find(WORDS, verb, word)
            .or_else(|| (word == "ls" && has_list()).then(|| format!("to list: quorate {verb} list")))
    }

    fn missing_dashes(&self) -> Option<String> {
        let (verb, _, usage) =
            BEFORE_COMMAND.iter().find(|(verb, names, _)| *verb == self.verb && self.names.len() > *names)?;
        Some(format!("a command to run must follow `--`: quorate {verb} {usage} -- COMMAND"))
    }
}

fn find(table: &[Hint], verb: &str, word: &str) -> Option<String> {
    let has = |list: &str, wanted: &str| list.split(", ").any(|each| each == wanted);
    let (_, _, job, example) =
        table.iter().find(|(verbs, words, ..)| (*verbs == "*" || has(verbs, verb)) && has(words, word))?;
    let program = if example.starts_with(CHAOS) { "" } else { "quorate " };
    Some(format!("to {job}: {program}{example}"))
}

/// Replaces the tips of a usage error, if a better one is known. `arguments` lacks the name of the program.
pub fn add_to(mut error: Error, root: &mut Command, arguments: &[OsString]) -> Error {
    if let Some(tip) = tip_for(&error, root, arguments) {
        // clap only compares letters, so it offers `stat` for `set`.
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn tip_for(error: &Error, root: &mut Command, arguments: &[OsString]) -> Option<String> {
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        ErrorKind::MissingRequiredArgument | ErrorKind::ValueValidation => None,
        _ => return None,
    };
    // This gives the global flags to each verb.
    root.build();
    let typed = TypedLine::read(root, arguments);
    let has_dashes = arguments.iter().any(|word| word == "--");
    unknown
        .and_then(|word| typed.for_word(root, &word.to_string()))
        .or_else(|| find(NAMES, &typed.verb, typed.names.first().filter(|_| !has_dashes || unknown.is_some())?))
        .or_else(|| typed.missing_dashes().filter(|_| !has_dashes))
}

/// The hint for a valid command that would wait until Ctrl-C, with a name that looks like a verb.
pub fn for_name(matches: &ArgMatches) -> Option<String> {
    let (verb, given) = matches.subcommand()?;
    let action = match verb {
        "lock" => "takes the lock",
        "elect" => "joins the election",
        _ => return None,
    };
    let is_given = |id: &str| given.value_source(id) == Some(ValueSource::CommandLine);
    if given.ids().any(|id| DELIBERATE.contains(&id.as_str()) && is_given(id.as_str())) {
        return None;
    }
    let name = given.get_raw("name")?.next()?.to_str()?;
    Some(format!("this {action} with the name \"{name}\"; {}", find(NAMES, verb, name)?))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn the_example_of_each_hint_is_a_valid_command() {
        let mut root = Cli::command();
        for (.., example) in WORDS.iter().chain(NAMES).filter(|(.., example)| !example.starts_with(CHAOS)) {
            let parsed = root.try_get_matches_from_mut(["quorate"].into_iter().chain(example.split(' ')));
            assert!(!parsed.as_ref().is_err_and(Error::use_stderr), "{example}: {parsed:?}");
        }
    }

    #[test]
    fn each_word_of_another_tool_is_unknown_here_and_gets_its_own_hint() {
        let mut root = Cli::command();
        for (verbs, words, _, example) in WORDS {
            for verb in verbs.split(", ").map(|verb| if verb == "*" { "status" } else { verb }) {
                for word in words.split(", ") {
                    let arguments: Vec<OsString> = verb.split_whitespace().chain([word]).map(Into::into).collect();
                    let error = root.try_get_matches_from_mut([&["quorate".into()], &arguments[..]].concat());
                    let tip = tip_for(&error.expect_err(word), &mut root, &arguments);
                    assert!(tip.as_ref().is_some_and(|tip| tip.ends_with(example)), "{verb} {word}: {tip:?}");
                }
            }
        }
    }
}
