//! The keywords `format`, `contentEncoding` and `contentMediaType`, which drafts 4 to 7 check.
//!
//! Invariants:
//! - A check reads its text a few times at most, so the steps for its length cover it.

use std::net::{Ipv4Addr, Ipv6Addr};

use data_encoding::{BASE32, BASE32HEX, BASE64, BASE64URL, Encoding, HEXUPPER_PERMISSIVE};
use email_address::EmailAddress;
use fluent_uri::{Iri, IriRef, Uri, UriRef};
use idna::uts46::{AsciiDenyList, DnsLength, Hyphens, Uts46};
use serde::de::IgnoredAny;

use super::draft::Draft;

const MINUTES_PER_DAY: i16 = 24 * 60;

pub(super) enum TextFormat {
    Named(fn(&str) -> bool),
    Content { encoding: Option<Encoding>, is_json: bool },
}

impl TextFormat {
    /// `None` for a format that the draft does not know.
    pub(super) fn named(name: &str, draft: Draft) -> Option<Self> {
        let (since, check): (_, fn(&str) -> bool) = match name {
            "date" => (Draft::V4, is_date),
            "time" => (Draft::V4, is_time),
            "date-time" => (Draft::V4, |text| {
                text.split_once(['T', 't']).is_some_and(|(date, time)| is_date(date) && is_time(time))
            }),
            "email" => (Draft::V4, is_email),
            "hostname" if draft < Draft::V7 => (Draft::V4, is_ascii_hostname),
            "hostname" => (Draft::V7, is_hostname),
            "ipv4" => (Draft::V4, |text| text.parse::<Ipv4Addr>().is_ok()),
            "ipv6" => (Draft::V4, |text| text.parse::<Ipv6Addr>().is_ok()),
            "regex" => (Draft::V4, jsonschema_regex::is_valid_ecma_regex),
            "uri" => (Draft::V4, |text| Uri::parse(text).is_ok()),
            "uri-reference" => (Draft::V6, |text| UriRef::parse(text).is_ok()),
            "uri-template" => (Draft::V6, is_uri_template),
            "iri" => (Draft::V7, |text| Iri::parse(text).is_ok()),
            "iri-reference" => (Draft::V7, |text| IriRef::parse(text).is_ok()),
            "json-pointer" => (Draft::V6, is_pointer),
            "relative-json-pointer" => (Draft::V7, is_relative_pointer),
            _ => return None,
        };
        (draft >= since).then_some(Self::Named(check))
    }

    /// `None` if the encoding or the media type is unknown.
    pub(super) fn content(encoding: Option<&str>, media_type: Option<&str>) -> Option<Self> {
        let encoding = match encoding {
            None => None,
            Some("base16") => Some(HEXUPPER_PERMISSIVE),
            Some("base32") => Some(BASE32),
            Some("base32hex") => Some(BASE32HEX),
            Some("base64") => Some(BASE64),
            Some("base64url") => Some(BASE64URL),
            Some(_) => return None,
        };
        let is_json = media_type == Some("application/json");
        (is_json || media_type.is_none()).then_some(Self::Content { encoding, is_json })
    }

