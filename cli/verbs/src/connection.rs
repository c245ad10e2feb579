//! Makes a client from the global flags, and exit codes from its errors.
//!
//! Invariants:
//! - "Unavailable" means that a write certainly did not happen. If it may have happened, the outcome is "unknown".
//! - A password or token from a file is read again when the cluster has refused it.
//! - `Debug` shows no secrets.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::{Client, ClientBuilder, Error, Happened, Reason, Tls, TlsFault};
use quorate_base::runtime::wall_clock::unix_ms;
use quorate_base::tls::certificates::{Facts, Lifetime, day};
use quorate_base::tls::pem::PemFile;

use crate::failure::Failure;
use crate::output::note;
use crate::prompt;
use crate::shared::fence::Fencing;
use crate::target::{ENDPOINT_DEFAULT, OPTIONS, PASSWORD, TargetArgs, Values, has_tls};

/// The members, how to connect to them, and the time limit of each request.
#[derive(Clone)]
pub struct Connection {
    /// `host:port` of each member.
    pub endpoints: Vec<String>,
    /// `None`: the members speak plain text.
    pub tls: Option<Tls>,
    pub timeout: Duration,
    pub fencing: Fencing,
    /// Its clients see the old copy of a subtree that has moved.
    sees_old_copies: bool,
    /// The named cluster in use.
    name: Option<String>,
    credentials: Credentials,
    /// The options from which the other fields were made.
    values: Values,
}

/// What the client presents, apart from a certificate.
#[derive(Clone)]
enum Credentials {
    None,
    User { name: String, password: String },
    Token(String),
}

impl Connection {
    /// Asks for the password of the user if no option has it.
    pub fn new(target: &TargetArgs, timeout: Duration) -> Result<Self, Failure> {
        if target.flags.contains_key("token") {
            note("other users of this machine can see the token in --token; use QUORATE_TOKEN");
        }
        let mut connection = Self::with(target, timeout, |user| prompt::password(&format!("Password of {user}: ")))?;
        if let Some(whole) = connection.other_reading()
            && connection.is_refused_for(&whole)
        {
            connection.credentials = whole;
        }
        if target.flags.get("user").is_some_and(|typed| connection.user() != Some(typed)) {
            note(
                "other users of this machine can see the password in --user; use --password-file or QUORATE_PASSWORD, \
                 also for a name with ':'",
            );
        }
        if let Some(warning) = connection.values.get("cert").and_then(|file| expiry_warning(Path::new(file))) {
            note(&warning);
        }
        Ok(connection)
    }

    /// With `QUORATE_PASSWORD`, `--user a:b` may be the user `a:b` too, and not only the user `a` with the password `b`.
    fn other_reading(&self) -> Option<Credentials> {
        let name = self.values.get("user").filter(|typed| self.user() != Some(typed))?.clone();
        Some(Credentials::User { name, password: password_variable(&self.values)?.to_owned() })
    }

    /// Asks the cluster whether the name and the password are wrong, so that the other reading of them counts.
    fn is_refused_for(&self, other: &Credentials) -> bool {
        let (Some((name, password)), Credentials::User { name: whole, .. }) = (self.login(), other) else {
            return false;
        };
        let ask = async {
            let auth = Self { credentials: Credentials::None, ..self.clone() }.client()?.auth();
            Ok(match auth.log_in(name, password).await {
                Ok(Some(_)) => false,
                // Access control is disabled.
                Ok(None) => auth.users().await?.iter().any(|user| user.name == *whole),
                Err(error) => error.reason() == Some(Reason::Unauthenticated),
            })
        };
        // The caller may be within a runtime. The command itself reports a cluster that does not answer.
        let asked = std::thread::scope(|scope| scope.spawn(|| crate::shared::running::block_on(ask)).join());
        matches!(asked, Ok(Ok(true)))
    }

    /// Fails if a password is missing, for callers that cannot ask.
    pub fn unattended(target: &TargetArgs, timeout: Duration) -> Result<Self, Failure> {
        Self::with(target, timeout, |user| Err(Failure::Usage(format!("the password of {user} is missing"))))
    }

