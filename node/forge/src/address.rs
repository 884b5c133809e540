//! Finds a forge's API from the URL of a repository.

use reqwest::Method;
use url::Url;

use crate::{Error, Result, http};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Also Forgejo.
    Gitea,
    /// Also GitHub Enterprise.
    GitHub,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Gitea => "gitea",
            Self::GitHub => "github",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        match name.trim().to_ascii_lowercase().as_str() {
            "gitea" | "forgejo" => Some(Self::Gitea),
            "github" => Some(Self::GitHub),
            _ => None,
        }
    }

    pub(crate) fn api_path(self) -> &'static str {
        match self {
            Self::Gitea => "/api/v1",
            Self::GitHub => "/api/v3",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub kind: Kind,
    pub api_url: String,
    /// `OWNER/NAME`.
    pub repository: String,
    /// For git over HTTP.
    pub git_url: String,
}

/// Asks the server what it is, without a login, unless the arguments or its name tell.
pub async fn locate(repository_url: &str, kind: Option<Kind>, api_url: Option<&str>) -> Result<Address> {
    let url = parse(repository_url.trim()).ok_or_else(no_repository)?;
    let host = url.host_str().ok_or_else(no_repository)?.to_ascii_lowercase();
    if host == "gitlab.com" {
        return Err(gitlab());
    }
    let path = url.path().trim_end_matches('/');
    let (above, name) =
        path.strip_suffix(".git").unwrap_or(path).rsplit_once('/').ok_or_else(no_repository)?;
    let (prefix, owner) = above.rsplit_once('/').ok_or_else(no_repository)?;
    let repository = format!("{owner}/{name}");
    let cloud = match host.as_str() {
        "github.com" | "www.github.com" | "ssh.github.com" => Some("github.com"),
        host => host.ends_with(".ghe.com").then_some(host),
    };
    if !is_repository(&repository) || (cloud.is_some() && !prefix.is_empty()) {
        return Err(no_repository());
    }
    if cloud.is_some() && kind == Some(Kind::Gitea) {
        return Err(Error::Refused(format!("{host} is GitHub, not Gitea")));
    }
    let api = api_url.map(checked_api_url).transpose()?;
    let usual = [Kind::Gitea, Kind::GitHub]
        .into_iter()
        .find_map(|kind| Some((kind, api.as_ref()?.strip_suffix(kind.api_path())?)));
    let site = match (cloud, usual) {
        (Some(cloud), _) => format!("https://{cloud}"),
        _ if url.scheme().starts_with("http") => format!("{}{prefix}", url.origin().ascii_serialization()),
        // An ssh URL has neither the port of the web server nor its sub-path.
        (None, Some((_, site))) => site.to_owned(),
        (None, None) => format!("https://{host}"),
    };
    let kind =
        match [kind, cloud.map(|_| Kind::GitHub), usual.map(|(kind, _)| kind)].into_iter().flatten().next() {
            Some(kind) => kind,
            None => probe(&site).await?,
        };
    let api_url = match (api.filter(|api| *api != site), cloud) {
        (Some(api), _) => api,
        (None, Some(cloud)) => format!("https://api.{cloud}"),
        (None, None) => format!("{site}{}", kind.api_path()),
    };
    Ok(Address { kind, api_url, git_url: format!("{site}/{repository}.git"), repository })
}

fn parse(text: &str) -> Option<Url> {
    if text.contains("://") {
        return Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https" | "ssh" | "git+ssh" | "git"));
    }
    let colon = text.find("]:").map(|at| at + 1).or_else(|| text.find(':'))?;
    let (host, path) = (&text[..colon], text[colon + 1..].trim_start_matches('/'));
    // One letter is a drive.
    Url::parse(&format!("ssh://{host}/{path}")).ok().filter(|_| host.len() > 1 && !host.contains('/'))
}

pub(crate) fn is_repository(text: &str) -> bool {
    let is_name = |name: &str| {
        !matches!(name, "" | "." | "..")
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    text.split_once('/').is_some_and(|(owner, name)| is_name(owner) && is_name(name))
}

/// Without a password, a query or a last slash.
pub(crate) fn checked_api_url(text: &str) -> Result<String> {
    let url = http::url(text)?;
    Ok(format!("{}{}", url.origin().ascii_serialization(), url.path().trim_end_matches('/')))
}

async fn probe(site: &str) -> Result<Kind> {
    let client = http::client(&http::url(site)?)?;
    let ask = |url: Url| http::Answer::fetch(client.request(Method::GET, url));
    let gitea = ask(http::url(&format!("{site}/api/v1/version"))?).await?;
    // The second is what a Gitea says that shows nothing without a login.
    if gitea.json().is_ok_and(|body| body["version"].is_string())
        || gitea.message().contains("Only signed in user")
    {
        return Ok(Kind::Gitea);
    }
    let github = ask(http::url(&format!("{site}/api/v3/meta"))?).await?;
    if github.headers.keys().any(|name| name.as_str().starts_with("x-github-")) {
        return Ok(Kind::GitHub);
    }
    if [&gitea, &github].iter().any(|answer| answer.header("x-gitlab-meta").is_some()) {
        return Err(gitlab());
    }
    if let Some(failed) = [&gitea, &github].iter().find(|answer| answer.status >= 500) {
        return Err(failed.error());
    }
    Err(Error::Refused(format!(
        "{site} answers like neither Gitea, Forgejo nor GitHub; check the repository's URL, or give the forge's kind and the URL of its API"
    )))
}

/// The URL is not repeated, since it may hold a password.
fn no_repository() -> Error {
    Error::Refused("the repository is not on a forge: its URL must look like https://HOST/OWNER/NAME or git@HOST:OWNER/NAME".into())
}

fn gitlab() -> Error {
    Error::Refused("GitLab is not supported; Gitea, Forgejo and GitHub are".into())
}
