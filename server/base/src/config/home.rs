//! Paths that begin with `~`. A shell replaces it only at the beginning of a word: not in a file, and not in
//! `--data-dir=~/x`.

use std::path::{Path, PathBuf};

/// Replaces `~` at the beginning of a path by the home directory.
///
/// A path that exists as it is written stays. Earlier versions made a directory named `~`, and it may have the data of a
/// member.
pub fn with_home(path: &Path) -> PathBuf {
    replaced(path, std::env::home_dir(), Path::exists)
}

fn replaced(path: &Path, home: Option<PathBuf>, exists: impl Fn(&Path) -> bool) -> PathBuf {
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !exists(path) => home.join(rest),
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tilde_is_the_home_directory_unless_the_path_exists() {
        let path = |text: &str, exists| replaced(Path::new(text), Some("/home/ann".into()), |_| exists);
        for (text, expected) in [("~/x", "/home/ann/x"), ("~", "/home/ann"), ("~x", "~x"), ("./~/x", "./~/x"), ("", "")]
        {
            assert_eq!(path(text, false), Path::new(expected));
        }
        assert_eq!(path("~/x", true), Path::new("~/x"));
    }
}
