//! Reads certificates and keys from files in PEM format. Text between the blocks, Windows line ends, byte order marks
//! and indented blocks are accepted. So are revocation lists in DER format between the blocks.
//!
//! Invariants:
//! - Each error names the file, the cause and the next step. It never contains a part of a key.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_formats::text;
use tokio_rustls::rustls::pki_types::pem::{Error, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use x509_parser::parse_x509_crl;

const DAMAGED: &str = "is damaged; copy it again";

/// Why a certificate or key cannot be used, and what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} {reason}", path.display())]
pub struct Unusable {
    /// The file or folder.
    pub path: PathBuf,
    /// Continues the sentence that begins with the path.
    pub reason: String,
}

/// A file as it was read, or the reason why it cannot be read.
pub struct PemFile {
    path: PathBuf,
    content: Result<Vec<u8>, ErrorKind>,
}

impl PemFile {
    pub fn read(path: PathBuf) -> Self {
        let content = crate::files::read_named(&path).map_err(|error| error.kind());
        // A revocation list may be binary.
        let content = content.map(|bytes| text::decode(&bytes).map(|text| text.as_bytes().to_vec()).unwrap_or(bytes));
        Self { path, content }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn is_missing(&self) -> bool {
        self.content == Err(ErrorKind::NotFound)
    }

    pub fn unusable(&self, reason: impl Into<String>) -> Unusable {
        Unusable { path: self.path.clone(), reason: reason.into() }
    }

    /// The content, whatever it is.
    pub fn bytes(&self) -> Result<&[u8], Unusable> {
        self.content.as_deref().map_err(|error| {
            self.unusable(match error {
                ErrorKind::NotFound => "does not exist; `quorate cert` makes certificates".to_owned(),
                ErrorKind::PermissionDenied => {
                    "may not be read by the user of this process; change its owner".to_owned()
                }
                error => format!("cannot be read: {error}"),
            })
        })
    }

    /// All certificates of the file, at least one.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Unusable> {
        let found: Result<Vec<_>, Error> = CertificateDer::pem_slice_iter(&self.lines()?).collect();
        let found = found.map_err(|_| self.unusable(DAMAGED))?;
        if found.is_empty() {
            return Err(self.unusable(
                "has no certificate in PEM format; `openssl x509 -inform der -in FILE -out FILE.pem` converts one in \
                 DER format",
            ));
        }
        Ok(found)
    }

    /// All revocation lists of the file.
    pub fn revocation_lists(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, Unusable> {
        let found: Result<Vec<_>, Error> = CertificateRevocationListDer::pem_slice_iter(&self.lines()?).collect();
        found.map_err(|_| self.unusable(DAMAGED))
    }

    /// The alarm if the file has binary data that is ignored, such as half a revocation list.
    pub fn ignored_data(&self) -> Option<Unusable> {
        let is_binary = self.lines().ok()?.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        is_binary
            .then(|| self.unusable("has binary data that is ignored; append CAs and revocation lists in PEM format"))
    }

    /// The content with each marker at the beginning of a line, because the library skips other blocks without a word.
    /// `cat` leaves byte order marks inside a file, and joins two markers if the first file lacks its last line end.
    fn lines(&self) -> Result<Vec<u8>, Unusable> {
        let text =
            String::from_utf8_lossy(&with_lists_as_text(self.bytes()?)).replace("----------BEGIN", "-----\n-----BEGIN");
        Ok(text.split(['\r', '\n', '\u{feff}']).map(str::trim).collect::<Vec<_>>().join("\n").into_bytes())
    }

    /// The first private key of the file.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, Unusable> {
        let bytes = self.bytes()?;
        // "BEGIN ENCRYPTED PRIVATE KEY", or the header "Proc-Type: 4,ENCRYPTED" of older programs.
        if bytes.windows(9).any(|part| part == b"ENCRYPTED") {
            return Err(self.unusable(
                "is encrypted, and a member cannot ask for its password; `openssl pkey -in FILE -out NEWFILE` writes \
                 the key without one",
            ));
        }
        PrivateKeyDer::from_pem_slice(&self.lines()?).map_err(|error| match error {
            Error::NoItemsFound => self.unusable("has no private key in PEM format; is it another file?"),
            // The error itself could quote the key.
            _ => self.unusable(DAMAGED),
        })
    }
}

/// Turns each revocation list in DER format into a block. Most CAs publish their lists in that format.
fn with_lists_as_text(mut rest: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(rest.len());
    while let Some((first, others)) = rest.split_first() {
        // A sequence of more than 127 bytes begins like this. Text in UTF-8 never has these two bytes.
        if matches!(rest, [0x30, 0x81..=0x84, ..])
            && let Ok((after, _)) = parse_x509_crl(rest)
        {
            text.push(b'\n');
            text.extend(encode("X509 CRL", &rest[..rest.len() - after.len()]).bytes());
            rest = after;
        } else {
            text.push(*first);
            rest = others;
        }
    }
    text
}

/// Writes one block, such as a `CERTIFICATE` or a `PRIVATE KEY`.
pub fn encode(label: &str, der: &[u8]) -> String {
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in der.chunks(48) {
        text.push_str(&BASE64.encode(line));
        text.push('\n');
    }
    text + &format!("-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_be_in_utf_16() {
        let (file, text) = (tempfile::NamedTempFile::new().unwrap(), encode("PRIVATE KEY", &[3, 4]));
        let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, utf16).unwrap();
        assert_eq!(PemFile::read(file.path().to_owned()).private_key().unwrap().secret_der(), [3, 4]);
    }

    fn file(content: &str) -> PemFile {
        PemFile { path: "x.pem".into(), content: Ok(content.as_bytes().to_vec()) }
    }

    fn block(label: &str, body: &str) -> String {
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
    }

    #[test]
    fn an_encoded_block_has_short_lines_and_is_read_again() {
        let der: Vec<u8> = (0..200).collect();
        let text = encode("CERTIFICATE", &der);
        assert!(text.lines().all(|line| line.len() <= 64), "{text}");
        assert_eq!(file(&text).certificates().unwrap()[0].to_vec(), der);
    }

    #[test]
    fn text_between_the_blocks_and_windows_line_ends_are_accepted() {
        let text = format!("Subject: a\n{}Subject: b\n{}", block("CERTIFICATE", "AQI="), block("CERTIFICATE", "AwQ="));
        for text in [text.clone(), text.replace('\n', "\r\n"), text.replace('\n', "\r")] {
            let found = file(&text).certificates().unwrap();
            assert_eq!(found.iter().map(|found| found.to_vec()).collect::<Vec<_>>(), [[1, 2], [3, 4]]);
        }
        let key = format!("{}{}", block("EC PARAMETERS", "AQI="), block("EC PRIVATE KEY", "AwQ="));
        assert_eq!(file(&key).private_key().unwrap().secret_der(), [3, 4]);
    }

    #[test]
    fn no_block_is_lost_when_files_are_joined() {
        let (one, two) = (block("CERTIFICATE", "AQI="), block("CERTIFICATE", "AwQ="));
        for text in [
            format!("\u{feff}{one}\u{feff}{two}"),
            format!("{}{two}", one.trim_end()),
            format!("{}\u{feff}{two}", one.trim_end()),
            format!("{one}  {}", two.replace('\n', "\n  ")),
        ] {
            let found = file(&text).certificates().unwrap();
            assert_eq!(found.iter().map(|found| found.to_vec()).collect::<Vec<_>>(), [[1, 2], [3, 4]], "{text:?}");
        }
        let disabled = format!("{one}# {}", two.replace('\n', "\n# "));
        assert_eq!(file(&disabled).certificates().unwrap().len(), 1);
        let key = format!("\u{feff}{}", block("PRIVATE KEY", "AwQ="));
        assert_eq!(file(&key).private_key().unwrap().secret_der(), [3, 4]);
    }

    #[test]
    fn an_error_names_the_cause_and_the_next_step() {
        let missing = PemFile::read("/does/not/exist".into());
        assert!(missing.is_missing());
        let certificate = block("CERTIFICATE", "AQI=");
        for (error, what) in [
            (missing.certificates().unwrap_err(), "/does/not/exist does not exist; `quorate cert`"),
            (PemFile::read("/".into()).certificates().unwrap_err(), "/ cannot be read"),
            (file("\x30\x01").certificates().unwrap_err(), "x.pem has no certificate in PEM format"),
            (file(&certificate[..40]).certificates().unwrap_err(), "is damaged"),
            (file(&certificate).private_key().unwrap_err(), "has no private key"),
            (file(&block("ENCRYPTED PRIVATE KEY", "AQI=")).private_key().unwrap_err(), "openssl pkey"),
            (
                file(&block("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\nAQI=")).private_key().unwrap_err(),
                "is encrypted",
            ),
        ] {
            assert!(error.to_string().contains(what), "{error}");
        }
    }

    #[test]
    fn an_error_never_quotes_a_key() {
        let error = file(&block("PRIVATE KEY", "c2VjcmV0!")).private_key().unwrap_err();
        assert_eq!(error.to_string(), "x.pem is damaged; copy it again");
    }
}
