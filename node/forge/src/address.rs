//! Finds a forge's API from the URL of a repository.

use reqwest::Method;
use stratavore_outbound::AddressRule;
use url::Url;

use crate::text::Dialect;
use crate::{Error, Result, http};

const SITE_DEPTH_MAX: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Also Forgejo.
    Gitea,
    /// Also GitHub Enterprise.
    GitHub,
    GitLab,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Gitea => "gitea",
            Self::GitHub => "github",
            Self::GitLab => "gitlab",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        match name.trim().to_ascii_lowercase().as_str() {
            "gitea" | "forgejo" => Some(Self::Gitea),
            "github" => Some(Self::GitHub),
            "gitlab" => Some(Self::GitLab),
            _ => None,
        }
    }

    pub fn dialect(self) -> Dialect {
        if self == Self::GitLab { Dialect::GitLab } else { Dialect::GitHub }
    }

    pub(crate) fn api_path(self) -> &'static str {
        match self {
            Self::Gitea => "/api/v1",
            Self::GitHub => "/api/v3",
            Self::GitLab => "/api/v4",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub kind: Kind,
    pub api_url: String,
    /// `OWNER/NAME`. On GitLab, the owner can be a path of groups.
    pub repository: String,
    /// For git over HTTP.
    pub git_url: String,
}

/// Asks the server what it is, without a login, unless the arguments or its name tell.
pub async fn locate(
    repository_url: &str,
    kind: Option<Kind>,
    api_url: Option<&str>,
    rule: AddressRule,
) -> Result<Address> {
    let url = parse_repository_url(repository_url.trim()).ok_or_else(no_repository)?;
    let host = url.host_str().ok_or_else(no_repository)?.to_ascii_lowercase();
    let api = api_url.map(checked_api_url).transpose()?;
    let is_gitlab_com = ["gitlab.com", "www.gitlab.com", "altssh.gitlab.com"].contains(&host.as_str());
    if is_gitlab_com {
        return match kind {
            None | Some(Kind::GitLab) => gitlab_address(&url, "https://gitlab.com", api),
            Some(other) => Err(Error::Refused(format!("{host} is GitLab, not {}", other.name()))),
        };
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
    if !is_repository(Kind::GitHub, &repository) || (cloud.is_some() && !prefix.is_empty()) {
        return Err(no_repository());
    }
    if let Some(other) = kind.filter(|kind| cloud.is_some() && *kind != Kind::GitHub) {
        return Err(Error::Refused(format!("{host} is GitHub, not {}", other.name())));
    }
    let usual = [Kind::Gitea, Kind::GitHub, Kind::GitLab]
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
            Some(kind) => Some(kind),
            None => probe(&site, &rule).await?,
        };
    let Some(kind @ (Kind::Gitea | Kind::GitHub)) = kind else {
        let site = match usual {
            Some((_, root)) => {
                format!("{}{}", http::url(&site)?.origin().ascii_serialization(), http::url(root)?.path())
            }
            None if kind.is_some() && http::url(&site)?.path() == "/" => site,
            None => find_gitlab(&site, &rule).await?,
        };
        return gitlab_address(&url, site.trim_end_matches('/'), api);
    };
    let api_url = match (api.filter(|api| *api != site), cloud) {
        (Some(api), _) => api,
        (None, Some(cloud)) => format!("https://api.{cloud}"),
        (None, None) => format!("{site}{}", kind.api_path()),
    };
    Ok(Address { kind, api_url, git_url: format!("{site}/{repository}.git"), repository })
}

fn gitlab_address(url: &Url, site: &str, api_url: Option<String>) -> Result<Address> {
    let root = http::url(&format!("{site}/"))?;
    // An ssh URL does not have the site's path.
    let path = url.path().strip_prefix(root.path()).filter(|_| url.scheme().starts_with("http"));
    let path = path.unwrap_or_else(|| url.path()).trim_matches('/');
    let repository = path.strip_suffix(".git").unwrap_or(path).to_owned();
    let kind = Kind::GitLab;
    if !is_repository(kind, &repository) {
        return Err(no_repository());
    }
    let api_url = api_url.filter(|api| api != site).unwrap_or_else(|| format!("{site}{}", kind.api_path()));
    Ok(Address { kind, api_url, git_url: format!("{site}/{repository}.git"), repository })
}

/// Also reads `USER@HOST:PATH`. `None` for a path on the machine itself.
pub fn parse_repository_url(text: &str) -> Option<Url> {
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

pub(crate) fn is_repository(kind: Kind, text: &str) -> bool {
    let is_name = |name: &str| {
        !matches!(name, "" | "." | "..")
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let depth = text.matches('/').count();
    // On GitLab, the pages of a project lie below `/-/`.
    let has_form = if kind == Kind::GitLab { depth > 0 && !text.contains("/-/") } else { depth == 1 };
    has_form && text.split('/').all(is_name)
}

/// Without a password, a query or a last slash.
pub(crate) fn checked_api_url(text: &str) -> Result<String> {
    let url = http::url(text)?;
    Ok(format!("{}{}", url.origin().ascii_serialization(), url.path().trim_end_matches('/')))
}

/// `None` if it is neither Gitea nor GitHub.
async fn probe(site: &str, rule: &AddressRule) -> Result<Option<Kind>> {
    let client = http::checked_client(&http::url(site)?, rule).await?;
    let ask = |url: Url| http::Answer::fetch(client.request(Method::GET, url));
    let gitea = ask(http::url(&format!("{site}/api/v1/version"))?).await?;
    // The second is what a Gitea says that shows nothing without a login.
    if gitea.json().is_ok_and(|body| body["version"].is_string())
        || gitea.message().contains("Only signed in user")
    {
        return Ok(Some(Kind::Gitea));
    }
    let github = ask(http::url(&format!("{site}/api/v3/meta"))?).await?;
    if github.headers.keys().any(|name| name.as_str().starts_with("x-github-")) {
        return Ok(Some(Kind::GitHub));
    }
    [gitea, github].iter().find(|answer| answer.status >= 500).map_or(Ok(None), |failed| Err(failed.error()))
}

/// A URL does not tell where GitLab's own path ends and its groups begin. So each beginning of `site` is tried.
async fn find_gitlab(site: &str, rule: &AddressRule) -> Result<String> {
    let client = http::checked_client(&http::url(site)?, rule).await?;
    let ends = Vec::from_iter(
        site.match_indices('/').skip(2).map(|(at, _)| at).chain([site.len()]).take(SITE_DEPTH_MAX),
    );
    for end in ends {
        let answer =
            http::Answer::fetch(client.get(http::url(&format!("{}/api/v4/version", &site[..end]))?)).await?;
        if answer.status == 401 && answer.message() == "401 Unauthorized" {
            return Ok(site[..end].into());
        }
    }
    Err(Error::Refused(format!(
        "{site} answers like neither Gitea, Forgejo, GitHub nor GitLab; check the repository's URL, or give the forge's kind and the URL of its API"
    )))
}

/// The URL is not repeated, since it may hold a password.
fn no_repository() -> Error {
    Error::Refused("the repository is not on a forge: its URL must look like https://HOST/OWNER/NAME or git@HOST:OWNER/NAME".into())
}
