//! The client of a bucket, from the `AWS_` variables and a file.
//!
//! Invariants:
//! - Without keys, the library would ask the metadata service of the cloud. That happens only for [`BucketAccess::Machine`].
//! - No error repeats a line of the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use quorate_base::config::BucketAccess;
use quorate_base::files::read_at_most;
use quorate_formats::text;

use super::http::BucketHttp;

/// A file with a hundred profiles is smaller.
const FILE_BYTES_MAX: usize = 1 << 20;
/// A request that fails at once is sent again this often, in about 1.5 s. The schedule repeats a whole backup.
const RETRIES: usize = 6;
const KEYS: [&str; 2] = ["access_key_id", "secret_access_key"];
/// With these, the library exchanges a token at the address of STS, as in Kubernetes.
const WEB_IDENTITY: [&str; 2] = ["web_identity_token_file", "role_arn"];
/// The library reads only the first name of a pair. AWS's programs take the address from the second one.
const FALLBACKS: [(&str, &str); 2] =
    [("endpoint_url_sts", "endpoint_url"), ("metadata_endpoint", "ec2_metadata_service_endpoint")];

/// By name, in lower case and without `aws_`.
type AwsValues = BTreeMap<String, String>;

pub(super) fn client(bucket: &str, access: &BucketAccess) -> Result<AmazonS3, String> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let values = values(access, variables)?;
    let mut builder = AmazonS3Builder::new();
    // Amazon demands a checksum for a bucket with Object Lock. The variable is that of its programs.
    if !values.get("request_checksum_calculation").is_some_and(|when| when.eq_ignore_ascii_case("when_required")) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (name, value) in &values {
        // The variables of AWS's own programs are unknown to the library.
        if let Ok(key) = format!("aws_{name}").parse() {
            builder = builder.with_config(key, value);
        }
    }
    let http = BucketHttp::trusting(values.get("ca_bundle").map(PathBuf::from));
    let retry = RetryConfig { max_retries: RETRIES, ..RetryConfig::default() };
    let builder = builder.with_bucket_name(bucket).with_retry(retry).with_http_connector(http);
    // Not each server has the request that deletes many objects.
    builder.with_disable_bulk_delete(true).build().map_err(|error| error.to_string())
}

fn values(access: &BucketAccess, variables: impl Iterator<Item = (String, String)>) -> Result<AwsValues, String> {
    let variables = variables.filter(|(name, _)| name.starts_with("AWS_"));
    let mut values: AwsValues = variables.filter_map(|(name, value)| entry(&name, &value)).collect();
    let has = |values: &AwsValues, names: [&str; 2]| names.iter().all(|name| values.contains_key(*name));
    let file = match access {
        BucketAccess::File(file) => Some(file.clone()),
        BucketAccess::Variables if !has(&values, KEYS) => values.get("shared_credentials_file").map(PathBuf::from),
        BucketAccess::Variables | BucketAccess::Machine => None,
    };
    if let Some(file) = file {
        let profile = values.get("profile").map_or("default", String::as_str);
        let read = read_file(&file, profile).map_err(|error| format!("{}: {error}", file.display()))?;
        if has(&read, KEYS) {
            // It belongs to the keys of the variables.
            values.remove("session_token");
        }
        values.extend(read);
    }
    if *access != BucketAccess::Machine && !has(&values, KEYS) && !has(&values, WEB_IDENTITY) {
        return Err(
            "there are no keys for the bucket; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a file \
                    with them in backup-credentials. Its value `machine` asks the metadata service of the cloud"
                .to_owned(),
        );
    }
    for (name, endpoint) in values.iter().filter(|(name, _)| name.starts_with("endpoint")) {
        let uri = endpoint.parse::<http::Uri>().ok();
        if !uri.is_some_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && !endpoint.contains('@')) {
            return Err(format!("AWS_{} is no URL such as https://s3.example:9000", name.to_ascii_uppercase()));
        }
    }
    for (name, fallback) in FALLBACKS {
        if let Some(value) = values.get(fallback).cloned() {
            values.entry(name.to_owned()).or_insert(value);
        }
    }
    Ok(values)
}

