//! The `web` section of the configuration: an extra port that serves the web page to browsers without a
//! client certificate, such as a phone's.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use url::Url;

use crate::config::Problem;

/// Section `web`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Web {
    /// The `ADDRESS:PORT` to bind. Without it the port is not opened.
    pub listen: Option<String>,
    /// The URL that people open, which may lead to a reverse proxy or another node. Links in notifications
    /// and QR codes begin with it.
    pub url: Option<String>,
    /// The certificate and its key, as PEM files. Without them the port speaks plain HTTP, for use behind a
    /// reverse proxy.
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
}

impl Web {
    /// `listen` as a socket address; `None` if it is absent or invalid.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.listen.as_ref()?.parse().ok()
    }

    /// `url` as browsers write it in the header `Origin`: lower case, no default port, no slash at the end.
    /// `None` if `url` is absent, or is anything but an HTTP or HTTPS origin.
    pub(crate) fn origin(&self) -> Option<String> {
        let url = Url::parse(self.url.as_ref()?).ok()?;
        let origin = url.origin().ascii_serialization();
        (matches!(url.scheme(), "http" | "https") && url.as_str() == format!("{origin}/")).then_some(origin)
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some(listen) = self.listen.as_ref().filter(|_| self.address().is_none()) {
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
            problems.push(Problem::new("web.url", "web.listen needs it: the address that browsers use"));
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
    fn the_url_is_an_origin() {
        let origin = |url: &str| Web { url: Some(url.to_owned()), ..Web::default() }.origin();
        assert_eq!(origin("HTTPS://Farm.example:443/").as_deref(), Some("https://farm.example"));
        assert_eq!(origin("http://[::1]:8080").as_deref(), Some("http://[::1]:8080"));
        for bad in ["farm.example", "ftp://a", "https://a/path", "https://u@a", "https://a?q", "https://a#f"]
        {
            assert_eq!(origin(bad), None, "{bad}");
        }
    }
}
