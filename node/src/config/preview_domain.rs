//! The wildcard domain in `web.preview_url`, and the checks that keep previews apart from the web UI (X12).

use url::Url;

/// Stands for the wildcard while the URL is parsed.
const SAMPLE_LABEL: &str = "preview";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PreviewDomainError {
    #[error("it must be https://*.DOMAIN[:PORT] without a path, such as https://*.previews.example.net")]
    Malformed,
    #[error("previews need a valid web.url, where visitors sign in; set it too")]
    NoWebUrl,
    #[error("use https: over plain HTTP, browsers do not keep previews apart, except under *.localhost")]
    PlainHttp,
    #[error(
        "it shares a domain with web.url, so a preview's scripts could set cookies for the web UI; \
         use a separately registered domain, such as example.net beside example.com"
    )]
    SameSite,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PreviewDomain {
    scheme: String,
    /// The domain, with a leading dot.
    suffix: String,
    /// `None` for the scheme's default.
    port: Option<u16>,
}

/// The widest domain for which a page on `host` can set a cookie.
fn site_of(host: &str) -> &str {
    psl::domain_str(host).unwrap_or(host)
}

impl PreviewDomain {
    pub(crate) fn parse(pattern: &str, web_origin: Option<&str>) -> Result<Self, PreviewDomainError> {
        let domain = Self::from_pattern(pattern).ok_or(PreviewDomainError::Malformed)?;
        if domain.scheme == "http" && !domain.suffix.ends_with(".localhost") {
            return Err(PreviewDomainError::PlainHttp);
        }
        let web =
            web_origin.and_then(|origin| Url::parse(origin).ok()).ok_or(PreviewDomainError::NoWebUrl)?;
        let web_host = web.host_str().unwrap_or_default().trim_end_matches('.');
        let preview_host = format!("{SAMPLE_LABEL}{}", domain.suffix);
        let is_below_web = web_host != "localhost" && preview_host.ends_with(&format!(".{web_host}"));
        if is_below_web || web_host.ends_with(&domain.suffix) || site_of(web_host) == site_of(&preview_host) {
            return Err(PreviewDomainError::SameSite);
        }
        Ok(domain)
    }

    fn from_pattern(pattern: &str) -> Option<Self> {
        let (scheme, rest) = pattern.split_once("://*.")?;
        let url = Url::parse(&format!("{scheme}://{SAMPLE_LABEL}.{rest}")).ok()?;
        let host = url.domain()?;
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let domain = Self {
            scheme: url.scheme().to_owned(),
            suffix: host.strip_prefix(SAMPLE_LABEL)?.to_owned(),
            port: url.port(),
        };
        let is_origin = url.as_str() == format!("{}/", domain.origin(SAMPLE_LABEL));
        (matches!(url.scheme(), "http" | "https") && is_origin && host.split('.').all(is_label))
            .then_some(domain)
    }

    pub(crate) fn origin(&self, label: &str) -> String {
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        format!("{}://{label}{}{port}", self.scheme, self.suffix)
    }

    /// What a `Host` header has in place of the wildcard. The port does not count, because reverse proxies often drop it.
    pub(crate) fn label_of(&self, authority: &str) -> Option<String> {
        let host = authority.split(':').next()?.to_ascii_lowercase();
        host.strip_suffix(&self.suffix).map(str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use super::PreviewDomainError::{Malformed, NoWebUrl, PlainHttp, SameSite};
    use super::*;

    #[test]
    fn x12_a_domain_that_cannot_keep_previews_apart_is_refused() {
        let web = "https://farm.example.com";
        for (pattern, web, expected) in [
            ("HTTPS://*.Example.net:443/", web, Ok("https://a.example.net")),
            ("https://*.previews.test:8443", "https://farm.test:8443", Ok("https://a.previews.test:8443")),
            ("https://*.one.co.uk", "https://farm.two.co.uk", Ok("https://a.one.co.uk")),
            ("http://*.localhost:81", "http://localhost:81", Ok("http://a.localhost:81")),
            ("http://*.p.localhost", "http://127.0.0.1", Ok("http://a.p.localhost")),
            ("https://*.previews.example.com", web, Err(SameSite)),
            ("https://*.previews.example.com", "https://farm.example.com.", Err(SameSite)),
            ("https://*.farm.example.com:8443", web, Err(SameSite)),
            ("https://*.previews.farm", "https://farm", Err(SameSite)),
            ("http://*.localhost", "http://farm.localhost", Err(SameSite)),
            ("http://*.example.net", web, Err(PlainHttp)),
            ("https://*.example.net", "", Err(NoWebUrl)),
            ("https://example.net", web, Err(Malformed)),
            ("https://*.*.example.net", web, Err(Malformed)),
            ("https://*.example.com.", web, Err(Malformed)),
            ("https://*.example.net/path", web, Err(Malformed)),
            ("https://*.x@preview.example.net", web, Err(Malformed)),
            ("ftp://*.example.net", web, Err(Malformed)),
        ] {
            let origin = PreviewDomain::parse(pattern, Some(web)).map(|domain| domain.origin("a"));
            assert_eq!(origin, expected.map(str::to_owned), "{pattern} beside {web}");
        }
    }
}
