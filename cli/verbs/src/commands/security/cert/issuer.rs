//! Gives a certificate exactly the name of its CA as its issuer.
//!
//! rcgen keeps one value for each attribute of a name. So it shortens `DC=com, DC=example, CN=CA`, and no program finds
//! the CA of the certificate.

use rcgen::SigningKey;

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
/// The tag of the first field of a certificate. Version 1 lacks this field.
const VERSION: u8 = 0xa0;

/// Replaces the issuer, and signs the certificate again. Both certificates are in DER format.
pub fn signed_again(certificate: &[u8], authority: &[u8], key: &impl SigningKey) -> Option<Vec<u8>> {
    // The fields are: version, serial number, algorithm, issuer, dates, subject, and more.
    let of_authority = fields(fields(authority)?.first()?)?;
    let subject = *of_authority.get(if of_authority.first()?.starts_with(&[VERSION]) { 5 } else { 4 })?;
    let [content, algorithm, _] = fields(certificate)?[..] else { return None };
    let mut content = fields(content)?;
    *content.get_mut(3)? = subject;
    let content = element(SEQUENCE, &content);
    // The first byte counts the unused bits.
    let signature = element(BIT_STRING, &[&[0], &key.sign(&content).ok()?]);
    Some(element(SEQUENCE, &[&content, algorithm, &signature]))
}

/// The elements of a sequence, each with its tag and length.
fn fields(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut found) = (split(sequence)?.0, Vec::new());
    while !rest.is_empty() {
        let after = split(rest)?.1;
        found.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Some(found)
}

/// The content of the first element, and the bytes after it.
fn split(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&first, rest) = der.get(1..)?.split_first()?;
    let Some(digits) = first.checked_sub(0x80) else { return rest.split_at_checked(first.into()) };
    let (digits, rest) = rest.split_at_checked(digits.into())?;
    rest.split_at_checked(digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)))
}

fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let digits: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
    let count = digits.iter().fold(0x80, |count: u8, _| count + 1);
    let header = if (1..0x80).contains(&content.len()) { vec![tag] } else { vec![tag, count] };
    [header, digits, content].concat()
}
