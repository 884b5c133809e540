//! The `embeddings` section of the configuration: the service that turns text into vectors, with which similar sessions are found
//! by meaning. Without it they are found by their words.

use serde::{Deserialize, Serialize};
use url::Url;

use crate::config::Problem;
use crate::config::database::Postgresql;
use crate::config::secret::Secret;

/// Section `embeddings`. It is in use when `url` is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Embeddings {
    /// The whole URL of an endpoint that speaks OpenAI's `/v1/embeddings`.
    pub url: String,
    pub model: String,
    /// Sent as a bearer token, unless it is empty.
    pub api_key: Secret,
}

impl Embeddings {
    pub(crate) fn is_configured(&self) -> bool {
        !self.url.is_empty()
    }

    pub(crate) fn validate(&self, postgresql: &Postgresql) -> Vec<Problem> {
        if !self.is_configured() {
            return Vec::new();
        }
        let url_problem =
            match Url::parse(&self.url).ok().filter(|url| matches!(url.scheme(), "http" | "https")) {
                None => Some("it is not a URL like http://127.0.0.1:8080/v1/embeddings"),
                Some(url) if !url.username().is_empty() || url.password().is_some() => {
                    Some("it contains a login, which `config show` would print; use embeddings.api_key")
                }
                Some(_) if !postgresql.is_configured() => {
                    Some("the vectors are kept in Postgres, so database.postgresql.host must be set too")
                }
                Some(_) => None,
            };
        let problems = [
            url_problem.map(|message| Problem::new("embeddings.url", message)),
            self.model.is_empty().then(|| Problem::new("embeddings.model", "it is empty")),
        ];
        problems.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_needs_a_plain_url_a_model_and_postgres() {
        let problems = |url: &str, model: &str, host: Option<&str>| {
            let embeddings = Embeddings { url: url.into(), model: model.into(), ..Embeddings::default() };
            let postgresql = Postgresql { host: host.map(Into::into), ..Postgresql::default() };
            format!("{:?}", embeddings.validate(&postgresql))
        };
        assert_eq!(problems("http://127.0.0.1/v1/embeddings", "m", Some("db")), "[]");
        assert!(problems("127.0.0.1:8080", "m", Some("db")).contains("not a URL"));
        assert!(problems("http://me:hunter2@127.0.0.1/", "m", Some("db")).contains("embeddings.api_key"));
        assert!(problems("http://127.0.0.1/", "", Some("db")).contains("embeddings.model"));
        assert!(problems("http://127.0.0.1/", "m", None).contains("database.postgresql.host"));
    }
}
