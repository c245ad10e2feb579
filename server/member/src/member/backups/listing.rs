//! Removes odd names from a page of a bucket's list. S3 allows names such as `logs//a`, but the library refuses a whole
//! page that has one.

use bytes::Bytes;
use object_store::path::Path;

use super::bucket::element;

const BEGIN: &str = "<Contents>";
const END: &str = "</Contents>";

/// Keeps the objects whose names the library can read, and all that is no object, such as the token of the next page. XML escapes `<` in names.
pub(super) fn only_readable(page: &[u8]) -> Bytes {
    let page = String::from_utf8_lossy(page);
    let kept = page.split_inclusive(END).map(|piece| match piece.split_once(BEGIN) {
        Some((before, object)) if element(object, "Key").is_some_and(|key| !is_readable(key)) => before,
        _ => piece,
    });
    kept.collect::<String>().into()
}

fn is_readable(escaped: &str) -> bool {
    let mut characters = escaped.split("&#").skip(1).filter_map(|rest| {
        let (number, _) = rest.split_once(';')?;
        number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u8::from_str_radix(hex, 16)).ok()
    });
    Path::parse(escaped).is_ok_and(|path| path.as_ref() == escaped)
        && !characters.any(|character| character.is_ascii_control())
}