    fn with(
        target: &TargetArgs,
        timeout: Duration,
        ask: impl FnOnce(&str) -> Result<String, Failure>,
    ) -> Result<Self, Failure> {
        let values = target.resolve()?;
        let endpoints = values.get("endpoints").map_or(ENDPOINT_DEFAULT, String::as_str);
        let bare = |endpoint: &str| endpoint.split_once("://").map_or(endpoint, |(_, address)| address).to_owned();
        let tls = tls(&values)?;
        if target.flags.contains_key("password-file") && !values.contains_key("user") {
            let text = "--password-file is for the user who logs in; add --user NAME (a new password comes from stdin)";
            return Err(Failure::Usage(text.to_owned()));
        }
        let credentials = credentials(&values, ask)?;
        let name = target.cluster_name().cloned();
        let endpoints = endpoints.split(',').map(bare).collect();
        Ok(Self { endpoints, tls, timeout, fencing: Fencing::Off, sees_old_copies: false, name, credentials, values })
    }

    /// For people: the name of the cluster, or else its endpoints.
    pub fn cluster_name(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.endpoints.join(","))
    }

    /// The user who logs in.
    pub fn user(&self) -> Option<&str> {
        match &self.credentials {
            Credentials::User { name, .. } => Some(name),
            Credentials::None | Credentials::Token(_) => None,
        }
    }

    /// The name and the password with which the client logs in.
    pub fn login(&self) -> Option<(String, String)> {
        match &self.credentials {
            Credentials::User { name, password } => Some((name.clone(), password.clone())),
            Credentials::None | Credentials::Token(_) => None,
        }
    }

    /// The API token that the client presents.
    pub fn token(&self) -> Option<&str> {
        match &self.credentials {
            Credentials::Token(token) => Some(token),
            Credentials::None | Credentials::User { .. } => None,
        }
    }

    /// The same cluster, with another time limit.
    #[must_use]
    pub fn within(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    #[must_use]
    pub fn with_fencing(self, fencing: Fencing) -> Self {
        Self { fencing, ..self }
    }

    #[must_use]
    pub fn with_old_copies(self, sees_old_copies: bool) -> Self {
        Self { sees_old_copies, ..self }
    }

    /// Makes a client, which connects at its first request.
    pub fn client(&self) -> Result<Client, Failure> {
        Ok(self.fencing.apply_to(self.builder()).build()?)
    }

    pub fn builder(&self) -> ClientBuilder {
        let builder = Client::builder().endpoints(&self.endpoints).deadline(self.timeout);
        let builder = if self.sees_old_copies { builder.old_copies() } else { builder };
        // A pipe gives its secret only once.
        let file = |option: &str| self.values.get(option).map(PathBuf::from).filter(|file| file.is_file());
        let builder = match (&self.credentials, file("password-file"), file("token-file")) {
            (Credentials::None, ..) => builder,
            (Credentials::User { name, .. }, Some(file), _) => builder.user_with_file(name, file),
            (Credentials::User { name, password }, None, _) => builder.user(name, password),
            (Credentials::Token(_), _, Some(file)) => builder.token_file(file),
            (Credentials::Token(token), _, None) => builder.token(token),
        };
        match &self.tls {
            Some(tls) => builder.tls(tls.clone()),
            None => builder,
        }
    }

    /// The variables with which a command that this program runs reaches the same cluster.
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        let scheme = if self.tls.is_some() { "https://" } else { "" };
        let endpoints: Vec<String> = self.endpoints.iter().map(|endpoint| format!("{scheme}{endpoint}")).collect();
        let mut variables = vec![("QUORATE_ENDPOINTS", endpoints.join(",").into())];
        let (user, password) = self.login().unwrap_or_default();
        for option in OPTIONS.iter().filter(|option| option.name != "endpoints") {
            let inherited = std::env::var_os(option.variable).unwrap_or_default();
            let value = match (option.name, self.values.get(option.name)) {
                // The command may be a member, for which this variable means another directory.
                ("tls-dir", Some(dir)) if inherited == **dir => continue,
                ("tls-dir" | "at", _) | (_, None) => OsString::new(),
                ("server-name" | "token", Some(text)) => text.into(),
                ("user", Some(_)) => OsString::from(&user),
                (_, Some(path)) => std::path::absolute(path).map_or_else(|_| path.into(), Into::into),
            };
            if value != inherited {
                variables.push((option.variable, value));
            }
        }
        let in_file = self.values.contains_key("password-file");
        let password = if in_file { OsString::new() } else { password.into() };
        if password != std::env::var_os(PASSWORD.1).unwrap_or_default() {
            variables.push((PASSWORD.1, password));
        }
        variables
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Connection");
        shown.field("endpoints", &self.endpoints).field("tls", &self.tls).field("user", &self.user());
        shown.finish_non_exhaustive()
    }
}

