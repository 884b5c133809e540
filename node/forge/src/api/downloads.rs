//! Fetches logs and attachments, which forges keep in stores that must not get the token.

use stratavore_settings::address::is_public;
use url::Url;

use super::{Api, Request};
use crate::http::{self, Answer, REDIRECTS};
use crate::{Error, Kind, Log, Result, text};

impl Api {
    pub(crate) async fn job_log(&self, job: u64, bytes_max: usize) -> Result<Log> {
        let path = if self.kind == Kind::GitLab {
            format!("/jobs/{job}/trace")
        } else {
            format!("/actions/jobs/{job}/logs")
        };
        let mut answer = self.ask(&path, &Request::GetEnd(bytes_max)).await?;
        for _ in 0..REDIRECTS {
            let Some(url) =
                answer.redirect().filter(|url| ["https", answer.url.scheme()].contains(&url.scheme()))
            else {
                break;
            };
            answer =
                Answer::fetch_end(http::checked_client(&url, &self.rule).await?.get(url), bytes_max).await?;
        }
        match answer.status {
            200..300 => answer.into_log(bytes_max).await,
            404 | 410 => Err(Error::Gone(format!("the log of job {job} is deleted"))),
            status => {
                Err(Error::Unavailable(format!("the store of the forge's logs answers with status {status}")))
            }
        }
    }

    /// The path of a link below the forge's site, if it leads there.
    pub(crate) fn path_on_site(&self, link: &str) -> Option<String> {
        let site = http::url(&format!("{}/", self.site)).ok()?;
        let url = site.join(link).ok().filter(|url| url.origin() == site.origin())?;
        Some(
            url.path().strip_prefix(site.path()).unwrap_or_else(|| url.path().trim_start_matches('/')).into(),
        )
    }

    /// `url` is from [`crate::Forge::attachment_url`]. Only the first request has the token, and only if it goes to the forge's site.
    pub(crate) async fn download(&self, url: Option<&str>, bytes_max: usize) -> Result<Vec<u8>> {
        let mut url =
            http::url(url.ok_or_else(|| {
                Error::Refused("it is not an attachment on the forge's own servers".into())
            })?)?;
        let mut token = Some(self.token().await?);
        for _ in 0..REDIRECTS {
            let is_on_site = self.path_on_site(url.as_str()).is_some();
            let client = if is_on_site {
                http::checked_client(&url, &self.rule).await?
            } else {
                public_client(&url).await?
            };
            let mut request = client.get(url.clone());
            if let Some(token) = token.take().filter(|_| is_on_site) {
                request = request.bearer_auth(token);
            }
            let answer = Answer::fetch_at_most(request, bytes_max).await?;
            // Forges serve no attachment as a page, so this one asks for a login.
            let is_page = answer.header("content-type").is_some_and(|kind| kind.starts_with("text/html"))
                && answer.header("content-disposition").is_none();
            match (answer.redirect(), answer.status) {
                (Some(next), _) => url = http::url(next.as_str())?,
                (None, 200) if !is_page => return Ok(answer.body.into()),
                (None, 200 | 401 | 403 | 404 | 410) => {
                    return Err(Error::Gone("the forge does not have it, or hides it from the bot".into()));
                }
                (None, status) => {
                    return Err(Error::Unavailable(format!("the forge answers with status {status}")));
                }
            }
        }
        Err(Error::Unavailable("the forge redirects in a circle".into()))
    }
}

impl Answer {
    pub(crate) async fn into_log(self, bytes_max: usize) -> Result<Log> {
        let convert = move || Log {
            is_cut: self.body.len() >= bytes_max,
            text: text::plain(&String::from_utf8_lossy(&self.body)),
        };
        tokio::task::spawn_blocking(convert).await.map_err(|error| Error::Unavailable(error.to_string()))
    }
}

/// A client that connects only to the addresses which have been checked here (rule X3).
async fn public_client(url: &Url) -> Result<reqwest::Client> {
    let host = url.host_str().unwrap_or_default();
    let found = tokio::net::lookup_host(format!("{host}:0"))
        .await
        .map_err(|_| Error::Unavailable(format!("the name {host} cannot be resolved")))?;
    let addresses = Vec::from_iter(found);
    if addresses.is_empty() || !addresses.iter().all(|address| is_public(address.ip())) {
        return Err(Error::Refused(format!("the forge redirects to {host}, which is no public address")));
    }
    http::builder(url).resolve_to_addrs(host, &addresses).build().map_err(http::unavailable)
}
