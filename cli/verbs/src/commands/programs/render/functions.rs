//! The functions and filters of templates. `docs/reference/files.md` has their reference.
//!
//! Invariants:
//! - A template reads only the cluster and the environment. It cannot write, open a file or start a program.

use bytes::Bytes;
use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Environment, Error, ErrorKind, State, Value, filters};
use quorate_formats::{Format, JSON_DEPTH_MAX, Options};
use serde_json::Value as Json;
use tokio::sync::{mpsc, oneshot};

use super::reads::{self, Read};
use crate::input;
use crate::output::printable;
use crate::sealing::{NO_ENV_STRING, env_string, needs_opening};
use crate::shared::files::document::compact_json;

/// A read, and the way back for its result.
pub type Request = (Read, oneshot::Sender<Result<Value, Error>>);

/// The source of the error for a key that does not exist.
#[derive(Debug, thiserror::Error)]
#[error("the key does not exist")]
pub struct MissingKey(pub String);

/// The source of an error that names a key, and quotes no value.
#[derive(Debug, thiserror::Error)]
#[error("the key cannot be used")]
pub struct UnusableKey;

/// Lets the thread of the template wait for reads.
#[derive(Clone)]
struct Reader(mpsc::Sender<Request>);

impl Reader {
    fn read(&self, read: Read) -> Result<Value, Error> {
        let (sender, result) = oneshot::channel();
        // If the rendering was given up, the request is dropped and the next line fails.
        let _ = self.0.blocking_send((read, sender));
        result.blocking_recv().map_err(|_| error("the rendering was given up"))?
    }
}

pub fn add(environment: &mut Environment<'static>, requests: mpsc::Sender<Request>) {
    let reader = Reader(requests);
    let own = reader.clone();
    environment.add_function("key", move |name: Value, default: Option<Value>, options: Kwargs| {
        key(&own, &name, default_of(default, &options)?)
    });
    let own = reader.clone();
    environment.add_function("exists", move |name: Value| Ok(!own.read(Read::Key(name_of(&name)?))?.is_none()));
    let own = reader.clone();
    environment.add_function("ls", move |path: Value| own.read(Read::Names(directory(&path)?)));
    let own = reader.clone();
    environment.add_function("tree", move |path: Value| own.read(Read::Tree(directory(&path)?)));
    let own = reader.clone();
    environment.add_function("service", move |name: Value, options: Kwargs| own.read(instances(&name, &options)?));
    let own = reader.clone();
    environment.add_function("services", move || own.read(Read::Services));
    environment.add_function("leader", move |name: Value| reader.read(Read::Leader(name_of(&name)?)));
    environment.add_function("env", |name: Value, default: Option<Value>, options: Kwargs| {
        let (name, default) = (name_of(&name)?, default_of(default, &options)?);
        let value = std::env::var(&name).ok().map(Value::from).or(default);
        value.ok_or_else(|| error(format!("the variable {name} is not set; set it, or add a default")))
    });
    environment.add_function("fail", |message: String| Err::<Value, _>(error(message)));
    environment.add_filter("fromjson", |text: &str| {
        let wrong = |cause: &dyn std::fmt::Display| error(format!("the text is not JSON: {cause}"));
        // A schema accepts these values in a key.
        let options = Options { repeats_in_json: true, depth_max: JSON_DEPTH_MAX, ..Options::VALUE };
        let json = Format::Json.parse_one(text, options).and_then(|document| compact_json(&document));
        serde_json::from_str(&json.map_err(|fault| wrong(&fault))?).map(from_json).map_err(|cause| wrong(&cause))
    });
    environment.add_filter("quote", |text: &str| format!("'{}'", text.replace('\'', "'\\''")));
    environment.add_filter("dotenv", |text: &str| {
        env_string(text).ok_or_else(|| error(format!("dotenv got a value that {NO_ENV_STRING}")))
    });
    add_conversions(environment);
    environment.set_formatter(print);
}