/// `ask` gets the name of the user whose password is missing.
fn credentials(values: &Values, ask: impl FnOnce(&str) -> Result<String, Failure>) -> Result<Credentials, Failure> {
    let value = |name: &str| values.get(name).map(String::as_str);
    let token = match value("token-file") {
        Some(file) => Some(token_of(Path::new(file))?),
        None => value("token").map(|token| token.trim().to_owned()),
    };
    let user = match (value("user"), token) {
        (Some(_), Some(_)) => {
            return Err(Failure::Usage("there are a user and a token; leave out --user or --token".to_owned()));
        }
        (None, Some(token)) => return Ok(Credentials::Token(token)),
        (None, None) => return Ok(Credentials::None),
        (Some(user), None) => user,
    };
    if let Some(file) = value("password-file") {
        return Ok(Credentials::User { name: user.to_owned(), password: prompt::from_file(Path::new(file))? });
    }
    let (name, password) = match (user.split_once(':'), password_variable(values)) {
        // etcdctl has the same form.
        (Some((name, password)), _) => (name, password.to_owned()),
        (None, Some(password)) => (user, password.to_owned()),
        (None, None) => (user, ask(user)?),
    };
    Ok(Credentials::User { name: name.to_owned(), password })
}

/// A variable that was filled from a file often has the end of its line.
fn password_variable(values: &Values) -> Option<&str> {
    values.get("password").map(|password| password.trim_end_matches(['\r', '\n']))
}

fn token_of(file: &Path) -> Result<String, Failure> {
    match prompt::from_file(file) {
        Err(Failure::Usage(_)) => Err(Failure::Usage(format!("{} has no token in its first line", file.display()))),
        read => Ok(read?.trim().to_owned()),
    }
}

fn tls(values: &Values) -> Result<Option<Tls>, Failure> {
    let value = |name| values.get(name);
    if value("key").is_some() && value("cert").is_none() {
        return Err(Failure::Usage("--key needs the certificate of the key; add --cert FILE".to_owned()));
    }
    if !has_tls(values) {
        return Ok(None);
    }
    let mut tls = Tls::new();
    if let Some(ca) = value("ca") {
        tls = tls.ca_file(ca);
    }
    if let (Some(certificate), Some(key)) = (value("cert"), value("key")) {
        tls = tls.identity_files(certificate, key);
    }
    if let Some(name) = value("server-name") {
        tls = tls.server_name(name);
    }
    Ok(Some(tls))
}

/// Warns as early as a member does for its own certificate.
fn expiry_warning(file: &Path) -> Option<String> {
    // A pipe gives its content only once.
    let chain = file.is_file().then(|| PemFile::read(file.to_owned()))?.certificates().ok()?;
    let Facts { begins, ends, .. } = Facts::of(chain.first()?)?;
    Lifetime { of: String::new(), begins, ends }.warning(unix_ms() / 1_000)?;
    Some(format!("the client certificate {} is valid only until {}; replace it", file.display(), day(ends)))
}