fn read_file(file: &Path, profile: &str) -> Result<AwsValues, String> {
    let bytes = std::fs::File::open(file)
        .and_then(|file| read_at_most(file, FILE_BYTES_MAX))
        .map_err(|error| error.to_string())?
        .ok_or("the file has more than 1 MiB; name the file with the keys")?;
    let text = text::decode(&bytes).map_err(|fault| fault.to_string())?;
    parse(&text::with_line_feeds(text), profile)
}

/// Reads lines of variables, or one profile of a file of AWS's programs.
fn parse(text: &str, profile: &str) -> Result<AwsValues, String> {
    let (mut values, mut counts) = (AwsValues::new(), true);
    for (index, line) in text.lines().map(|line| line.split(" #").next().unwrap_or(line).trim()).enumerate() {
        if let Some(section) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            counts = section.trim().trim_start_matches("profile ") == profile;
        } else if counts && !line.is_empty() && !line.starts_with(['#', ';']) {
            let pair = line.trim_start_matches("export ").split_once('=');
            let (name, value) = pair.ok_or_else(|| format!("line {}: write NAME=VALUE", index + 1))?;
            values.extend(entry(name, value));
        }
    }
    if values.is_empty() { Err(format!("it has no values for the profile {profile:?}")) } else { Ok(values) }
}

/// `None`: the value is empty. A secret of Kubernetes often ends with a line feed.
fn entry(name: &str, value: &str) -> Option<(String, String)> {
    let (name, value) = (name.trim().to_ascii_lowercase(), value.trim().trim_matches(['"', '\'']));
    (!value.is_empty()).then(|| (name.trim_start_matches("aws_").to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(access: &BucketAccess, variables: &[(&str, &str)]) -> Result<AwsValues, String> {
        values(access, variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
    }

    #[test]
    fn a_file_is_read_as_people_write_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let access = BucketAccess::File(file.path().to_owned());
        for text in [
            "AWS_ACCESS_KEY_ID=id # for tests\nAWS_SECRET_ACCESS_KEY=a=b\n",
            "\u{feff}# keys\r\nexport AWS_ACCESS_KEY_ID=\"id\"\r\nexport AWS_SECRET_ACCESS_KEY='a=b'",
            "[default]\naws_access_key_id = id\naws_secret_access_key = a=b\n[other]\naws_access_key_id = other",
        ] {
            std::fs::write(file.path(), text).unwrap();
            let values = of(&access, &[("AWS_ACCESS_KEY_ID", "old"), ("AWS_SESSION_TOKEN", "old")]).unwrap();
            assert_eq!(values.into_values().collect::<Vec<_>>(), ["id", "a=b"], "{text}");
        }
        assert!(of(&access, &[("AWS_PROFILE", "third")]).unwrap_err().ends_with("the profile \"third\""));
        std::fs::write(file.path(), "\nhunter2").unwrap();
        assert!(of(&access, &[]).unwrap_err().ends_with("line 2: write NAME=VALUE"));
    }

    #[test]
    fn the_common_endpoint_counts_for_a_role_unless_sts_has_its_own() {
        let variables = [
            ("AWS_ENDPOINT_URL", "http://all"),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://machine"),
            ("AWS_ENDPOINT_URL_STS", "http://sts"),
        ];
        let value = |count: usize, name: &str| of(&BucketAccess::Machine, &variables[..count]).unwrap()[name].clone();
        assert_eq!(value(1, "endpoint_url_sts"), "http://all");
        assert_eq!(value(2, "metadata_endpoint"), "http://machine");
        assert_eq!(value(3, "endpoint_url_sts"), "http://sts");
    }

    #[test]
    fn only_a_setting_allows_the_metadata_service() {
        let half = [("AWS_ACCESS_KEY_ID", ""), ("AWS_ROLE_ARN", "a"), ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/b")];
        for variables in [&[][..], &half] {
            assert!(of(&BucketAccess::Variables, variables).unwrap_err().contains("no keys"));
            assert!(of(&BucketAccess::Machine, variables).is_ok());
        }
    }
}
