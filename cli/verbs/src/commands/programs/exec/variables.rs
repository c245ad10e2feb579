//! Turns keys into environment variables.
//!
//! Invariants:
//! - A variable has every byte of its value, or the whole environment is refused.
//! - A key sets a name of [`PROTECTED`] or [`PROTECTED_IN_ANY_CASE`] only after `--allow`.

use std::collections::BTreeMap;

use clap::Args;
use quorate::KeyValue;

use crate::failure::Failure;
use crate::input::prefix_below;
use crate::output::printable;
use crate::sealing::Opener;

/// Linux refuses a longer `NAME=value` with its final zero byte.
const VARIABLE_BYTES_MAX: usize = 128 << 10;
/// Half of what Linux allows with the default stack size. The rest is for arguments and inherited variables.
const BYTES_MAX: usize = 1 << 20;
/// Well-known variables that choose code to run, a name server, or whom to trust. A final `*` matches any rest.
const PROTECTED: &str = "PATH HOME SHELL IFS ENV BASH_ENV BASH_FUNC_* BASHOPTS SHELLOPTS PS4 PROMPT_COMMAND CDPATH ZDOTDIR \
    LD_* GCONV_PATH GLIBC_TUNABLES LOCPATH NLSPATH HOSTALIASES XDG_CONFIG_HOME PAGER EDITOR VISUAL \
    PYTHONPATH PYTHONHOME PYTHONSTARTUP PYTHONUSERBASE PYTHONWARNINGS PYTHONBREAKPOINT PERL5LIB PERL5OPT PERL5DB PERLLIB \
    RUBYLIB RUBYOPT GEM_HOME GEM_PATH BUNDLE_GEMFILE NODE_OPTIONS NODE_PATH NODE_EXTRA_CA_CERTS \
    CLASSPATH JAVA_HOME JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS DOTNET_STARTUP_HOOKS PHPRC PHP_INI_SCAN_DIR \
    LUA_INIT LUA_PATH LUA_CPATH GIT_SSH* GIT_CONFIG* GIT_ASKPASS GIT_EXEC_PATH SSH_ASKPASS \
    DYLD_* JAVA_OPTS MAVEN_OPTS GRADLE_OPTS CORECLR_* DOTNET_ADDITIONAL_DEPS ERL_FLAGS ERL_AFLAGS ERL_ZFLAGS ERL_LIBS \
    GIT_PROXY_* GIT_SSL_* CURL_HOME WGETRC NETRC KUBECONFIG AWS_CONFIG_FILE KRB5_CONFIG GODEBUG \
    OPENSSL_* SSL_CERT_FILE SSL_CERT_DIR SSLKEYLOGFILE CURL_CA_BUNDLE REQUESTS_CA_BUNDLE AWS_CA_BUNDLE PYTHONHTTPSVERIFY \
    NODE_TLS_REJECT_UNAUTHORIZED GRPC_DEFAULT_SSL_ROOTS_FILE_PATH LOCALDOMAIN RES_OPTIONS RESOLV_HOST_CONF QUORATE_*";
/// Variables that choose a proxy, or the source of packages. Programs read these in lower case too.
const PROTECTED_IN_ANY_CASE: &str = "HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY FTP_PROXY FTPS_PROXY WS_PROXY WSS_PROXY \
    SOCKS_PROXY SOCKS5_PROXY GRPC_PROXY NO_GRPC_PROXY RSYNC_PROXY CGI_HTTP_PROXY NODE_USE_ENV_PROXY GLOBAL_AGENT_* \
    SOCKS_SERVER NPM_CONFIG_* YARN_* CARGO_* PIP_* UV_INDEX* UV_DEFAULT_INDEX GOPROXY GOFLAGS";

/// How the name of a key becomes the name of a variable.
#[derive(Debug, Default, Args)]
pub struct Naming {
    /// Put this before each name, as in APP_
    #[arg(long, value_name = "TEXT", value_parser = name)]
    pub name_prefix: Option<String>,
    /// Do not change names to upper case
    #[arg(long)]
    pub keep_case: bool,
    /// Let a key set this protected variable; may be given more than once
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub allow: Vec<String>,
}

/// The variables by name, each with the key that sets it.
#[derive(Debug, Clone, Default)]
pub struct Variables(BTreeMap<String, KeyValue>);

impl Variables {
    /// Adds the keys below a directory, which override earlier ones. Returns a warning for each key that is left out.
    pub fn add(&mut self, directory: &str, kvs: Vec<KeyValue>, naming: &Naming) -> Result<Vec<String>, Failure> {
        let prefix = prefix_below(directory);
        let (mut added, mut warnings) = (BTreeMap::new(), Vec::new());
        for kv in kvs {
            let key = printable(&kv.key);
            match naming.name_of(kv.key.strip_prefix(&prefix[..]).unwrap_or(&kv.key)) {
                Err(cause) => warnings.push(format!("{key} is left out: {cause}")),
                Ok(name) => {
                    if let Some(other) = added.insert(name.clone(), kv) {
                        let other = printable(&other.key);
                        return Err(Failure::Failed(format!("{other} and {key} both set {name}; rename one of them")));
                    }
                }
            }
        }
        self.0.extend(added);
        Ok(warnings)
    }

