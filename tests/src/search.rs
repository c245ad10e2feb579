//! Searches files and answers for a marked text.

use std::fs;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

/// Whether the bytes have the text: as it is, in hexadecimal, as Rust prints bytes, or in base64 at any offset.
pub fn contains(bytes: &[u8], text: &str) -> bool {
    let each = |form: fn(u8) -> String, between: &str| text.bytes().map(form).collect::<Vec<_>>().join(between);
    let mut forms = vec![text.to_owned(), each(|byte| format!("{byte:02x}"), ""), each(|byte| byte.to_string(), ", ")];
    forms.extend((0..3).map(|skipped| BASE64.encode(&text[skipped..][..(text.len() - skipped) / 3 * 3])));
    let searched = String::from_utf8_lossy(bytes);
    forms.iter().any(|form| searched.contains(form))
}

/// The content of all files at or below a path.
pub fn content(path: &Path) -> Vec<u8> {
    if !path.is_dir() {
        return fs::read(path).expect("read a file");
    }
    fs::read_dir(path)
        .expect("read a folder")
        .map(|entry| content(&entry.expect("an entry").path()))
        .collect::<Vec<_>>()
        .concat()
}
