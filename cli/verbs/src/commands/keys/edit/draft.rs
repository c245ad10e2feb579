//! The file in which the user edits a value.
//!
//! Invariants:
//! - Only [`Draft::remove`] deletes the file. So it outlasts a failure, a signal and a restart of the machine.
//! - Only the user can read it, because a value may be a secret.
//! - The editor gets the name of the file as an argument. No shell reads the key or the value.

use quorate_formats::{LineFault, text};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::failure::Failure;

/// The characters of a key's last segment that name the file.
const NAME_CHARS_MAX: usize = 100;

pub struct Draft {
    folder: PathBuf,
    pub file: PathBuf,
    /// The value before the edit.
    original: String,
}

impl Draft {
    /// The file is named after the key. Its `extension` lets the editor choose the colours.
    pub fn create(key: &[u8], extension: Option<&str>, original: &str) -> Result<Self, Failure> {
        let cannot = |error: io::Error| Failure::io("cannot create a file for the editor", &error);
        let folder = new_folder().map_err(cannot)?;
        let segment = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let safe =
            |byte: &u8| if byte.is_ascii_alphanumeric() || b".-".contains(byte) { char::from(*byte) } else { '_' };
        let name: String = segment.iter().take(NAME_CHARS_MAX).map(safe).collect();
        let mut file = folder.join(if name.trim_matches('.').is_empty() { "value" } else { &name });
        if let Some(extension) = extension {
            file.set_extension(extension);
        }
        fs::write(&file, original).map_err(cannot)?;
        Ok(Self { folder, file, original: original.to_owned() })
    }

    pub fn open_editor(&self) -> Result<(), Failure> {
        let editor = ["VISUAL", "EDITOR"].into_iter().filter_map(std::env::var_os).find(|editor| !editor.is_empty());
        let editor = editor.unwrap_or_else(|| "vi".into());
        // The variable may have arguments, as in `code --wait`.
        let mut script = editor.clone();
        script.push(" \"$@\"");
        let status = Command::new("sh").arg("-c").arg(script).arg("sh").arg(&self.file).status();
        match status.map_err(|error| Failure::io("cannot start the editor", &error))? {
            status if status.success() => Ok(()),
            status => Err(Failure::Failed(format!(
                "the editor `{}` failed ({status}), so nothing was written; VISUAL or EDITOR names the editor",
                editor.display()
            ))),
        }
    }

    /// The edited value. The inner error is a fault in the encoding, which the user can correct.
    pub fn read(&self) -> Result<Result<String, LineFault>, Failure> {
        let cannot = |error: io::Error| Failure::io(&format!("cannot read {}", self.file.display()), &error);
        let bytes = fs::read(&self.file).map_err(cannot)?;
        Ok(text::decode(&bytes).map(|edited| like_original(edited.into_owned(), &self.original)))
    }

    /// Whether the file may hold work of the user.
    pub fn is_edited(&self) -> bool {
        !matches!(self.read(), Ok(Ok(value)) if value == self.original)
    }

    /// Makes the file hold exactly the value, so that `put KEY @FILE` writes the same bytes as `edit` would.
    pub fn normalise(&self) {
        if let Ok(Ok(value)) = self.read() {
            // After a failure, such as a full disk, the file is as the editor left it.
            let next = self.folder.join(".next");
            let _ = fs::write(&next, value).and_then(|()| fs::rename(&next, &self.file));
        }
    }

    pub fn remove(self) {
        // A file that stays does no harm.
        let _ = fs::remove_dir_all(self.folder);
    }
}

/// A private folder in the user's state directory. Without one, it is in the temporary directory.
fn new_folder() -> io::Result<PathBuf> {
    let create_in = |parent: &Path| {
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
        let folder =
            tempfile::Builder::new().prefix("edit-").permissions(Permissions::from_mode(0o700)).tempdir_in(parent);
        Ok(folder?.keep())
    };
    let absolute = |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
    state.and_then(|state| create_in(&state.join("quorate")).ok()).map_or_else(|| create_in(&std::env::temp_dir()), Ok)
}

/// Undoes what editors do unasked: CRLF, a newline at the end, and dropping the byte order mark.
fn like_original(mut edited: String, original: &str) -> String {
    if !original.contains('\r') {
        edited = edited.replace("\r\n", "\n");
    }
    let is_new_file = original.is_empty() && edited.lines().count() > 1;
    if !original.ends_with('\n') && !is_new_file && edited.ends_with('\n') {
        edited.truncate(edited.len() - if edited.ends_with("\r\n") { 2 } else { 1 });
    }
    if original.starts_with('\u{feff}') {
        edited.insert(0, '\u{feff}');
    }
    edited
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_keeps_its_kind_of_line_ends() {
        for (original, edited, value) in [
            ("1", "2\n", "2"),
            ("1", "2\r\n", "2"),
            ("1\n", "2\r\n3\r\n", "2\n3\n"),
            ("1\r\n", "2\r\n", "2\r\n"),
            ("1\r\n2", "1\r\n2\r\n", "1\r\n2"),
            ("", "2\n", "2"),
            ("", "2\n3\n", "2\n3\n"),
            ("\u{feff}1", "1", "\u{feff}1"),
        ] {
            assert_eq!(like_original(edited.to_owned(), original), value);
        }
    }
}