    /// The same with plain values. A key that is overridden or left out need not be sealed for this identity.
    pub fn opened(&self, opener: &Opener) -> Result<Self, Failure> {
        let (mut variables, mut opening) = (self.clone(), opener.begin());
        for kv in variables.0.values_mut() {
            kv.value = opening.value(&kv.key, &kv.value)?;
        }
        Ok(variables)
    }

    /// Refuses variables that a program cannot get.
    pub fn check(&self) -> Result<(), Failure> {
        let refuse = |cause: String| Err(Failure::Failed(format!("{cause}; quorate render can write it to a file")));
        let mut all_bytes = 0;
        for (name, kv) in &self.0 {
            let bytes = name.len() + kv.value.len() + "=\0".len();
            // The kernel also counts a pointer for each variable.
            all_bytes += bytes + size_of::<usize>();
            if kv.value.contains(&0) {
                let key = printable(&kv.key);
                return Err(Failure::Failed(format!(
                    "{key} has a zero byte, which no variable can hold; encode the value"
                )));
            } else if bytes > VARIABLE_BYTES_MAX {
                return refuse(format!("{} is too large for a variable, which holds 128 KiB", printable(&kv.key)));
            } else if all_bytes > BYTES_MAX {
                return refuse("the configuration is too large for an environment, which holds 1 MiB".to_owned());
            }
        }
        Ok(())
    }

    /// The names that are new, gone, or have another value.
    pub fn differences(&self, old: &Self) -> Vec<String> {
        let changed = self.0.iter().filter(|(name, kv)| old.0.get(*name).is_none_or(|old| old.value != kv.value));
        let gone = old.0.keys().filter(|name| !self.0.contains_key(*name));
        changed.map(|(name, _)| name).chain(gone).cloned().collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &KeyValue)> {
        self.0.iter()
    }
}

impl Naming {
    /// `below` is the part of the key below the directory.
    fn name_of(&self, below: &[u8]) -> Result<String, String> {
        let below = String::from_utf8_lossy(below).replace(['/', '-', '.'], "_");
        let below = if self.keep_case { below } else { below.to_ascii_uppercase() };
        let name = name(&format!("{}{below}", self.name_prefix.as_deref().unwrap_or_default()))?;
        let is_protected = is_listed(&name, PROTECTED) || is_listed(&name.to_ascii_uppercase(), PROTECTED_IN_ANY_CASE);
        if is_protected && !self.allow.contains(&name) {
            return Err(format!(
                "{name} is protected, because it can choose code to run, a proxy or whom to trust; --allow {name} permits it"
            ));
        }
        Ok(name)
    }
}

fn is_listed(name: &str, patterns: &str) -> bool {
    patterns
        .split(' ')
        .any(|pattern| pattern.strip_suffix('*').map_or(name == pattern, |start| name.starts_with(start)))
}

fn name(text: &str) -> Result<String, String> {
    let is_word = text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_word && text.starts_with(|c: char| !c.is_ascii_digit()) {
        return Ok(text.to_owned());
    }
    Err("the name of a variable has only ASCII letters, digits and _, and no digit comes first".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_mapped_and_protected_after_the_prefix_is_added() {
        let plain = Naming::default();
        assert_eq!(plain.name_of(b"db/max-size.mb").unwrap(), "DB_MAX_SIZE_MB");
        assert_eq!(plain.name_of(b"ldap/path").unwrap(), "LDAP_PATH");
        for refused in [&b"ld/preload"[..], b"path", b"quorate/token", b"2fa", b"a=b", b"a b", b"\xff", b""] {
            assert!(plain.name_of(refused).is_err(), "{refused:?}");
        }
        let prefixed = |prefix: &str| Naming { name_prefix: Some(prefix.to_owned()), keep_case: true, allow: vec![] };
        assert_eq!(prefixed("APP_").name_of(b"2fa").unwrap(), "APP_2fa");
        assert!(prefixed("L").name_of(b"D_AUDIT").is_err());
    }

    #[test]
    fn no_key_redirects_the_connections_of_a_program_unasked() {
        for keep_case in [false, true] {
            let naming = |allow: &[String]| Naming { name_prefix: None, keep_case, allow: allow.to_vec() };
            for key in [
                "https-proxy",
                "Http/Proxy",
                "ALL_PROXY",
                "no.proxy",
                "npm_config_registry",
                "cargo/http-proxy",
                "CURL_CA_BUNDLE",
            ] {
                let refusal = naming(&[]).name_of(key.as_bytes()).unwrap_err();
                let name = refusal.split(' ').next().unwrap().to_owned();
                assert_eq!(naming(std::slice::from_ref(&name)).name_of(key.as_bytes()), Ok(name));
            }
            for key in ["db/proxy", "proxy", "trust-proxy", "http/port", "pipeline"] {
                assert!(naming(&[]).name_of(key.as_bytes()).is_ok(), "{key}");
            }
        }
    }
}
