//! Finds the script or executable in a command line. It is evidence for the program of a reader.
//!
//! Invariants:
//! - Inline code, as after `sh -c`, gives no name. It may contain secrets.

use std::ffi::OsString;

/// Programs that run another one: their names, their flags with a separate value, and their flags with inline code.
const INTERPRETERS: &[(&str, &str, &str)] = &[
    ("sh bash dash ash zsh", "-o -O", "-c"),
    ("python pypy", "-W -X", "-c"),
    ("node nodejs tsx", "-r --require --import --loader --env-file", "-e -p --eval --print"),
    ("java", "-cp -classpath --class-path -p --module-path --add-modules --add-opens --add-exports", ""),
    ("ruby perl", "-I -r", "-e -E"),
    ("php", "-c -d", "-r"),
    ("env", "-u -C", "-S"),
    ("nice nohup tini dumb-init dotnet", "-n", ""),
];

/// The name has no folder. It is empty if the command has none.
pub fn executable_of(command: &[OsString]) -> &str {
    let (mut with_value, mut with_code) = ("", "");
    let mut words = command.iter().map(|word| word.to_str().unwrap_or_default());
    while let Some(word) = words.next() {
        if has_flag(word, with_code) {
            break;
        }
        if has_flag(word, with_value) {
            words.next();
        } else if !word.starts_with('-') && !word.contains('=') {
            let name = word.rsplit('/').next().unwrap_or(word);
            let versionless = name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '.');
            match INTERPRETERS.iter().find(|(names, ..)| names.split(' ').any(|it| it == versionless)) {
                Some(interpreter) => (_, with_value, with_code) = *interpreter,
                None if word.contains(char::is_whitespace) => break,
                // As in `quorate service register orders o1 -- ./orders`.
                None if is_quorate(name) && words.any(|word| word == "--") => (with_value, with_code) = ("", ""),
                None => return name,
            }
        }
    }
    ""
}

fn is_quorate(name: &str) -> bool {
    name == "quorate" || std::env::current_exe().is_ok_and(|own| own.ends_with(name))
}

/// A short flag may be the last of up to four, as in `-euxc`.
fn has_flag(word: &str, flags: &str) -> bool {
    let group = word.strip_prefix('-').filter(|it| it.len() <= 4 && it.chars().all(char::is_lowercase));
    let ends_group = |flag: &str| group.is_some_and(|group| group.ends_with(&flag[1..]));
    flags.split_whitespace().any(|flag| flag == word || ends_group(flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interpreter_is_not_the_executable() {
        for (line, executable) in [
            ("./bin/orders -c orders.toml", "orders"),
            ("/usr/bin/python3.12 -u -X dev /srv/orders.py", "orders.py"),
            ("env TOKEN=secret python -m shop.orders", "shop.orders"),
            ("java -Xmx1g -jar lib/orders.jar", "orders.jar"),
            ("tini -- java -cp lib/* shop.Orders", "shop.Orders"),
            ("node --require tracing dist/orders.js", "orders.js"),
            ("bash -euo pipefail run.sh", "run.sh"),
            ("sh -ec secret", ""),
            ("python3", ""),
            ("quorate service register orders o1 -- quorate lock x -- sh orders.sh", "orders.sh"),
        ] {
            assert_eq!(executable_of(&line.split(' ').map(OsString::from).collect::<Vec<_>>()), executable, "{line}");
        }
    }
}
