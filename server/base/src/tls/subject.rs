//! The subject of a certificate in the form of RFC 2253, in which Java programs write it into access lists.
//!
//! Invariants:
//! - Separators inside a value are escaped, so a value cannot pass for several parts of a name.

use std::fmt::Write as _;

use x509_parser::asn1_rs::ToDer as _;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::AttributeTypeAndValue;

/// The attributes that have a name in RFC 2253. All others are written as numbers.
const NAMES: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Such as `CN=alice,O=Example\, Inc.`: the last part comes first. `None`: the bytes are no certificate in DER format.
pub fn distinguished_name(certificate: &[u8]) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let mut parts = Vec::new();
    for part in parsed.subject().iter() {
        parts.push(part.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let id = attribute.attr_type().to_id_string();
    let name = NAMES.iter().find(|(known, _)| *known == id).map(|(_, name)| *name);
    if let (Some(name), Ok(value)) = (name, attribute.as_str()) {
        return Some(format!("{name}={}", escaped(value)));
    }
    let mut text = format!("{}=#", name.unwrap_or(&id));
    for byte in attribute.attr_value().to_der_vec().ok()? {
        write!(text, "{byte:02x}").ok()?;
    }
    Some(text)
}

fn escaped(value: &str) -> String {
    let inner = value.len() - value.trim_start_matches(' ').len()..value.trim_end_matches(' ').len();
    let mut text = String::new();
    for (at, character) in value.char_indices() {
        if !inner.contains(&at) || ",=+<>#;\"\\".contains(character) {
            text.push('\\');
        }
        text.push(character);
    }
    text
}

#[cfg(test)]
mod tests {
    use rcgen::DnType;

    use super::*;

    #[test]
    fn the_last_part_comes_first_and_separators_are_escaped() {
        let mut wanted = rcgen::CertificateParams::default();
        wanted.distinguished_name = rcgen::DistinguishedName::new();
        wanted.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 5]), "7");
        wanted.distinguished_name.push(DnType::OrganizationName, "Example, Inc.");
        wanted.distinguished_name.push(DnType::CommonName, " a b,O=x ");
        let signed = wanted.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let expected = r"CN=\ a b\,O\=x\ ,O=Example\, Inc.,2.5.4.5=#0c0137";
        assert_eq!(distinguished_name(signed.der()).as_deref(), Some(expected));
        assert_eq!(distinguished_name(b"something else"), None);
    }
}
