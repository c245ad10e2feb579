//! The options that say where the cluster is, and how to connect to it.
//!
//! Each option is a flag, a variable, and a key of a [named cluster](crate::clusters).
//!
//! Invariants:
//! - A flag wins over a named cluster, and a named cluster over the variables.
//! - `QUORATE_ENDPOINTS` and `QUORATE_AT` must name the same cluster, unless a flag chooses one.
//! - A named cluster replaces all variables, so that the credentials for one cluster are not sent to another.
//! - `Debug` shows the names of the options, because a value may be a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

use crate::candidates;
use crate::clusters::{self, Clusters};
use crate::failure::Failure;

/// The variable with the password of the user. There is no flag for it, because others could see it.
pub const PASSWORD: (&str, &str) = ("password", "QUORATE_PASSWORD");

/// The variable that demands TLS. Its flag belongs to `serve`, and a client writes `https://` instead.
const TLS: (&str, &str) = ("tls", "QUORATE_TLS");

/// The address at which a member serves clients by default.
pub const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";

pub struct TargetOption {
    pub name: &'static str,
    pub variable: &'static str,
    value: &'static str,
    about: &'static str,
}

impl TargetOption {
    const fn new(name: &'static str, variable: &'static str, value: &'static str, about: &'static str) -> Self {
        Self { name, variable, value, about }
    }

    /// The name of the argument for clap. Many verbs have an argument `key`, `user` or `token` of their own. `serve` has
    /// a setting `tls-dir`, which must have the same name as here.
    fn id(&self) -> &'static str {
        match self.name {
            "key" => "client-key",
            "user" => "client-user",
            "token" => "client-token",
            name => name,
        }
    }

    fn argument(&self) -> Arg {
        let argument = Arg::new(self.id()).long(self.name).env(self.variable).value_name(self.value).help(self.about);
        let argument = argument.global(true).hide_env_values(true).help_heading("Global options");
        match self.name {
            "endpoints" => argument
                .action(ArgAction::Append)
                .value_delimiter(',')
                .value_parser(endpoint)
                .default_value(ENDPOINT_DEFAULT),
            "at" => argument.add(candidates::clusters()),
            _ => argument,
        }
    }
}

pub static OPTIONS: [TargetOption; 11] = [
    TargetOption::new(
        "endpoints",
        "QUORATE_ENDPOINTS",
        "HOST:PORT,…",
        "Addresses of members, separated by commas; any member serves any request. https:// before one turns on TLS",
    ),
    TargetOption::new("at", "QUORATE_AT", "NAME", "Use this cluster of the file config.toml; `quorate at` lists them"),
    TargetOption::new(
        "tls-dir",
        "QUORATE_TLS_DIR",
        "DIR",
        "Connect with TLS, with ca.crt, client.crt and client.key of DIR",
    ),
    TargetOption::new("ca", "QUORATE_CA", "FILE", "Connect with TLS, and trust only the CA certificates in FILE"),
    TargetOption::new("cert", "QUORATE_CERT", "FILE", "Present the client certificate in FILE"),
    TargetOption::new("key", "QUORATE_KEY", "FILE", "Key of the client certificate, if it is not in the same file"),
    TargetOption::new(
        "server-name",
        "QUORATE_SERVER_NAME",
        "NAME",
        "Expect NAME in the certificates of members, for connections through a tunnel",
    ),
    TargetOption::new(
        "user",
        "QUORATE_USER",
        "NAME",
        "Log in as this user. Its password is in --password-file or QUORATE_PASSWORD, or you are asked for it",
    ),
    TargetOption::new("password-file", "QUORATE_PASSWORD_FILE", "FILE", "File with the password of --user"),
    TargetOption::new("token", "QUORATE_TOKEN", "TOKEN", "Use this API token or JWT instead of a user"),
    TargetOption::new(
        "token-file",
        "QUORATE_TOKEN_FILE",
        "FILE",
        "Use the API token or JWT in FILE, also after it was replaced",
    ),
];

/// Values by the name of their option. Several endpoints are separated by commas.
pub type Values = BTreeMap<&'static str, String>;

/// The options as the user gave them.
#[derive(Clone, Default)]
pub struct TargetArgs {
    pub flags: Values,
    pub variables: Values,
}

impl TargetArgs {
    /// The named cluster in use.
    pub fn cluster_name(&self) -> Option<&String> {
        let variable = || self.variables.get("at").filter(|_| !self.variables.contains_key("endpoints"));
        self.flags.get("at").or_else(variable)
    }

    /// The value of each option. Those of `tls-dir` are also in `ca`, `cert` and `key`.
    pub fn resolve(&self) -> Result<Values, Failure> {
        self.refuse_two_clusters()?;
        let mut values = self.chosen()?;
        values.remove(TLS.0);
        // This variable also holds for a named cluster, so that nothing is sent in clear against it.
        if quorate::Tls::is_required_by(self.variables.get(TLS.0).map_or("", String::as_str))? {
            values.insert(TLS.0, "required".to_owned());
        }
        Ok(values)
    }

