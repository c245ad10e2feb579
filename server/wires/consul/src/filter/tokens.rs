//! Cuts a filter into words, quoted texts and signs.

use std::fmt;

const SIGNS: [&str; 6] = ["==", "!=", "(", ")", "[", "]"];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FilterToken<'a> {
    /// A keyword, a value without quotes, or a part of a selector with its dots.
    Word(&'a str),
    Quoted(String),
    Sign(&'static str),
}

impl fmt::Display for FilterToken<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(text) | Self::Sign(text) => write!(f, "{text:?}"),
            Self::Quoted(text) => write!(f, "{text:?}"),
        }
    }
}

pub(super) fn cut(text: &str) -> Result<Vec<FilterToken<'_>>, String> {
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start_matches('\u{feff}').trim_start());
    while let Some(first) = rest.chars().next() {
        let (token, after) = if let Some(sign) = SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
            (FilterToken::Sign(sign), &rest[sign.len()..])
        } else if is_of_word(first) {
            let (word, after) = rest.split_at(rest.find(|it| !is_of_word(it)).unwrap_or(rest.len()));
            (FilterToken::Word(word), after)
        } else if matches!(first, '"' | '\'' | '`') {
            let (text, after) = quoted(&rest[1..], first)?;
            (FilterToken::Quoted(text), after)
        } else {
            return Err(format!("{first:?} is no operator; use ==, !=, in, contains, matches, is empty, and, or, not"));
        };
        tokens.push(token);
        rest = after.trim_start();
    }
    Ok(tokens)
}

fn is_of_word(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '-' | '.' | '/' | ':')
}

/// Reads up to the closing `quote`, and also returns the rest. Back quotes have no escapes.
fn quoted(mut rest: &str, quote: char) -> Result<(String, &str), String> {
    let mut text = String::new();
    loop {
        let end = rest.find(|letter| letter == quote || (letter == '\\' && quote != '`'));
        let (plain, after) = rest.split_at(end.ok_or_else(|| format!("the closing {quote} is missing"))?);
        text.push_str(plain);
        if let Some(after) = after.strip_prefix(quote) {
            return Ok((text, after));
        }
        let unknown = "a backslash begins no known escape; double it, or put the text in back quotes";
        let (letter, after) = escape(&after[1..]).ok_or(unknown)?;
        text.push(letter);
        rest = after;
    }
}

/// Reads one of Go's escapes behind its backslash.
fn escape(text: &str) -> Option<(char, &str)> {
    let (kind, rest) = text.split_at_checked(1)?;
    let digits = match kind {
        "\\" | "\"" | "'" => return Some((kind.chars().next()?, rest)),
        "n" => return Some(('\n', rest)),
        "r" => return Some(('\r', rest)),
        "t" => return Some(('\t', rest)),
        "x" => 2,
        "u" => 4,
        "U" => 8,
        _ => return None,
    };
    let (number, rest) = rest.split_at_checked(digits)?;
    let letter = char::from_u32(u32::from_str_radix(number, 16).ok()?)?;
    // `\x` gives a byte, and only those of ASCII are whole letters.
    (kind != "x" || letter.is_ascii()).then_some((letter, rest))
}
