//! Reads a template, and renders it within limits.
//!
//! The template engine cannot await, so it runs on a thread of its own and asks the caller's task for each read.
//!
//! Invariants:
//! - One rendering makes each read once, so equal calls give equal results.
//! - An undefined name is an error, never an empty text.
//! - After a sealed value was opened, an error has no details that could quote it. That includes a name which the template
//!   has computed.

use std::collections::HashMap;
use std::error::Error as _;
use std::path::Path;

use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};
use quorate_formats::text::decode;
use tokio::sync::{mpsc, oneshot};

use super::functions::{self, MissingKey, UnusableKey};
use super::reads::Read;
use crate::failure::Failure;
use crate::output::printable;
use crate::sealing::Opener;
use crate::shared::files::folder::read_at_most;
use crate::shared::follow::Reading;

/// Limits of the template file and of its result, far above those of real configuration files.
const TEMPLATE_BYTES_MAX: usize = 1 << 20;
const RESULT_BYTES_MAX: usize = 16 << 20;
/// A step is an instruction or 64 bytes of data, so this also bounds memory: endless output ends near 860 MB.
const STEPS_MAX: u64 = 5_000_000;
/// Each different read costs a request and a watch in each round.
const READS_MAX: usize = 1_000;
/// Enough for the deepest recursion that the engine allows, also without optimisation.
const STACK_BYTES: usize = 64 << 20;
const WITHHELD: &str = "(the details could quote a sealed value)";

pub struct Template {
    name: String,
    environment: Environment<'static>,
}

pub struct Rendered {
    pub text: String,
    /// The template has read a sealed value.
    pub is_secret: bool,
}

impl Template {
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let bytes = read_at_most(path, TEMPLATE_BYTES_MAX)
            .map_err(|error| Failure::io(&format!("cannot read {name}"), &error))?
            .ok_or_else(|| Failure::Usage(format!("{name} is too large: a template has at most 1 MiB")))?;
        let source = decode(&bytes).map_err(|fault| Failure::Usage(format!("{name}, {fault}")))?.into_owned();
        let invalid = |error: Error| Failure::Usage(describe(&name, &error, |_| true));
        let mut environment = Environment::new();
        environment.set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build().map_err(invalid)?);
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        // By default, the extension of the name would choose an escaping.
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.set_fuel(Some(STEPS_MAX));
        // With this, an error names the undefined variable.
        environment.set_debug(true);
        environment.add_template_owned(name.clone(), source).map_err(invalid)?;
        Ok(Self { name, environment })
    }

    /// Refuses stdin and pipes. They give their text only once, so a second read would give an empty template.
    pub fn read_again(path: &Path) -> Result<Self, Failure> {
        if path == "-" || path.metadata().is_ok_and(|file| !file.is_file()) {
            return Err(Failure::Usage(format!("{} is not a regular file, so it is read only once", path.display())));
        }
        Self::read(path)
    }

    pub async fn render(&self, reading: &mut Reading, opener: &Opener) -> Result<Rendered, Failure> {
        let (sender, mut requests) = mpsc::channel(1);
        let (finish, mut finished) = oneshot::channel();
        let (name, mut environment) = (self.name.clone(), self.environment.clone());
        functions::add(&mut environment, sender);
        let render =
            move || drop(finish.send(environment.get_template(&name).and_then(|template| template.render(()))));
        let thread = std::thread::Builder::new().name("template".to_owned()).stack_size(STACK_BYTES).spawn(render);
        thread.map_err(|error| Failure::io("cannot start a thread", &error))?;
        let mut known: HashMap<Read, Value> = HashMap::new();
        let mut opening = opener.begin();
        let rendered = loop {
            // The channel of requests may stay open, because an error keeps the functions that its line has used.
            let (read, reply) = tokio::select! {
                rendered = &mut finished => break rendered,
                Some(request) = requests.recv() => request,
            };
            let result = match known.get(&read) {
                Some(value) => Ok(value.clone()),
                None if known.len() >= READS_MAX => Err(functions::error(format!(
                    "a template makes at most {READS_MAX} different reads; tree() reads many keys at once"
                ))),
                None => match read.run(reading, &mut opening).await {
                    Ok(result) => result.inspect(|value| drop(known.insert(read, value.clone()))),
                    Err(failure) if !opening.has_opened() || self.spells(read.name()) => return Err(failure),
                    Err(failure) => {
                        let text = format!("{}: a read has failed: {} {WITHHELD}", self.name, failure.kind());
                        return Err(failure.reworded(|_| text));
                    }
                },
            };
            let _ = reply.send(result);
        };
        let is_secret = opening.has_opened();
        let may_quote = |error: &Error| {
            let missing = error.source().and_then(|source| source.downcast_ref::<MissingKey>());
            let is_of_stored_key = error.source().is_some_and(<dyn std::error::Error>::is::<UnusableKey>);
            !is_secret || is_of_stored_key || missing.is_some_and(|key| self.spells(&key.0))
        };
        match rendered {
            Ok(Ok(text)) if text.len() <= RESULT_BYTES_MAX => Ok(Rendered { text, is_secret }),
            Ok(Ok(_)) => Err(Failure::Failed(format!("the result of {} is larger than 16 MiB", self.name))),
            Ok(Err(error)) if root(&error).source().is_some_and(<dyn std::error::Error>::is::<MissingKey>) => {
                Err(Failure::NotFound(describe(&self.name, &error, may_quote)))
            }
            Ok(Err(error)) => Err(Failure::Failed(describe(&self.name, &error, may_quote))),
            Err(_) => Err(Failure::Failed(format!("the template engine has failed on {}", self.name))),
        }
    }

    fn spells(&self, name: &str) -> bool {
        self.environment.get_template(&self.name).is_ok_and(|template| template.source().contains(name))
    }
}

/// The engine wraps the errors of blocks.
fn root(error: &Error) -> &Error {
    error.source().and_then(|source| source.downcast_ref()).map_or(error, root)
}

fn describe(name: &str, error: &Error, may_quote: impl Fn(&Error) -> bool) -> String {
    let error = root(error);
    let cause = match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => format!("the template takes more than {STEPS_MAX} steps"),
        (ErrorKind::TemplateNotFound, _) => "a template cannot include other files".to_owned(),
        (kind, Some(_)) if !may_quote(error) => match error.source() {
            Some(missing) if missing.is::<MissingKey>() => format!("{missing} {WITHHELD}"),
            _ => format!("{kind} {WITHHELD}"),
        },
        (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
        (kind, Some(detail)) => format!("{kind}: {detail}"),
        (kind, None) => kind.to_string(),
    };
    let line = error.line().map(|line| format!(", line {line}")).unwrap_or_default();
    format!("{name}{line}: {}", printable(cause.as_bytes()))
}
