//! Reads the settings of a client from the `QUORATE_*` variables of the command line.
//!
//! Invariants:
//! - An empty variable counts as not set.
//! - No error shows a password or a token.

use std::path::PathBuf;

use super::ClientBuilder;
use crate::error::{Error, Result};
use crate::tls::Tls;

/// The address at which a member serves clients by default.
const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";

impl ClientBuilder {
    /// Takes endpoints, TLS and credentials from the variables of the command line. So a program reaches the same cluster
    /// as `quorate` does, also when `quorate lock` runs it. Later calls replace these settings.
    ///
    /// | Variable | Meaning |
    /// |---|---|
    /// | `QUORATE_ENDPOINTS` | the members, separated by commas; by default `127.0.0.1:2379` |
    /// | `QUORATE_TLS` | `required` turns on TLS, as each of the next variables does |
    /// | `QUORATE_TLS_DIR` | a directory with `ca.crt`, and perhaps `client.crt` and `client.key`, or `tls.crt` and `tls.key` |
    /// | `QUORATE_CA`, `QUORATE_CERT`, `QUORATE_KEY` | single files, which win over those of the directory |
    /// | `QUORATE_SERVER_NAME` | the name in the certificates of the members |
    /// | `QUORATE_USER`, with `QUORATE_PASSWORD_FILE` or `QUORATE_PASSWORD` | the user who logs in |
    /// | `QUORATE_TOKEN_FILE` or `QUORATE_TOKEN` | an API token, instead of a user |
    /// | `QUORATE_CACHE_DIR` | the folder for [copies](Self::cache_dir) |
    ///
    /// The client reads the files again when they change. Only the command line knows named clusters, so `QUORATE_AT`
    /// is an error. It may name another cluster than `QUORATE_ENDPOINTS`.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// let client = quorate::ClientBuilder::from_env()?.connect().await?;
    /// # Ok(()) }
    /// ```
    pub fn from_env() -> Result<Self> {
        let read = |name: &str| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
        Variables(&read).builder()
    }
}

