//! The clusters to which the user has given names, in `~/.config/quorate/config.toml`:
//!
//! ```toml
//! [clusters.prod]
//! endpoints = ["10.0.0.1:2379", "10.0.0.2:2379"]
//! tls-dir = "prod"
//! ```
//!
//! Invariants:
//! - The keys of a cluster are the names of [`OPTIONS`]. Paths begin at the folder of the file, or with `~/`.
//! - A new cluster is appended, so the user's comments and the mode of the file stay.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{DirBuilder, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quorate_base::files::read_named_text;
use quorate_formats::{Content, Field, Format};

use crate::failure::Failure;
use crate::target::{OPTIONS, Values, endpoint};

/// The options that are paths.
pub const PATHS: [&str; 6] = ["tls-dir", "ca", "cert", "key", "password-file", "token-file"];

pub struct Clusters {
    pub file: PathBuf,
    pub all: BTreeMap<String, Values>,
}

impl fmt::Debug for Clusters {
    /// Shows only names, because a value may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&String> = self.all.keys().collect();
        f.debug_struct("Clusters").field("file", &self.file).field("all", &names).finish()
    }
}

impl Clusters {
    /// Reads the file of the user. Without a file, there are no clusters.
    pub fn read() -> Result<Self, Failure> {
        let file = path()?;
        Self::parse(&text_of(&file)?, file)
    }

    fn parse(text: &str, file: PathBuf) -> Result<Self, Failure> {
        let wrong = |what: String| Failure::Usage(format!("{}: {what}", file.display()));
        let document = Format::Toml.read_one(text.as_bytes()).map_err(|fault| wrong(fault.to_string()))?;
        let sections = document.content.fields().unwrap_or_default();
        if let Some(Field { name, .. }) = sections.iter().find(|section| section.name != "clusters") {
            return Err(wrong(format!("{name:?} is unknown; a cluster begins with [clusters.NAME]")));
        }
        let mut all = BTreeMap::new();
        for Field { name, value, .. } in sections.iter().filter_map(|section| section.value.content.fields()).flatten()
        {
            let of_cluster = |what: String| wrong(format!("[clusters.{name}]: {what}"));
            let options = value.content.fields().ok_or_else(|| of_cluster("this is not a section".to_owned()))?;
            let folder = file.parent().unwrap_or(Path::new(""));
            all.insert(name.clone(), values(options, folder).map_err(of_cluster)?);
        }
        Ok(Self { file, all })
    }

    pub fn find(&self, name: &str) -> Result<Values, Failure> {
        self.all.get(name).cloned().ok_or_else(|| {
            let names: Vec<&str> = self.all.keys().map(String::as_str).collect();
            let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            Failure::Usage(format!("there is no cluster {name:?} in {}; it has: {known}", self.file.display()))
        })
    }
}

/// A section that fits at the end of the user's file, and is not written yet.
pub struct NewEntry {
    file: PathBuf,
    handle: File,
    text: String,
}

impl NewEntry {
    /// Opens the file, so that a missing right shows before other files are written.
    pub fn open(file: &Path, section: &str) -> Result<Self, Failure> {
        let old = text_of(file)?;
        let text = if old.is_empty() { section.to_owned() } else { format!("\n{section}") };
        // The text in UTF-8 would spoil a file in another encoding.
        let is_utf8 =
            std::fs::read(file).ok().is_none_or(|bytes| str::from_utf8(&bytes).is_ok() && !bytes.contains(&0));
        if !is_utf8 || Clusters::parse(&(old + &text), file.to_owned()).is_err() {
            let advice = "save it as UTF-8, with a section [clusters.NAME] for each cluster";
            return Err(Failure::Usage(format!("{} cannot take a further cluster; {advice}", file.display())));
        }
        let open = || {
            DirBuilder::new().recursive(true).mode(0o700).create(file.parent().unwrap_or(Path::new("")))?;
            File::options().append(true).create(true).mode(0o600).open(file)
        };
        let advice = "(XDG_CONFIG_HOME names another folder)";
        let handle =
            open().map_err(|error| Failure::io(&format!("cannot write {} {advice}", file.display()), &error))?;
        Ok(Self { file: file.to_owned(), handle, text })
    }

    pub fn append(mut self) -> Result<(), Failure> {
        let written = self.handle.write_all(self.text.as_bytes()).and_then(|()| self.handle.sync_all());
        written.map_err(|error| Failure::io(&format!("cannot write {}", self.file.display()), &error))
    }
}

/// A missing file is empty.
fn text_of(file: &Path) -> Result<String, Failure> {
    match read_named_text(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        read => read.map_err(|error| Failure::io(&format!("cannot read {}", file.display()), &error)),
    }
}

fn path() -> Result<PathBuf, Failure> {
    let folder = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")));
    let config = config.ok_or_else(|| Failure::Usage("HOME is not set, so there are no named clusters".to_owned()))?;
    Ok(config.join("quorate/config.toml"))
}