/// The flag with which a user corrects the fault.
fn flag_for(fault: TlsFault) -> &'static str {
    match fault {
        TlsFault::TlsRequired | TlsFault::OtherCa => " (--ca FILE)",
        TlsFault::OtherName => " (--server-name NAME)",
        TlsFault::ClientCertificateMissing => " (--cert FILE --key FILE)",
        _ => "",
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let mut text = error.to_string();
        if let Error::Tls { fault, .. } = &error {
            text.push_str(flag_for(*fault));
        }
        match (error.happened(), error.reason()) {
            (Happened::Unknown, _) => Self::OutcomeUnknown(text),
            (_, Some(Reason::Precondition | Reason::LeaseExists | Reason::InstanceExists | Reason::LockConflict)) => {
                Self::Precondition(text)
            }
            (_, Some(Reason::AccountExists)) => Self::Precondition(text),
            (_, Some(Reason::InvalidArgument)) => Self::Usage(text),
            (
                _,
                Some(Reason::KeyNotFound | Reason::LeaseNotFound | Reason::InstanceNotFound | Reason::AccountNotFound),
            ) => Self::NotFound(text),
            (_, Some(Reason::Unauthenticated)) => Self::Denied(format!("{text} (--user, --token or --cert)")),
            (_, Some(Reason::PermissionDenied)) => Self::Denied(text),
            (_, Some(Reason::Rule)) => Self::Refused(crate::output::without_controls(&text)),
            (_, Some(Reason::LockBusy)) => Self::Busy(text),
            (_, Some(Reason::Unimplemented)) => Self::Failed(format!(
                "{text}; check that --endpoints names the client address of the member, not its peer address, and that \
                 the member is not too old for this command"
            )),
            (_, Some(Reason::LockLost)) => Self::Lost(text),
            (_, Some(Reason::NoQuorum | Reason::Overloaded | Reason::ShuttingDown | Reason::MemberFailed)) => {
                Self::Unavailable(text)
            }
            (_, Some(Reason::Deadline | Reason::DiskSpace)) => Self::Unavailable(text),
            _ => match error {
                Error::Unreachable { .. } | Error::Deadline { .. } => Self::Unavailable(text),
                Error::LeaseLost { .. } => Self::NotFound(text),
                Error::HoldLost { .. } => Self::Lost(text),
                Error::Invalid { .. } => Self::Usage(text),
                _ => Self::Failed(text),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable(happened: Happened) -> Failure {
        let (endpoint, message) = ("a:1".to_owned(), "gone".to_owned());
        Error::Unreachable { endpoint, message, happened, write_id: None }.into()
    }

    #[test]
    fn what_may_have_happened_is_never_called_unavailable() {
        assert_eq!(unreachable(Happened::No).exit_code(), 5);
        assert_eq!(unreachable(Happened::Unknown).exit_code(), 6);
    }

    fn connection(flags: &[(&'static str, &str)]) -> Result<Connection, Failure> {
        let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        Connection::new(&TargetArgs { flags, variables: Values::new() }, Duration::from_secs(1))
    }

    #[test]
    fn a_held_command_reaches_the_same_cluster() {
        let plain = connection(&[("endpoints", "a:1,b:2")]).unwrap();
        assert_eq!(
            (plain.tls.is_some(), plain.environment()),
            (false, vec![("QUORATE_ENDPOINTS", OsString::from("a:1,b:2"))])
        );
        let secure = connection(&[("endpoints", "https://a:1,b:2"), ("ca", "/ca.crt"), ("cert", "/both.pem")]).unwrap();
        assert_eq!(secure.endpoints, ["a:1", "b:2"]);
        let expected: Vec<(&str, OsString)> = vec![
            ("QUORATE_ENDPOINTS", "https://a:1,https://b:2".into()),
            ("QUORATE_CA", "/ca.crt".into()),
            ("QUORATE_CERT", "/both.pem".into()),
            ("QUORATE_KEY", "/both.pem".into()),
        ];
        assert_eq!(secure.environment(), expected);
    }

    #[test]
    fn a_user_needs_a_password_from_somewhere() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}from file\r\n").unwrap();
        let path = file.path().display().to_string();
        let file = path.as_str();
        let found = |options: &[(&'static str, &str)]| {
            let values = options.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
            credentials(&values, |user| Ok(format!("asked {user}"))).map(|found| match found {
                Credentials::None => "nothing".to_owned(),
                Credentials::User { name, password } => format!("{name} {password}"),
                Credentials::Token(token) => format!("token {token}"),
            })
        };
        let gives = |options: &[(&'static str, &str)], expected: &str| assert_eq!(found(options).unwrap(), expected);
        gives(&[], "nothing");
        gives(&[("password", "p")], "nothing");
        gives(&[("user", "a"), ("password", "p")], "a p");
        gives(&[("user", "a:b:c"), ("password", "p")], "a b:c");
        gives(&[("user", "a"), ("password-file", file), ("password", "p")], "a from file");
        gives(&[("user", "a"), ("password", "p \r\n")], "a p ");
        gives(&[("user", "a:b"), ("password-file", file)], "a:b from file");
        gives(&[("token-file", file), ("token", "t")], "token from file");
        gives(&[("user", "a")], "a asked a");
        gives(&[("token", "t\n")], "token t");
        gives(&[("password-file", file)], "nothing");
        assert_eq!(found(&[("user", "a"), ("token", "t")]).unwrap_err().exit_code(), 2);
        assert!(connection(&[("password-file", file)]).unwrap_err().to_string().contains("--user"));
    }

    #[test]
    fn a_held_command_has_the_same_credentials() {
        let user = connection(&[("user", "alice:hunter2"), ("endpoints", "a:1")]).unwrap();
        assert!(!format!("{user:?}").contains("hunter2"));
        let given = user.environment();
        assert!(given.contains(&("QUORATE_USER", "alice".into())), "{given:?}");
        assert!(given.contains(&("QUORATE_PASSWORD", "hunter2".into())), "{given:?}");
    }

    #[test]
    fn a_key_without_a_certificate_is_wrong_usage() {
        assert_eq!(connection(&[("key", "k")]).unwrap_err().exit_code(), 2);
    }

    #[test]
    fn what_cannot_be_asked_is_wrong_usage() {
        assert_eq!(Failure::from(Error::Invalid { what: "no".to_owned() }).exit_code(), 2);
    }
}
