//! Reads the private files that hold credentials and the encryption key. No error quotes their contents.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use cluster::backup::Service;
use sha2::{Digest as _, Sha256};

use crate::error::Error;

/// A digest by which members can compare their keys.
pub fn key_fingerprint(file: &str, salt: u64) -> Result<String, Error> {
    Ok(hex::encode(Sha256::digest(format!("{salt} {}", key(file)?.unwrap_or_default()))))
}

pub(super) fn key(file: &str) -> Result<Option<String>, Error> {
    if file.is_empty() {
        return Ok(None);
    }
    let text = read_private(file).map_err(|why| Error::KeyFile(file.into(), why))?;
    let key = text.trim();
    if key.is_empty() || key.contains(char::is_control) {
        return Err(Error::KeyFile(file.into(), "it must contain only the passphrase, on one line".into()));
    }
    Ok(Some(key.into()))
}

pub(super) fn read_private(file: &str) -> Result<String, String> {
    let metadata = std::fs::metadata(file).map_err(|e| e.to_string())?;
    // The group may read it, because Kubernetes grants access to a secret that way.
    if !metadata.is_file() || metadata.mode() & 0o007 != 0 {
        return Err("it must be a regular file that other users cannot access (chmod 600)".into());
    }
    text_file::read(Path::new(file)).map_err(|e| e.to_string())
}

/// The pgBackRest option that authenticates with the pod's cloud identity if `environment` provides one, and
/// otherwise with the host's.
pub(super) fn identity(service: &Service, environment: &[(String, String)]) -> (&'static str, String) {
    let has = |name: &str| environment.iter().any(|(set, _)| set == name);
    let (option, value) = match service {
        Service::S3 { .. } if has("AWS_WEB_IDENTITY_TOKEN_FILE") => ("repo1-s3-key-type", "web-id"),
        Service::S3 { .. } if has("AWS_CONTAINER_CREDENTIALS_FULL_URI") => ("repo1-s3-key-type", "pod-id"),
        Service::S3 { .. } => ("repo1-s3-key-type", "auto"),
        Service::Azure { .. } => ("repo1-azure-key-type", "auto"),
        Service::Google => ("repo1-gcs-key-type", "auto"),
    };
    (option, value.into())
}

/// Converts the `text` of a credentials file to pgBackRest options. For Google Cloud, pgBackRest reads the
/// file at `path` itself.
pub(super) fn parse_credentials(
    service: &Service,
    text: &str,
    path: String,
) -> Result<Vec<(&'static str, String)>, String> {
    let required = |name| variable(text, name)?.ok_or_else(|| format!("it has no line {name}=VALUE"));
    match service {
        Service::S3 { .. } => {
            let mut options = vec![
                ("repo1-s3-key", required("AWS_ACCESS_KEY_ID")?),
                ("repo1-s3-key-secret", required("AWS_SECRET_ACCESS_KEY")?),
            ];
            options.extend(variable(text, "AWS_SESSION_TOKEN")?.map(|token| ("repo1-s3-token", token)));
            Ok(options)
        }
        Service::Azure { .. } => {
            match (variable(text, "AZURE_STORAGE_KEY")?, variable(text, "AZURE_STORAGE_SAS_TOKEN")?) {
                (Some(key), None) => Ok(vec![("repo1-azure-key", key)]),
                // pgBackRest would quote a malformed token in its error.
                (None, Some(token)) if token.split('&').all(|pair| pair.matches('=').count() == 1) => {
                    Ok(vec![("repo1-azure-key-type", "sas".into()), ("repo1-azure-key", token)])
                }
                _ => Err("it must set either AZURE_STORAGE_KEY or a valid AZURE_STORAGE_SAS_TOKEN".into()),
            }
        }
        Service::Google => {
            let key: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
            if key["type"] == "external_account" {
                return Ok(vec![("repo1-gcs-key-type", "web-id".into()), ("repo1-gcs-key", path)]);
            }
            if !["client_email", "private_key", "token_uri"].iter().all(|field| key[field].is_string()) {
                return Err(
                    "it must be the JSON key of a service account, or the credentials of an external account"
                        .into(),
                );
            }
            Ok(vec![("repo1-gcs-key", path)])
        }
    }
}

fn variable(text: &str, name: &str) -> Result<Option<String>, String> {
    let pairs =
        text.split(['\n', '\r']).filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
    let mut values = pairs
        .filter(|(set, _)| set.trim().eq_ignore_ascii_case(name))
        .map(|(_, value)| bare_value(value.trim()))
        .filter(|value| !value.is_empty());
    match (values.next(), values.next()) {
        (value, None) => Ok(value.map(String::from)),
        (_, Some(_)) => Err(format!("it sets {name} more than once")),
    }
}

/// Removes the quotes and a trailing comment.
fn bare_value(value: &str) -> &str {
    let quoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.split_once(quote));
    let split = quoted.or_else(|| value.split_once(" #")).or_else(|| value.split_once("\t#"));
    split.map_or(value, |(bare, _)| bare.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_account_selects_workload_identity_federation() {
        let options =
            parse_credentials(&Service::Google, r#"{"type": "external_account"}"#, "/key".into()).unwrap();
        assert_eq!(options, [("repo1-gcs-key-type", "web-id".into()), ("repo1-gcs-key", "/key".into())]);
    }

    const S3: Service = Service::S3 { region: String::new() };

    #[test]
    fn credentials_are_parsed_and_never_quoted_in_errors() {
        let pair = |id: &str, secret: &str| {
            Ok(vec![("repo1-s3-key", id.into()), ("repo1-s3-key-secret", secret.into())])
        };
        let text = "# backups\r\nexport AWS_ACCESS_KEY_ID=\"id\"\r\naws_secret_access_key = hidden=\r\n";
        assert_eq!(parse_credentials(&S3, text, String::new()), pair("id", "hidden="));
        let commented = "AWS_ACCESS_KEY_ID=i#d  # new\rAWS_SECRET_ACCESS_KEY='a #b' # c";
        assert_eq!(parse_credentials(&S3, commented, String::new()), pair("i#d", "a #b"));
        for service in [S3, Service::Azure { account: String::new() }, Service::Google] {
            for bad in
                ["hidden", "AWS_ACCESS_KEY_ID=hidden", "AZURE_STORAGE_SAS_TOKEN=hidden", &text.repeat(2)]
            {
                assert!(!parse_credentials(&service, bad, String::new()).unwrap_err().contains("hidden"));
            }
        }
    }

    #[test]
    fn the_identity_of_a_pod_takes_precedence_over_that_of_its_host() {
        let chosen = |name: &str| identity(&S3, &[(name.into(), "x".into())]).1;
        assert_eq!(
            ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI", "PATH"].map(chosen),
            ["web-id", "pod-id", "auto"]
        );
    }
}
