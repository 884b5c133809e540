//! The repositories that get a session's git token, and the settings that send git's requests for them to the proxy.

use std::collections::BTreeSet;

use serde_json::Value;

use super::PORT;
use crate::egress::rules::Target;

/// Git looks for a login only where the proxy adds none. This helper has none either, but says why.
const EXPLAINING_HELPER: &str = "!f() { [ $1 != get ] || echo 'Stratavore: this repository gets no token; a person can add it with \
    `stratavore projects set PROJECT --remote URL`, and start the session again' >&2; }; f";

/// A web server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) scheme: &'static str,
    pub(super) target: Target,
}

impl Origin {
    pub(super) fn of(uri: &http::Uri) -> Option<Self> {
        let scheme = ["http", "https"].into_iter().find(|scheme| uri.scheme_str() == Some(scheme))?;
        Some(Self { scheme, target: Target::of(uri)? })
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}", self.scheme, self.target.authority(self.scheme))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Remote {
    /// As the repository's configuration or the project's list has it, without `.git`.
    written: String,
    /// Over HTTP or HTTPS.
    pub(super) url: String,
    pub(super) origin: Origin,
    /// Such as `team/web`.
    path: String,
}

/// The host and the path of an ssh URL, in either of git's two forms.
fn split_ssh(url: &str) -> Option<(&str, &str)> {
    let (authority, path) = match url.split_once("://") {
        Some(("ssh" | "git+ssh", rest)) => rest.split_once('/')?,
        Some(_) => return None,
        None => url
            .split_once(':')
            .filter(|(authority, path)| !authority.contains('/') && !path.starts_with(':'))?,
    };
    Some((authority.rsplit('@').next()?.split(':').next()?, path.trim_start_matches('/')))
}

fn without_suffix(path: &str) -> &str {
    path.trim_matches('/').trim_end_matches(".git")
}

/// The URL at which a token serves for an ssh remote. `None` for any other.
pub(crate) fn over_http(url: &str, listed: &[String]) -> Option<String> {
    let is_it = |remote: &Remote| split_ssh(url).is_some() && url.starts_with(&remote.written);
    resolve(&[url.into()], listed).into_iter().next().filter(is_it).map(|remote| remote.url)
}

/// An ssh remote is reached at a listed URL with the same host and path, or else over HTTPS.
pub(crate) fn resolve(pinned: &[String], listed: &[String]) -> Vec<Remote> {
    let all = || pinned.iter().chain(listed).filter(|url| !url.contains(char::is_control));
    let resolve_one = |written: &String| {
        let Some((host, path)) = split_ssh(written) else { return Remote::parse(written) };
        let is_same = |other: &Remote| {
            other.origin.target.host.eq_ignore_ascii_case(host) && other.path == without_suffix(path)
        };
        let same = all().filter_map(|url| Remote::parse(url)).find(is_same);
        let remote = same.or_else(|| Remote::parse(&format!("https://{host}/{path}")))?;
        Some(Remote { written: without_suffix(written).into(), ..remote })
    };
    all().filter_map(resolve_one).collect()
}

impl Remote {
    fn parse(url: &str) -> Option<Self> {
        let uri = url.parse().ok()?;
        Some(Self {
            written: without_suffix(url).into(),
            url: url.trim_end_matches('/').into(),
            origin: Origin::of(&uri)?,
            path: without_suffix(uri.path()).into(),
        })
    }

    /// The URL without a login that it may have.
    pub(crate) fn location(&self) -> String {
        format!("{}/{}", self.origin, self.path)
    }

    /// Forges ignore the case of letters.
    pub(super) fn is_same_repository(&self, other: &Self) -> bool {
        self.origin == other.origin && self.path.eq_ignore_ascii_case(&other.path)
    }

    /// What follows this repository in a request's path. Forges ignore the case of letters.
    pub(super) fn call_in<'a>(&self, path: &'a str) -> Option<&'a str> {
        let (repository, rest) = path.trim_start_matches('/').split_at_checked(self.path.len())?;
        let rest = rest.strip_prefix(".git").unwrap_or(rest);
        let is_whole = repository.is_empty() || rest.starts_with('/');
        (is_whole && repository.eq_ignore_ascii_case(&self.path)).then(|| rest.trim_start_matches('/'))
    }

    /// The sections of git's configuration for the remote with this number. `tls` are the lines that make git trust the proxy.
    pub(super) fn sections(&self, number: usize, tls: &str) -> BTreeSet<String> {
        let Self { origin, path, .. } = self;
        let host = &origin.target.host;
        let mut sections = BTreeSet::new();
        // A sandbox has no ssh key, and dependencies and submodules are often written in these ways.
        let mut spellings = vec![
            format!("git@{host}:{path}"),
            format!("ssh://git@{host}/{path}"),
            format!("git+ssh://git@{host}/{path}"),
        ];
        spellings.extend(split_ssh(&self.written).map(|_| self.written.clone()));
        // Inside, these names mean the sandbox, and git asks no proxy about them.
        let url = if ["localhost", "127.0.0.1", "::1"].contains(&host.as_str()) {
            spellings.push(self.written.clone());
            format!("http://127.0.0.1:{PORT}/remote/{number}/{path}")
        } else {
            // Git LFS looks for certificates by the server alone.
            sections.insert(format!("[http \"{origin}\"]\nproxy = http://127.0.0.1:{PORT}\n{tls}"));
            sections
                .insert(format!("[credential \"{origin}\"]\nhelper = {}\n", Value::from(EXPLAINING_HELPER)));
            format!("{origin}/{path}")
        };
        let rewrite = |spelling: String| {
            format!("[url {}]\ninsteadOf = {}\n", Value::from(url.as_str()), Value::from(spelling))
        };
        sections.extend(spellings.into_iter().map(rewrite));
        sections
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_remote_is_reached_over_http_and_a_local_one_not_at_all() {
        let listed = "http://git.test:3000/team/web.git";
        let pinned = [
            "git@git.test:team/web.git",
            "ssh://git@hub.test:2222/a/b",
            "https://hub.test/c/",
            "/srv/web.git",
            "ext::sh -c x",
            "file:///a",
        ];
        let found = resolve(&pinned.map(String::from), &[listed.into()]);
        let urls = [listed, "https://hub.test/a/b", "https://hub.test/c", listed];
        assert_eq!(Vec::from_iter(found.iter().map(|remote| remote.url.as_str())), urls);
    }

    #[test]
    fn x5_a_remote_is_a_whole_repository() {
        let remote = Remote::parse("https://hub.test/team/web.git").unwrap();
        for path in ["/team/web.git/info/refs", "/team/web/info/refs", "/Team/Web//info/refs"] {
            assert_eq!(remote.call_in(path), Some("info/refs"), "{path}");
        }
        for path in [
            "/team/web-ui.git/info/refs",
            "/team/web.github.io/info/refs",
            "/team/web.wiki.git/info/refs",
            "/team",
            "/x/team/web/info/refs",
        ] {
            assert_eq!(remote.call_in(path), None, "{path}");
        }
    }
}
