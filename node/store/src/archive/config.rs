//! Checks the archive's URL and options, and builds a client from them.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};

use crate::{Error, Result};

#[derive(Clone, Default, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// `s3://bucket/prefix`, `gs://…`, `az://…` or `file:///directory`.
    pub url: String,
    /// The options, named as in the crate `object_store`: `endpoint`, `region`, `access_key_id` and so on.
    pub options: Vec<(String, String)>,
}

/// Omits the values of options, which may be secrets.
impl fmt::Debug for ArchiveConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.options.iter().map(|(name, _)| name).collect();
        formatter.debug_struct("ArchiveConfig").field("url", &self.url).field("options", &names).finish()
    }
}

/// The storage provider that the URL selects, with the options parsed for that provider.
enum Service {
    Amazon(Vec<(AmazonS3ConfigKey, String)>),
    Google(Vec<(GoogleConfigKey, String)>),
    Azure(Vec<(AzureConfigKey, String)>),
}

impl ArchiveConfig {
    /// Checks the URL and the names of the options, without accessing the network or the disk.
    pub fn check(&self) -> Result<()> {
        match (self.local_directory(), self.options.first()) {
            (None, _) => self.parse().map(drop),
            (Some(_), Some((name, _))) => Err(unknown_option(name)),
            (Some(_), None) => Ok(()),
        }
    }

    /// The path of a `file://` URL, or `None` for any other URL.
    pub(super) fn local_directory(&self) -> Option<PathBuf> {
        self.url.strip_prefix("file://").filter(|path| path.starts_with('/')).map(PathBuf::from)
    }

    /// Returns the service with its options, the bucket, and the prefix within the bucket.
    fn parse(&self) -> Result<(Service, &str, Path)> {
        // The message does not repeat the URL, which might contain a password.
        let invalid_url = || {
            Error::Invalid(
                "the archive's address is not understood; write s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, \
                 az://CONTAINER/PREFIX or file:///DIRECTORY"
                    .into(),
            )
        };
        let (scheme, rest) = self.url.split_once("://").ok_or_else(invalid_url)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if crate::check_name(bucket).is_err() || prefix.contains(['?', '#']) {
            return Err(invalid_url());
        }
        let service = match scheme {
            "s3" => Service::Amazon(self.parse_options()?),
            "gs" => Service::Google(self.parse_options()?),
            "az" => Service::Azure(self.parse_options()?),
            _ => return Err(invalid_url()),
        };
        Ok((service, bucket, Path::parse(prefix).map_err(|_| invalid_url())?))
    }

    /// Parses the options' names into the key type `K` of one service.
    fn parse_options<K: FromStr>(&self) -> Result<Vec<(K, String)>> {
        let mut parsed = Vec::new();
        for (name, value) in &self.options {
            let name = name.to_ascii_lowercase();
            // Options such as `endpoint` and `endpoint_url` hold a URL. Those such as `use_fabric_endpoint` hold a boolean.
            if name.trim_end_matches("_url").ends_with("endpoint") && !name.contains("use_") {
                if !value.starts_with("http://") && !value.starts_with("https://") || value.contains(' ') {
                    return Err(Error::Invalid(format!(
                        "the archive's {name} is not a URL; write https://HOST"
                    )));
                }
                // An explicit `http://` means that the user allows plain HTTP. The option goes first, so that the user can
                // override it.
                let allow_http_key = "allow_http".parse().ok().filter(|_| value.starts_with("http://"));
                parsed.splice(..0, allow_http_key.map(|key| (key, "true".to_owned())));
            }
            parsed.push((name.parse().map_err(|_| unknown_option(&name))?, value.clone()));
        }
        Ok(parsed)
    }

    /// Builds the client. Blocks, since it reads the system's certificates.
    pub(super) fn build_client(&self) -> Result<Arc<dyn ObjectStore>> {
        if let Some(dir) = self.local_directory() {
            let files = LocalFileSystem::new_with_prefix(dir).map_err(|error| self.archive_error(&error))?;
            return Ok(Arc::new(files.with_fsync(true).with_automatic_cleanup(true)));
        }
        let (service, bucket, prefix) = self.parse()?;
        // Retry only once: the background tasks that use the client retry by themselves, and report the problem between their
        // attempts.
        let retry =
            RetryConfig { max_retries: 1, retry_timeout: Duration::from_secs(5), ..Default::default() };
        // If the options contain credentials, ignore the environment, so that two sets of credentials are never mixed.
        let has_credentials =
            self.options.iter().any(|(name, _)| name.to_ascii_lowercase().ends_with("_key"));
        macro_rules! build {
            ($builder:ty, $set_bucket:ident, $options:expr) => {{
                let mut builder = if has_credentials { <$builder>::new() } else { <$builder>::from_env() };
                for (key, value) in $options {
                    builder = builder.with_config(key, value);
                }
                let client = builder.$set_bucket(bucket).with_retry(retry).build();
                Arc::new(PrefixStore::new(client.map_err(|error| self.archive_error(&error))?, prefix))
            }};
        }
        Ok(match service {
            Service::Amazon(options) => build!(AmazonS3Builder, with_bucket_name, options),
            Service::Google(options) => build!(GoogleCloudStorageBuilder, with_bucket_name, options),
            Service::Azure(options) => build!(MicrosoftAzureBuilder, with_container_name, options),
        })
    }

    /// Converts an error of the client into a message for the operator, with secrets removed.
    pub(super) fn archive_error(&self, cause: &dyn fmt::Display) -> Error {
        let cause = cause.to_string();
        // A server's XML error repeats the request, including its access token, after the `<Message>` element. Drop that part.
        let mut cause = cause.split("</Message>").next().unwrap_or_default().replace(char::is_control, " ");
        for (name, value) in &self.options {
            let name = name.to_ascii_lowercase();
            if value.len() >= 8 && ["key", "secret", "token"].iter().any(|word| name.contains(word)) {
                cause = cause.replace(value, "…");
            }
        }
        let is_refused = cause.contains("403 Forbidden") || cause.contains("401 Unauthorized");
        let (problem, advice) = match is_refused {
            true => ("refuses the login", "check its access key and that key's permissions"),
            false => ("cannot be used", "check that it exists and can be reached"),
        };
        Error::Unavailable(format!("the archive {} {problem}: {cause:.500}; {advice}", self.url))
    }
}

fn unknown_option(name: &str) -> Error {
    Error::Invalid(format!("this kind of archive has no option {name:?}; remove it or check its spelling"))
}