    pub(super) fn allows(&self, text: &str) -> bool {
        let parses = |text: &str| serde_json::from_str::<IgnoredAny>(text).is_ok();
        match self {
            Self::Named(check) => check(text),
            Self::Content { encoding: None, .. } => parses(text),
            Self::Content { encoding: Some(encoding), is_json } => {
                encoding.decode(text.as_bytes()).is_ok_and(|bytes| !is_json || str::from_utf8(&bytes).is_ok_and(parses))
            }
        }
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The numbers between the separators, each with its number of digits.
fn numbers<const N: usize>(text: &str, separator: char, digits: [usize; N]) -> Option<[i16; N]> {
    let (mut parts, mut numbers) = (text.split(separator), [0; N]);
    for (number, digits) in numbers.iter_mut().zip(digits) {
        *number = parts.next().filter(|part| part.len() == digits && is_digits(part))?.parse().ok()?;
    }
    parts.next().is_none().then_some(numbers)
}

fn is_date(text: &str) -> bool {
    numbers(text, '-', [4, 2, 2]).is_some() && text.parse::<jiff::civil::Date>().is_ok()
}

/// RFC 3339 demands a zone, and has a leap second only at the end of a day in UTC.
fn is_time(text: &str) -> bool {
    let minutes = |hour, minute| (hour < 24 && minute < 60).then_some(hour * 60 + minute);
    let offset = |zone| numbers(zone, ':', [2, 2]).and_then(|[hour, minute]| minutes(hour, minute));
    let Some((clock, zone)) = text.find(['Z', 'z', '+', '-']).map(|at| text.split_at(at)) else { return false };
    let ahead = match zone.split_at(1) {
        ("Z" | "z", "") => Some(0),
        ("+", zone) => offset(zone),
        ("-", zone) => offset(zone).map(|behind| -behind),
        _ => None,
    };
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    let Some([hour, minute, second]) = numbers(clock, ':', [2, 2, 2]) else { return false };
    let Some((local, ahead)) = minutes(hour, minute).zip(ahead) else { return false };
    let is_last_minute = (local - ahead + 1) % MINUTES_PER_DAY == 0;
    is_digits(fraction) && (second < 60 || second == 60 && is_last_minute)
}

fn is_email(text: &str) -> bool {
    let Ok(address) = text.parse::<EmailAddress>() else { return false };
    let is_domain = match address.domain().strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        None => is_hostname(address.domain()),
        Some(literal) => match literal.split_once(':') {
            Some((tag, ip)) => tag.eq_ignore_ascii_case("IPv6") && ip.parse::<Ipv6Addr>().is_ok(),
            None => literal.parse::<Ipv4Addr>().is_ok(),
        },
    };
    is_domain && address.local_part().is_ascii()
}

/// From draft 7 on, a label with `--` in its third place must be Punycode.
fn is_hostname(text: &str) -> bool {
    has_valid_labels(text, Hyphens::Check)
}

fn is_ascii_hostname(text: &str) -> bool {
    has_valid_labels(text, Hyphens::CheckFirstLast)
}

fn has_valid_labels(text: &str, hyphens: Hyphens) -> bool {
    // The length comes first, because Punycode takes quadratic time.
    text.len() <= 253
        && text.is_ascii()
        && Uts46::new().to_ascii(text.as_bytes(), AsciiDenyList::STD3, hyphens, DnsLength::Verify).is_ok()
}

fn is_pointer(text: &str) -> bool {
    (text.is_empty() || text.starts_with('/')) && text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']))
}

fn is_relative_pointer(text: &str) -> bool {
    let (levels, rest) = text.split_at(text.find(['/', '#']).unwrap_or(text.len()));
    is_digits(levels) && (levels == "0" || !levels.starts_with('0')) && (rest == "#" || is_pointer(rest))
}

/// RFC 6570: literals, and expressions such as `{?page,tags*}` or `{name:3}`.
fn is_uri_template(text: &str) -> bool {
    let is_escape = |rest: &str| rest.get(..2).is_some_and(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let is_literal = |text: &str| !text.contains(|it: char| it.is_ascii_control() || " \"<>\\^`|}".contains(it));
    let is_expression = |text: &str| {
        text.strip_prefix(|operator| "+#./;?&=,!@|".contains(operator)).unwrap_or(text).split(',').all(is_variable)
    };
    let mut parts = text.split('{');
    text.split('%').skip(1).all(is_escape)
        && parts.next().is_some_and(is_literal)
        && parts.all(|part| part.split_once('}').is_some_and(|(inner, rest)| is_expression(inner) && is_literal(rest)))
}

fn is_variable(text: &str) -> bool {
    let (name, length) = text.split_once(':').unwrap_or((text.strip_suffix('*').unwrap_or(text), "1"));
    let is_word =
        |word: &str| !word.is_empty() && word.chars().all(|it| it.is_ascii_alphanumeric() || "_%".contains(it));
    name.split('.').all(is_word) && is_digits(length) && length.len() <= 4 && !length.starts_with('0')
}
