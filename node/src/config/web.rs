//! The `web` section of a node's configuration. It can open a port in addition to the API port. The extra port serves the web
//! page to browsers that have no client certificate, for example on a phone.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use url::Url;

use crate::config::Problem;
use crate::config::preview_domain::{PreviewDomain, PreviewDomainError};

/// The settings in the `web` section.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Web {
    /// The `ADDRESS:PORT` to bind. Without it the port is not opened.
    pub listen: Option<String>,
    /// The URL that people open in a browser. It can point to a reverse proxy or to another node. Links in notifications and QR
    /// codes begin with this URL.
    pub url: Option<String>,
    /// The wildcard URL under which each preview gets its own host name, such as `https://*.previews.example.net`.
    pub preview_url: Option<String>,
    /// The TLS certificate, as a PEM file. Without it the port speaks plain HTTP, for use behind a reverse proxy.
    pub cert_file: Option<PathBuf>,
    /// The certificate's private key, as a PEM file.
    pub key_file: Option<PathBuf>,
}

impl Web {
    /// `listen` as a socket address; `None` if it is absent or invalid.
    pub(crate) fn listen_address(&self) -> Option<SocketAddr> {
        self.listen.as_ref()?.parse().ok()
    }

    /// Returns `url` as browsers write it in the `Origin` header: in lower case, without a default port or a trailing slash.
    /// Returns `None` if `url` is absent, is not HTTP or HTTPS, or has more than a scheme, a host and a port.
    pub(crate) fn origin(&self) -> Option<String> {
        let url = Url::parse(self.url.as_ref()?).ok()?;
        let origin = url.origin().ascii_serialization();
        (matches!(url.scheme(), "http" | "https") && url.as_str() == format!("{origin}/")).then_some(origin)
    }

    pub(crate) fn preview_domain(&self) -> Result<Option<PreviewDomain>, PreviewDomainError> {
        self.preview_url.as_ref().map(|url| PreviewDomain::parse(url, self.origin().as_deref())).transpose()
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some(listen) = self.listen.as_ref().filter(|_| self.listen_address().is_none()) {
            problems.push(Problem::new(
                "web.listen",
                format!("{listen:?} is not ADDRESS:PORT, such as 0.0.0.0:8443"),
            ));
        }
        if let Some(url) = self.url.as_ref().filter(|_| self.origin().is_none()) {
            problems
                .push(Problem::new("web.url", format!("{url:?} is not https://HOST[:PORT], without a path")));
        }
        if self.listen.is_some() && self.url.is_none() {
            problems.push(Problem::new(
                "web.url",
                "set it to the URL that browsers use; it is required when web.listen is set",
            ));
        }
        if let Err(error) = self.preview_domain() {
            problems.push(Problem::new("web.preview_url", error.to_string()));
        }
        if self.cert_file.is_some() != self.key_file.is_some() {
            problems
                .push(Problem::new("web.key_file", "set both web.cert_file and web.key_file, or neither"));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_normalizes_the_url_and_rejects_anything_but_an_http_origin() {
        let origin = |url: &str| Web { url: Some(url.to_owned()), ..Web::default() }.origin();
        assert_eq!(origin("HTTPS://Farm.example:443/").as_deref(), Some("https://farm.example"));
        assert_eq!(origin("http://[::1]:8080").as_deref(), Some("http://[::1]:8080"));
        for bad_url in
            ["farm.example", "ftp://a", "https://a/path", "https://u@a", "https://a?q", "https://a#f"]
        {
            assert_eq!(origin(bad_url), None, "{bad_url}");
        }
    }
}
