//! Keeps the credentials of a URL among the arguments and variables out of error messages, which pipelines record.
//!
//! Invariants:
//! - It needs to know no flag. So it also covers the messages of the parser, and of verbs that are added later.

/// Replaces each part of the message that repeats the user, the password or the query of an argument.
pub fn masked(message: String) -> String {
    let variables = std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"QUORATE_"));
    let typed = std::env::args_os().skip(1).chain(variables.map(|(_, value)| value));
    typed.fold(message, |message, argument| without(&argument.to_string_lossy(), message))
}

fn without(argument: &str, mut message: String) -> String {
    let value = argument.split_once('=').filter(|_| argument.starts_with("--")).map_or(argument, |(_, value)| value);
    let (has_scheme, rest) = value.split_once("://").map_or((false, value), |(_, rest)| (true, rest));
    // A password may have any character, so the last `@` ends it.
    let user = rest.rsplit_once('@').map(|(user, _)| user).filter(|user| has_scheme || user.contains(':'));
    let query = rest.rsplit_once('?').map(|(_, query)| query).filter(|_| has_scheme);
    // A parser of lists or of URLs may have cut the password.
    let start = user.and_then(|user| user.split_once([',', ' ', '/', '?', '#'])).map(|(start, _)| start);
    let start =
        start.filter(|start| start.split_once(':').is_some_and(|(_, password)| password.parse::<u16>().is_err()));
    let secrets = [
        user.map(|user| (format!("{user}@"), "…@")),
        start.map(|start| (start.to_owned(), "…")),
        start.map(|start| (start.to_lowercase(), "…")),
        query.map(|query| (format!("?{query}"), "?…")),
    ];
    for (secret, mask) in secrets.into_iter().flatten().filter(|(secret, _)| secret.len() > 1) {
        let escaped = format!("{secret:?}");
        message = message.replace(&secret, mask).replace(&escaped[1..escaped.len() - 1], mask);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_all_but_the_credentials_of_an_argument() {
        for (argument, shown) in [
            ("http://ann:p@s\"s/?@db:1/a?key=k", "http://…@db:1/a?…"),
            ("--from=ann:pass@db", "--from=…@db"),
            ("https://token@db", "https://…@db"),
            ("/users/ann@db?", "/users/ann@db?"),
            ("@file", "@file"),
        ] {
            let message = without(argument, format!("{argument} or {argument:?}"));
            assert_eq!(message, format!("{shown} or \"{shown}\""));
        }
        assert_eq!(without("http://ann:Pa,ss@db", "`ann:pa` is no host".to_owned()), "`…` is no host");
    }
}