    /// Either variable may be the forgotten one, so neither wins.
    fn refuse_two_clusters(&self) -> Result<(), Failure> {
        let (Some(name), Some(endpoints)) = (self.variables.get("at"), self.variables.get("endpoints")) else {
            return Ok(());
        };
        if self.flags.contains_key("at") || self.flags.contains_key("endpoints") {
            return Ok(());
        }
        let named = Clusters::read()?.all.remove(name).and_then(|mut cluster| cluster.remove("endpoints"));
        if named.is_some_and(|named| are_of_one_cluster(&named, endpoints)) {
            return Ok(());
        }
        Err(Failure::Usage(format!(
            "QUORATE_AT names the cluster {name:?}, but QUORATE_ENDPOINTS names others than its members: {endpoints}; \
             unset one of these variables, or choose with --at or --endpoints"
        )))
    }

    fn chosen(&self) -> Result<Values, Failure> {
        let Some(name) = self.cluster_name() else { return Ok(with_files(merge(self.variables.clone(), &self.flags))) };
        let clusters = Clusters::read()?;
        let cluster = clusters.find(name)?;
        if cluster.contains_key("token") {
            clusters::check_secret(&clusters.file)?;
        }
        let values = with_files(merge(cluster, &self.flags));
        for file in ["key", "password-file", "token-file"].iter().filter_map(|name| values.get(name)) {
            clusters::check_secret(Path::new(file))?;
        }
        Ok(values)
    }
}

impl fmt::Debug for TargetArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |values: &Values| values.keys().copied().collect::<Vec<_>>();
        let mut shown = f.debug_struct("TargetArgs");
        shown.field("flags", &names(&self.flags)).field("variables", &names(&self.variables)).finish()
    }
}

/// Whether one list of endpoints has all addresses of the other.
fn are_of_one_cluster(one: &str, other: &str) -> bool {
    let [one, other] = [one, other]
        .map(|list| list.split(',').map(|endpoint| endpoint.trim_start_matches("https://")).collect::<BTreeSet<_>>());
    one.is_subset(&other) || other.is_subset(&one)
}

/// Flags, and the other options that they replace: those that belong to the old value.
const REPLACED: [(&str, &[&str]); 6] = [
    ("tls-dir", &["ca", "cert", "key"]),
    ("cert", &["key"]),
    ("user", &["password-file", "token", "token-file"]),
    ("password-file", &["password"]),
    ("token", &["user", "password-file", "password", "token-file"]),
    ("token-file", &["user", "password-file", "password", "token"]),
];

/// Replaces values by those of the flags.
fn merge(mut values: Values, flags: &Values) -> Values {
    let is_replaced = |name: &str| REPLACED.iter().any(|(flag, old)| flags.contains_key(flag) && old.contains(&name));
    values.retain(|name, _| !is_replaced(name));
    values.extend(flags.iter().map(|(name, value)| (*name, value.clone())));
    values
}

/// Adds the files of `tls-dir` that are not given by themselves. The directory of a member has no client certificate.
fn with_files(mut values: Values) -> Values {
    for (_, path) in values.iter_mut().filter(|(name, _)| clusters::PATHS.contains(name)) {
        *path = quorate_base::config::with_home(Path::new(path)).display().to_string();
    }
    if let Some(dir) = values.get("tls-dir").map(PathBuf::from) {
        let file = |name: &str| dir.join(name).display().to_string();
        values.entry("ca").or_insert_with(|| file("ca.crt"));
        // The second name is that of cert-manager.
        let own = ["client", "tls"].into_iter().find(|name| dir.join(format!("{name}.crt")).exists());
        if let Some(own) = own.filter(|_| !values.contains_key("cert")) {
            values.insert("cert", file(&format!("{own}.crt")));
            values.entry("key").or_insert_with(|| file(&format!("{own}.key")));
        }
    }
    if let Some(certificate) = values.get("cert").cloned() {
        values.entry("key").or_insert(certificate);
    }
    values
}

/// Whether a client with these options uses TLS.
pub fn has_tls(values: &Values) -> bool {
    let options = [TLS.0, "tls-dir", "ca", "cert", "server-name"];
    let is_https = values.get("endpoints").is_some_and(|endpoints| endpoints.contains("https://"));
    is_https || options.iter().any(|option| values.contains_key(option))
}

