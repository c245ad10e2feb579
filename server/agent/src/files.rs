//! Reads Consul's service files, in JSON and in HCL 1.
//!
//! Invariants:
//! - Reading goes on after an error, so that one run names all of them.
//! - An error names the file, the line and the cause. It quotes no value, because files have tokens.
//! - A key that is not used is named in the result, because it may be misspelled.

mod host_settings;
mod shape;
mod syntax;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::files::read_at_most;
use quorate_formats::{LineFault, text};
use serde_json::Value;

use shape::{CHECK, FileShaper, SERVICE, is_name};
use syntax::FileNode;

const FILE_BYTES_MAX: usize = 1 << 20;
const TOTAL_BYTES_MAX: usize = 8 << 20;
const DEFINITIONS_MAX: usize = 10_000;
/// The ignored keys become one line of the log.
const IGNORED_MAX: usize = 200;

/// The content of all files, in their order.
#[derive(Debug, Default)]
pub struct ServiceFiles {
    pub services: Vec<FileDefinition>,
    pub checks: Vec<FileDefinition>,
    /// By their names in `host_settings`. The body of each is a text.
    settings: BTreeMap<&'static str, FileDefinition>,
    node_meta: BTreeMap<String, String>,
    tagged_addresses: BTreeMap<String, String>,
    /// With one of these, the other fields are incomplete.
    pub faults: Vec<FileFault>,
    /// `FILE:LINE: KEY` for the keys that are not used.
    pub ignored: Vec<String>,
}

/// A service, a check or a setting.
#[derive(Debug, Clone)]
pub struct FileDefinition {
    /// The body that registers it through the HTTP API, and its `token`.
    pub body: Value,
    path: Arc<Path>,
    line: usize,
}

#[derive(Debug, Clone, thiserror::Error)]
#[error("{place}: {cause}")]
pub struct FileFault {
    place: String,
    pub cause: String,
}

impl FileFault {
    fn of(path: &Path, cause: impl Display) -> Self {
        Self { place: path.display().to_string(), cause: cause.to_string() }
    }

    fn at(path: &Path, line: usize, cause: impl Display) -> Self {
        Self { place: format!("{}:{line}", path.display()), cause: cause.to_string() }
    }
}

impl FileDefinition {
    /// An error at the first line of the definition.
    pub fn fault(&self, cause: impl Display) -> FileFault {
        FileFault::at(&self.path, self.line, cause)
    }
}

/// Reads files and folders. Of a folder, it reads `*.json` and `*.hcl` in the order of their names.
pub fn read(paths: &[PathBuf]) -> ServiceFiles {
    let (mut files, mut total) = (ServiceFiles::default(), 0);
    for given in paths {
        for path in list(given).map_err(|error| files.faults.push(FileFault::of(given, error))).unwrap_or_default() {
            let Ok(bytes) = load(&path).map_err(|error| files.faults.push(FileFault::of(&path, error))) else {
                continue;
            };
            total += bytes.len();
            if total > TOTAL_BYTES_MAX {
                let cause = format!("all service files together may have at most {TOTAL_BYTES_MAX} bytes");
                files.faults.push(FileFault::of(&path, cause));
                return files;
            }
            let faults = files.add(&path, &bytes).into_iter();
            files.faults.extend(faults.map(|fault| FileFault::at(&path, fault.line, fault.cause)));
        }
    }
    files
}

fn list(given: &Path) -> io::Result<Vec<PathBuf>> {
    if !given.metadata()?.is_dir() {
        return Ok(vec![given.to_owned()]);
    }
    let mut paths = Vec::new();
    for entry in given.read_dir()? {
        let entry = entry?;
        // Editors and archives leave files such as `.#web.hcl` and `._web.json`.
        let (path, is_hidden) = (entry.path(), entry.file_name().as_encoded_bytes().starts_with(b"."));
        if path.extension().is_some_and(|end| end.eq_ignore_ascii_case("json") || end.eq_ignore_ascii_case("hcl"))
            && !is_hidden
            && !path.is_dir()
        {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

fn load(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a pipe would wait for a writer.
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    read_at_most(File::open(path)?, FILE_BYTES_MAX)?
        .ok_or_else(|| io::Error::other(format!("the file has more than {FILE_BYTES_MAX} bytes; split it")))
}

impl ServiceFiles {
    fn add(&mut self, path: &Path, bytes: &[u8]) -> Vec<LineFault> {
        let is_json = path.extension().is_some_and(|end| end.eq_ignore_ascii_case("json"));
        let fields = match text::decode(bytes).and_then(|text| syntax::parse(&text::with_line_feeds(text), is_json)) {
            Ok(fields) => fields,
            Err(fault) => return vec![fault],
        };
        let (path, mut shaper) = (Arc::<Path>::from(path), FileShaper::default());
        for (key, node) in fields.iter().filter(|(_, node)| !node.is_null()) {
            let added = self.add_field(&path, key, node, &mut shaper);
            shaper.faults.extend(added.err());
        }
        let ignored = shaper.ignored.iter().take(IGNORED_MAX - self.ignored.len());
        self.ignored.extend(ignored.map(|(line, key)| format!("{}:{line}: {key}", path.display())));
        shaper.faults
    }

    fn add_field(
        &mut self,
        path: &Arc<Path>,
        key: &str,
        node: &FileNode,
        shaper: &mut FileShaper,
    ) -> Result<(), LineFault> {
        let is = |name| is_name(key, name);
        let (definitions, known) = if is("service") || is("services") {
            (&mut self.services, SERVICE)
        } else if is("check") || is("checks") {
            (&mut self.checks, CHECK)
        } else {
            return self.add_setting(path, key, node, shaper);
        };
        for item in node.items() {
            if definitions.len() == DEFINITIONS_MAX {
                return Err(LineFault::new(item.line, format!("{key} is given more than {DEFINITIONS_MAX} times")));
            }
            let body = shaper.definition(key, item, known)?;
            definitions.push(FileDefinition { body, path: Arc::clone(path), line: item.line });
        }
        Ok(())
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
