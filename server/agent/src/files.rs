//! Reads Consul's service files, in JSON and in HCL 1.
//!
//! Invariants:
//! - Either all files are read, or none.
//! - An error names the file, the line and the cause. It quotes no value, because files have tokens.
//! - A key that is not used is named in the result, because it may be misspelled.

mod shape;
mod syntax;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::files::read_at_most;
use quorate_base::text::{self, LineFault};
use serde_json::Value;

use shape::{CHECK, FileShaper, SERVICE, is_name};

const FILE_BYTES_MAX: usize = 1 << 20;
const TOTAL_BYTES_MAX: usize = 8 << 20;
const DEFINITIONS_MAX: usize = 10_000;
/// Each ignored key becomes a line of the log.
const IGNORED_MAX: usize = 200;

/// The content of all files, in their order.
#[derive(Debug, Default)]
pub struct ServiceFiles {
    pub services: Vec<FileDefinition>,
    pub checks: Vec<FileDefinition>,
    pub node_name: Option<String>,
    pub node_meta: BTreeMap<String, String>,
    /// `FILE:LINE: KEY` for the keys that are not used.
    pub ignored: Vec<String>,
}

/// A service or a check.
#[derive(Debug, Clone)]
pub struct FileDefinition {
    /// The body that registers it through the HTTP API, and its `token`.
    pub body: Value,
    path: Arc<Path>,
    line: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct FileFault(String);

impl FileFault {
    fn of(path: &Path, cause: impl Display) -> Self {
        Self(format!("{}: {cause}", path.display()))
    }

    fn at(path: &Path, line: usize, cause: impl Display) -> Self {
        Self(format!("{}:{line}: {cause}", path.display()))
    }
}

impl FileDefinition {
    /// An error at the first line of the definition.
    pub fn fault(&self, cause: impl Display) -> FileFault {
        FileFault::at(&self.path, self.line, cause)
    }
}

/// Reads files and folders. Of a folder, it reads `*.json` and `*.hcl` in the order of their names.
pub fn read(paths: &[PathBuf]) -> Result<ServiceFiles, FileFault> {
    let (mut files, mut total) = (ServiceFiles::default(), 0);
    for given in paths {
        for path in list(given).map_err(|error| FileFault::of(given, error))? {
            let bytes = load(&path).map_err(|error| FileFault::of(&path, error))?;
            total += bytes.len();
            if total > TOTAL_BYTES_MAX {
                let cause = format!("all service files together may have at most {TOTAL_BYTES_MAX} bytes");
                return Err(FileFault::of(&path, cause));
            }
            files.add(&path, &bytes).map_err(|fault| FileFault::at(&path, fault.line, fault.cause))?;
        }
    }
    Ok(files)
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
        if path.extension().is_some_and(|end| end == "json" || end == "hcl") && !is_hidden && !path.is_dir() {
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
    fn add(&mut self, path: &Path, bytes: &[u8]) -> Result<(), LineFault> {
        let text = text::with_line_feeds(text::decode(bytes)?);
        let fields = syntax::parse(&text, path.extension().is_some_and(|end| end == "json"))?;
        let (path, mut shaper) = (Arc::<Path>::from(path), FileShaper::default());
        for (key, node) in fields.iter().filter(|(_, node)| !node.is_null()) {
            let is = |name| is_name(key, name);
            let (definitions, known) = if is("service") || is("services") {
                (&mut self.services, SERVICE)
            } else if is("check") || is("checks") {
                (&mut self.checks, CHECK)
            } else {
                if is("node_name") {
                    self.node_name = Some(shape::text(key, node)?.to_owned()).filter(|name| !name.is_empty());
                } else if is("node_meta") {
                    for (name, value) in shape::merged(key, node)? {
                        self.node_meta.insert(name.clone(), shape::text(name, value)?.to_owned());
                    }
                } else {
                    shaper.ignore(key, node);
                }
                continue;
            };
            for item in node.items() {
                if definitions.len() == DEFINITIONS_MAX {
                    return Err(LineFault::new(item.line, format!("{key} is given more than {DEFINITIONS_MAX} times")));
                }
                let body = shaper.definition(key, item, known)?;
                definitions.push(FileDefinition { body, path: Arc::clone(&path), line: item.line });
            }
        }
        let ignored = shaper.ignored.iter().take(IGNORED_MAX - self.ignored.len());
        self.ignored.extend(ignored.map(|(line, key)| format!("{}:{line}: {key}", path.display())));
        Ok(())
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