struct Variables<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Variables<'_> {
    fn text(&self, name: &str) -> Option<String> {
        self.0(name).filter(|value| !value.is_empty())
    }

    /// A file of variables, such as that of systemd, leaves `~` as it is.
    fn path(&self, name: &str) -> Option<PathBuf> {
        let path = PathBuf::from(self.text(name)?);
        match (path.strip_prefix("~"), std::env::home_dir()) {
            (Ok(rest), Some(home)) if !path.exists() => Some(home.join(rest)),
            _ => Some(path),
        }
    }

    fn builder(&self) -> Result<ClientBuilder> {
        let endpoints = self.text("QUORATE_ENDPOINTS");
        if self.text("QUORATE_AT").is_some() {
            return Err(Error::invalid("only the command line reads QUORATE_AT; unset it, and set QUORATE_ENDPOINTS"));
        }
        let builder = ClientBuilder::default().endpoints([endpoints.as_deref().unwrap_or(ENDPOINT_DEFAULT)]);
        let builder = ClientBuilder { cache_dir: self.path("QUORATE_CACHE_DIR"), ..builder };
        self.with_credentials(ClientBuilder { tls: self.tls()?, has_default_endpoints: true, ..builder })
    }

    fn tls(&self) -> Result<Option<Tls>> {
        let [mut ca, mut certificate, mut key] =
            ["QUORATE_CA", "QUORATE_CERT", "QUORATE_KEY"].map(|name| self.path(name));
        if let Some(dir) = self.path("QUORATE_TLS_DIR") {
            ca.get_or_insert_with(|| dir.join("ca.crt"));
            // The second name is that of cert-manager. The directory of a member has neither.
            let own = ["client.crt", "tls.crt"].into_iter().map(|name| dir.join(name)).find(|file| file.exists());
            if let (None, Some(own)) = (&certificate, own) {
                key.get_or_insert_with(|| own.with_extension("key"));
                certificate = Some(own);
            }
        }
        let is_required = Tls::is_required_by(&self.text("QUORATE_TLS").unwrap_or_default())?;
        let mut tls = ca.map(|ca| Tls::new().ca_file(ca)).or_else(|| is_required.then(Tls::new));
        if let Some(certificate) = certificate {
            let key = key.unwrap_or_else(|| certificate.clone());
            tls = Some(tls.unwrap_or_default().identity_files(certificate, key));
        } else if key.is_some() {
            return Err(Error::invalid("QUORATE_KEY needs the certificate of the key; set QUORATE_CERT"));
        }
        if let Some(name) = self.text("QUORATE_SERVER_NAME") {
            tls = Some(tls.unwrap_or_default().server_name(name));
        }
        Ok(tls)
    }

    fn with_credentials(&self, builder: ClientBuilder) -> Result<ClientBuilder> {
        match (self.text("QUORATE_USER"), self.path("QUORATE_TOKEN_FILE"), self.text("QUORATE_TOKEN")) {
            (None, None, None) => Ok(builder),
            (None, Some(file), _) => Ok(builder.token_file(file)),
            (None, None, Some(token)) => Ok(builder.token(token.trim())),
            (Some(user), None, None) => self.with_user(builder, &user),
            (Some(_), ..) => Err(Error::invalid(
                "there are a user and a token; unset QUORATE_USER, or QUORATE_TOKEN and QUORATE_TOKEN_FILE",
            )),
        }
    }

    fn with_user(&self, builder: ClientBuilder, user: &str) -> Result<ClientBuilder> {
        match (self.path("QUORATE_PASSWORD_FILE"), self.text("QUORATE_PASSWORD"), user.split_once(':')) {
            (Some(file), ..) => Ok(builder.user_with_file(user, file)),
            // A variable that was filled from a file often has the end of its line.
            (None, Some(password), _) => Ok(builder.user(user, password.trim_end_matches(['\r', '\n']))),
            (None, None, Some((name, password))) => Ok(builder.user(name, password)),
            (None, None, None) => Err(Error::invalid(format!(
                "the password of {user} is missing; set QUORATE_PASSWORD_FILE or QUORATE_PASSWORD"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::login::Credentials;

    /// The names lack `QUORATE_`.
    fn builder(variables: &[(&str, &str)]) -> Result<ClientBuilder> {
        let read = |name: &str| {
            let found = variables.iter().find(|(short, _)| name.strip_prefix("QUORATE_") == Some(*short));
            found.map(|(_, value)| (*value).to_owned())
        };
        Variables(&read).builder()
    }

    #[test]
    fn the_endpoints_of_the_program_replace_those_of_the_environment() {
        for variables in [&[("ENDPOINTS", "a:1")][..], &[]] {
            assert_eq!(builder(variables).unwrap().endpoints(["b:2"]).endpoints(["c:3"]).endpoints, ["b:2", "c:3"]);
        }
    }

    #[test]
    fn an_empty_variable_counts_as_not_set() {
        let empty = builder(&[("ENDPOINTS", ""), ("AT", ""), ("CA", ""), ("USER", "")]).unwrap();
        assert_eq!(empty.endpoints, [ENDPOINT_DEFAULT]);
        assert!(empty.tls.is_none() && matches!(empty.credentials, Credentials::None));
        assert_eq!(builder(&[("ENDPOINTS", "a:1, b:2"), ("AT", "")]).unwrap().endpoints, ["a:1", "b:2"]);
    }

    #[test]
    fn an_incomplete_setting_is_refused_with_the_name_of_a_variable() {
        for (variables, advice) in [
            (&[("AT", "prod")][..], "QUORATE_ENDPOINTS"),
            (&[("AT", "prod"), ("ENDPOINTS", "a:1")], "unset it"),
            (&[("KEY", "k")], "QUORATE_CERT"),
            (&[("USER", "alice")], "QUORATE_PASSWORD"),
            (&[("USER", "alice:hunter2"), ("TOKEN", "hunter2")], "QUORATE_USER"),
        ] {
            let error = builder(variables).unwrap_err().to_string();
            assert!(error.contains(advice) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_file_wins_over_the_variable_with_the_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}from file \r\nrest").unwrap();
        let file = file.path().to_str().unwrap();
        let found = |variables: &[(&str, &str)]| match builder(variables).unwrap().credentials {
            Credentials::None => String::new(),
            Credentials::User { name, password } => format!("{name}={password}"),
            Credentials::Token(token) => format!("token={token}"),
            Credentials::Read { user, source } => {
                format!("{}={}", user.as_deref().unwrap_or("token"), source().unwrap())
            }
        };
        assert_eq!(found(&[("USER", "a"), ("PASSWORD", "p \r\n")]), "a=p ");
        assert_eq!(found(&[("USER", "a:b:c")]), "a=b:c");
        assert_eq!(found(&[("USER", "a:b"), ("PASSWORD", "p")]), "a:b=p");
        assert_eq!(found(&[("USER", "a"), ("PASSWORD", "p"), ("PASSWORD_FILE", file)]), "a=from file ");
        assert_eq!(found(&[("TOKEN", "t\n")]), "token=t");
        assert_eq!(found(&[("TOKEN", "t"), ("TOKEN_FILE", file)]), "token=from file");
    }

    #[test]
    fn a_directory_gives_the_files_that_no_variable_names() {
        let dir = tempfile::tempdir().unwrap();
        let (path, file) = (dir.path().to_str().unwrap(), |name: &str| dir.path().join(name));
        let gives = |variables: &[(&str, &str)], expected: Tls| {
            assert_eq!(format!("{:?}", builder(variables).unwrap().tls), format!("{:?}", Some(expected)));
        };
        let trusting = || Tls::new().ca_file(file("ca.crt"));
        gives(&[("TLS_DIR", path)], trusting());
        std::fs::write(file("tls.crt"), "").unwrap();
        gives(&[("TLS_DIR", path)], trusting().identity_files(file("tls.crt"), file("tls.key")));
        gives(&[("TLS_DIR", path), ("CERT", "both.pem")], trusting().identity_files("both.pem", "both.pem"));
        gives(&[("CA", "ca"), ("SERVER_NAME", "n1")], Tls::new().ca_file("ca").server_name("n1"));
    }
}