/// The value of a variable, with the name of its option. An empty variable counts as not set.
pub fn variable((name, variable): (&'static str, &str)) -> Option<(&'static str, String)> {
    std::env::var(variable).ok().filter(|value| !value.is_empty()).map(|value| (name, value))
}

/// Parses `host:port` or `[::1]:port`, also with `https://`. A pasted `http://` is removed.
pub fn endpoint(text: &str) -> Result<String, String> {
    let (scheme, address) = match text.split_once("://") {
        Some(("http", address)) => ("", address),
        Some(("https", address)) => ("https://", address),
        _ => ("", text),
    };
    let address = address.trim_end_matches('/');
    let form = "an endpoint is host:port, as in 127.0.0.1:2379";
    let (host, port) = address.rsplit_once(':').ok_or_else(|| form.to_owned())?;
    if host.is_empty() || host.contains(['/', '@']) || port.parse::<u16>().is_err() {
        return Err(form.to_owned());
    }
    Ok(format!("{scheme}{address}"))
}

impl FromArgMatches for TargetArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let from = |source: ValueSource| -> Values {
            let given = OPTIONS.iter().filter(|option| matches.value_source(option.id()) == Some(source));
            let values = given.filter_map(|option| {
                let words: Vec<String> = matches.get_many(option.id())?.cloned().collect();
                Some((option.name, words.join(",")))
            });
            // An empty variable counts as not set.
            values.filter(|(_, value)| !value.is_empty()).collect()
        };
        let mut variables = from(ValueSource::EnvVariable);
        variables.extend([PASSWORD, TLS].into_iter().filter_map(variable));
        Ok(Self { flags: from(ValueSource::CommandLine), variables })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for TargetArgs {
    fn augment_args(command: Command) -> Command {
        command.args(OPTIONS.iter().map(TargetOption::argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    fn values<const N: usize>(all: [(&'static str, &str); N]) -> Values {
        all.into_iter().map(|(name, value)| (name, value.to_owned())).collect()
    }

    #[test]
    fn endpoints_are_host_and_port() {
        assert_eq!(endpoint("127.0.0.1:2379"), Ok("127.0.0.1:2379".to_owned()));
        assert_eq!(endpoint("http://[::1]:2379/"), Ok("[::1]:2379".to_owned()));
        assert_eq!(endpoint("https://a:1/"), Ok("https://a:1".to_owned()));
        for wrong in ["localhost", "localhost:", ":2379", "a:99999", "ftp://a:1", "a/b:1"] {
            assert!(endpoint(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn flags_are_accepted_before_and_after_the_verb() {
        let typed = ["quorate", "--ca", "c", "get", "/a", "--endpoints", "a:1,b:2", "--endpoints", "c:3", "--key", "k"];
        let flags = Cli::try_parse_from(typed).unwrap().global.target.flags;
        assert_eq!(flags, values([("ca", "c"), ("endpoints", "a:1,b:2,c:3"), ("key", "k")]));
    }

    #[test]
    fn two_lists_of_endpoints_agree_if_one_has_all_of_the_other() {
        assert!(are_of_one_cluster("a:1,b:1", "https://b:1") && are_of_one_cluster("a:1", "b:1,a:1"));
        assert!(!are_of_one_cluster("a:1", "a:2") && !are_of_one_cluster("a:1,b:1", "b:1,c:1"));
    }

    #[test]
    fn the_variable_with_a_name_counts_only_without_that_of_the_endpoints() {
        let at = |flags, variables| TargetArgs { flags, variables }.cluster_name().cloned();
        let script = || values([("endpoints", "test:1"), ("at", "prod")]);
        assert_eq!(at(values([]), values([("at", "prod")])).as_deref(), Some("prod"));
        assert_eq!(at(values([]), script()), None);
        assert_eq!(at(values([("at", "dev")]), script()).as_deref(), Some("dev"));
    }

    #[test]
    fn a_flag_replaces_the_files_that_belong_together() {
        let old = || values([("ca", "ca"), ("cert", "old"), ("key", "old-key")]);
        assert_eq!(merge(old(), &values([("cert", "new")])), values([("ca", "ca"), ("cert", "new")]));
        assert_eq!(merge(old(), &values([("tls-dir", "new")])), values([("tls-dir", "new")]));
        assert_eq!(merge(old(), &values([("ca", "new")])).len(), 3);
    }

    #[test]
    fn credentials_of_two_sources_are_not_mixed() {
        let old = || values([("user", "alice"), ("password-file", "f"), ("password", "secret")]);
        let left = |flag| merge(old(), &values([flag])).into_keys().collect::<Vec<_>>();
        assert_eq!(left(("token", "t")), ["token"]);
        assert_eq!(left(("user", "bob")), ["password", "user"], "QUORATE_PASSWORD=… quorate --user bob");
        assert_eq!(left(("password-file", "g")), ["password-file", "user"]);
    }

    #[test]
    fn secrets_are_not_shown() {
        let typed = ["quorate", "--token", "hunter2", "at"];
        let shown = format!("{:?}", Cli::try_parse_from(typed).unwrap().global);
        assert!(shown.contains("token") && !shown.contains("hunter2"), "{shown}");
    }

    #[test]
    fn a_directory_may_lack_the_client_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display().to_string();
        let of_member = with_files(values([("tls-dir", path.as_str())]));
        assert_eq!(of_member["ca"], format!("{path}/ca.crt"));
        assert!(!of_member.contains_key("cert") && !of_member.contains_key("key"));
        std::fs::write(dir.path().join("client.crt"), "").unwrap();
        let of_user = with_files(values([("tls-dir", path.as_str()), ("ca", "other")]));
        assert_eq!((&*of_user["ca"], &*of_user["key"]), ("other", &*format!("{path}/client.key")));
    }

    #[test]
    fn the_key_may_be_in_the_file_of_the_certificate() {
        assert_eq!(with_files(values([("cert", "both.pem")]))["key"], "both.pem");
    }
}