/// Each value of a key is text, often with a line end. For Jinja, `false` would be true, and `10\n` no number.
fn add_conversions(environment: &mut Environment<'static>) {
    let trimmed = |value: &Value| value.as_str().map_or_else(|| value.clone(), |text| text.trim().into());
    environment.add_filter(
        "int",
        move |state: &State, value: &Value, default: Option<Value>, base: Option<u32>, options: Kwargs| {
            filters::int(state, &trimmed(value), default, base, options)
        },
    );
    environment.add_filter("float", move |state: &State, value: &Value, default: Option<Value>, options: Kwargs| {
        filters::float(state, &trimmed(value), default, options)
    });
    environment.add_filter("bool", |state: &State, value: &Value| {
        match value.as_str().map(|text| text.trim().to_lowercase()).as_deref() {
            Some("true" | "yes" | "on" | "1") => Ok(true),
            Some("false" | "no" | "off" | "0" | "") => Ok(false),
            Some(_) => Err(error("`bool` reads true, yes, on, 1, false, no, off and 0; test other text with != ''")),
            None => filters::bool(state, value),
        }
    });
}

pub fn error(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, text.into())
}

pub fn error_of_key(text: String) -> Error {
    error(text).with_source(UnusableKey)
}

fn key(reader: &Reader, name: &Value, default: Option<Value>) -> Result<Value, Error> {
    let name = name_of(name)?;
    match reader.read(Read::Key(name.clone()))?.as_bytes() {
        Some(bytes) if needs_opening(bytes) => reader.read(Read::Opened(name, Bytes::copy_from_slice(bytes))),
        Some(bytes) => reads::text(name.as_bytes(), bytes),
        None => default.ok_or_else(|| {
            error(format!("{} does not exist; put it, or add a default", printable(name.as_bytes())))
                .with_source(MissingKey(name.clone()))
        }),
    }
}

/// A default is the second argument, or has the name `default`.
fn default_of(second: Option<Value>, options: &Kwargs) -> Result<Option<Value>, Error> {
    let named = if options.has("default") { Some(options.get::<Value>("default")?) } else { None };
    options.assert_all_used()?;
    Ok(named.or(second))
}

fn instances(name: &Value, options: &Kwargs) -> Result<Read, Error> {
    // An undefined filter is an error, because it would select all instances.
    let option = |name| options.has(name).then(|| options.get::<Value>(name)).transpose();
    let tags = match option("tag")? {
        None => Vec::new(),
        Some(tags) if tags.kind() == ValueKind::Seq => {
            tags.try_iter()?.map(|tag| name_of(&tag)).collect::<Result<_, _>>()?
        }
        Some(tag) => vec![name_of(&tag)?],
    };
    let zone = option("zone")?.as_ref().map(name_of).transpose()?;
    let all = options.get::<Option<bool>>("all")?.unwrap_or_default();
    options.assert_all_used()?;
    Ok(Read::Instances { service: name_of(name)?, tags, zone, all })
}

fn name_of(value: &Value) -> Result<String, Error> {
    match value.as_str() {
        Some("") => Err(error("a name is empty")),
        Some(name) => Ok(name.to_owned()),
        None => Err(error(format!("a name must be text in quotes, but it is {}", value.kind()))),
    }
}

fn directory(value: &Value) -> Result<String, Error> {
    input::directory(&name_of(value)?).map_err(error)
}

/// Jinja would print `True` and `None`, which few configuration files accept.
fn print(out: &mut minijinja::Output, state: &mut State, value: &Value) -> Result<(), Error> {
    match value.kind() {
        ValueKind::None => Err(error("the value is none, which cannot be printed; test it with `is none`")),
        ValueKind::Bool => Ok(write!(out, "{}", value.is_true())?),
        _ => minijinja::escape_formatter(out, state, value),
    }
}

/// The parser has limited the nesting to 128 levels.
fn from_json(json: Json) -> Value {
    match json {
        Json::Null => Value::from(()),
        Json::Bool(value) => value.into(),
        Json::Number(number) => number.as_i128().map_or_else(|| number.as_f64().into(), Value::from),
        Json::String(text) => text.into(),
        Json::Array(items) => items.into_iter().map(from_json).collect(),
        Json::Object(fields) => Value::from_pairs(fields.into_iter().map(|(name, value)| (name, from_json(value)))),
    }
}