/// The options of one cluster.
fn values(options: &[Field], folder: &Path) -> Result<Values, String> {
    let mut values = Values::new();
    for Field { name: key, value, .. } in options {
        let name = key.replace('_', "-");
        let option = OPTIONS.iter().find(|option| option.name == name && name != "at");
        let name = option.ok_or_else(|| format!("there is no option {key:?}"))?.name;
        let items = if let Content::List(items) = &value.content { items } else { std::slice::from_ref(value) };
        let words =
            items.iter().map(|item| if let Content::Text(text) = &item.content { Some(&text[..]) } else { None });
        let words: Option<Vec<&str>> = words.collect();
        let words = words.ok_or_else(|| format!("{key} must be a text in quotes, or a list of them"))?;
        let text = match name {
            "endpoints" => {
                let each = words.iter().flat_map(|word| word.split(',')).map(|word| endpoint(word.trim()));
                each.collect::<Result<Vec<_>, _>>()?.join(",")
            }
            _ => words.join(","),
        };
        values.insert(name, if PATHS.contains(&name) { absolute(&text, folder) } else { text });
    }
    if values.contains_key("endpoints") { Ok(values) } else { Err("it has no endpoints".to_owned()) }
}

fn absolute(text: &str, folder: &Path) -> String {
    let home = text.strip_prefix("~/").and_then(|rest| Some(PathBuf::from(std::env::var_os("HOME")?).join(rest)));
    home.unwrap_or_else(|| folder.join(text)).display().to_string()
}

/// Refuses a file with a secret of the user that others can read. `ssh` has the same rule.
pub fn check_secret(path: &Path) -> Result<(), Failure> {
    // The client reports a missing file.
    let Ok(file) = std::fs::metadata(path) else { return Ok(()) };
    let rights_of_others = file.mode() & 0o077;
    if file.uid() != rustix::process::geteuid().as_raw() || rights_of_others == 0 {
        return Ok(());
    }
    let path = path.display();
    Err(Failure::Usage(format!(
        "other users have access to {path}, which has a secret; protect it with: chmod 600 {path}"
    )))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn parse(text: &str) -> Result<Clusters, Failure> {
        Clusters::parse(text, PathBuf::from("/etc/q/config.toml"))
    }

    #[test]
    fn a_cluster_has_the_options_of_the_command_line() {
        let text = "[clusters.prod]\nendpoints = ['a:1', 'https://b:2']\ntls_dir = 'prod'\nserver-name = 'n1'\n\
                    user = 'alice'\npassword_file = 'secret'\n\
                    [clusters.dev]\nendpoints = 'c:3, d:4'\nca = '/ca.crt'\n";
        let clusters = parse(text).unwrap();
        let prod = clusters.find("prod").unwrap();
        assert_eq!((&*prod["endpoints"], &*prod["tls-dir"]), ("a:1,https://b:2", "/etc/q/prod"));
        assert_eq!((&*prod["user"], &*prod["password-file"]), ("alice", "/etc/q/secret"));
        let dev = clusters.find("dev").unwrap();
        assert_eq!((&*dev["endpoints"], &*dev["ca"]), ("c:3,d:4", "/ca.crt"));
        let missing = clusters.find("test").unwrap_err();
        assert_eq!(missing.exit_code(), 2);
        assert!(missing.to_string().contains("dev, prod"), "{missing}");
    }

    #[test]
    fn a_wrong_file_is_refused_with_its_name_and_the_fault() {
        for (text, words) in [
            ("[prod]\nendpoints = 'a:1'", "[clusters.NAME]"),
            ("[clusters.prod]\nca = 'x'", "no endpoints"),
            ("[clusters.prod]\nendpoint = 'a:1'", "\"endpoint\""),
            ("[clusters.prod]\nat = 'b'", "\"at\""),
            ("[clusters.prod]\npassword = 'b'", "\"password\""),
            ("[clusters.prod]\nendpoints = 'a'", "host:port"),
            ("[clusters.prod]\nendpoints = 1", "in quotes"),
            ("[clusters]\nprod = 'a:1'", "not a section"),
            ("[clusters.prod", "config.toml"),
        ] {
            let failure = parse(text).unwrap_err().to_string();
            assert!(failure.contains(words) && failure.contains("/etc/q/config.toml"), "{words:?}: {failure}");
        }
    }

    #[test]
    fn a_secret_must_be_readable_only_by_its_owner() {
        let key = tempfile::NamedTempFile::new().unwrap();
        let set_mode = |mode| std::fs::set_permissions(key.path(), std::fs::Permissions::from_mode(mode)).unwrap();
        set_mode(0o600);
        check_secret(key.path()).unwrap();
        set_mode(0o640);
        assert!(check_secret(key.path()).unwrap_err().to_string().contains("chmod 600"));
        check_secret(Path::new("/no/such/key")).unwrap();
    }
}
