//! Decides which git servers may get a stored `GIT_TOKEN`, so that choosing a project's URL is no way to obtain one.

use std::collections::BTreeSet;

use stratavore_forge::parse_repository_url;
use stratavore_model::identity::secret::holder_key;
use stratavore_model::session::change::ChangeAction;
use stratavore_model::{Actor, Code, ProjectName, Rejected, RunnerSpec, State};
use stratavore_proto::GIT_TOKEN;

use crate::convert::repository::APPROVALS_VERSION;

/// A person's own variable with further servers for their token. A sandbox's proxy gets the complete list under this name.
pub(super) const SERVERS_VARIABLE: &str = "GIT_TOKEN_SERVERS";
/// Nobody who sets a URL can read the tokens that these receive.
const PUBLIC_SERVERS: [&str; 2] = ["github.com", "gitlab.com"];

/// `None` for a path.
fn server_of(url: &str) -> Option<String> {
    if url.is_empty() || url.starts_with('/') || url.starts_with("file:") {
        return None;
    }
    let parsed = parse_repository_url(url);
    let host = parsed.as_ref().and_then(|url| url.host_str()).unwrap_or(url);
    Some(host.trim_matches(['[', ']']).to_ascii_lowercase())
}

fn stored(state: &State, holder: String, name: &str) -> Option<String> {
    let value = state.secrets_of(holder).find(|row| row.name == name)?.text();
    (!value.is_empty()).then_some(value)
}

/// The servers that may get a person's own token in one project.
#[derive(Debug, Clone)]
pub(crate) struct TokenServers {
    own_list: Vec<String>,
    /// That of the project's URL, if an operator of the cluster has chosen it.
    approved: Option<String>,
    /// A server of the run that may not get the token.
    foreign: Option<String>,
}

impl TokenServers {
    fn decide<'a>(own_list: &str, approved_url: Option<&str>, urls: impl Iterator<Item = &'a str>) -> Self {
        let names = own_list.split([',', ' ', '\n']).filter(|name| !name.is_empty());
        let own_list = names.map(str::to_ascii_lowercase).collect();
        let servers = Self { own_list, approved: approved_url.and_then(server_of), foreign: None };
        let foreign = urls.filter_map(server_of).find(|server| !servers.allowed().contains(server.as_str()));
        Self { foreign, ..servers }
    }

    pub(crate) fn of(
        state: &State,
        person: &Actor,
        project: &ProjectName,
        spec: Option<&RunnerSpec>,
    ) -> Self {
        let repository = state.project(project).and_then(|project| project.repository.as_deref());
        let approved = repository
            .filter(|repository| repository.is_approved || !state.is_version_at_least(APPROVALS_VERSION));
        // A session keeps the URLs that its project had earlier.
        let session = spec.and_then(|spec| spec.session.as_deref());
        let urls = [
            repository.map(|repository| &repository.url),
            session.and_then(|session| session.repository.as_deref()).map(|repository| &repository.url),
            spec.and_then(RunnerSpec::publishing).map(|publishing| &publishing.url),
            match session.and_then(|session| session.run.action.as_deref()) {
                Some(ChangeAction::Fetch { url, .. }) => Some(url),
                _ => None,
            },
        ];
        Self::decide(
            &stored(state, holder_key(person, None), SERVERS_VARIABLE).unwrap_or_default(),
            approved.map(|repository| repository.url.as_str()),
            urls.into_iter().flatten().map(String::as_str),
        )
    }

    fn allowed(&self) -> BTreeSet<&str> {
        self.own_list.iter().chain(&self.approved).map(String::as_str).chain(PUBLIC_SERVERS).collect()
    }

    /// The value of [`SERVERS_VARIABLE`] for a host.
    pub(super) fn list(&self) -> String {
        Vec::from_iter(self.allowed()).join(",")
    }

    /// Whether the person's own variable `name` is kept from the run.
    pub(crate) fn withholds(&self, name: &str) -> bool {
        self.foreign.is_some() && [GIT_TOKEN, "GIT_USERNAME"].contains(&name)
    }

    pub(super) fn warning(&self, state: &State, person: &Actor, project: &ProjectName) -> Option<String> {
        let server = self.foreign.as_ref()?;
        stored(state, holder_key(person, None), GIT_TOKEN)?;
        let list = Vec::from_iter(self.own_list.iter().chain([server]).map(String::as_str)).join(",");
        let setting = stratavore_adapter::shell::quote(&format!("{SERVERS_VARIABLE}={list}"));
        Some(format!(
            "warning: your own GIT_TOKEN is not used in project {project}, because neither you nor an operator of the cluster has \
             chosen its server {server}; if the token is for that server, run `stratavore secrets set {setting} --plain`"
        ))
    }
}

fn is_other_server(former_url: &str, url: &str) -> bool {
    server_of(url).is_some_and(|server| {
        !PUBLIC_SERVERS.contains(&server.as_str()) && server_of(former_url).as_ref() != Some(&server)
    })
}

/// Refuses a URL that would send the project's token to another server than it was stored for.
pub(crate) fn check_new_url(state: &State, project: &ProjectName, url: &str) -> Result<(), Rejected> {
    let former = state.project(project).and_then(|project| project.repository.as_deref());
    if stored(state, holder_key(&Actor::System, Some(project)), GIT_TOKEN).is_none()
        || !is_other_server(former.map_or("", |repository| repository.url.as_str()), url)
    {
        return Ok(());
    }
    Err(Rejected::new(
        Code::NotAllowed,
        format!("that URL would send the GIT_TOKEN of project {project} to another server"),
        format!(
            "run `stratavore secrets remove GIT_TOKEN --project {project}` first, and store a token for the new server afterwards"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_personal_token_goes_only_to_a_server_that_its_owner_or_an_operator_has_chosen() {
        let own = "https://git.test/team/web.git";
        for (own_list, approved, urls, foreign) in [
            ("", None, "https://github.com/a/b git@gitlab.com:a/b /srv/web.git file:///srv/web", None),
            ("", None, own, Some("git.test")),
            ("", None, "https://github.com.other.test/a/b", Some("github.com.other.test")),
            ("", None, "github.com@other.test:a/b", Some("other.test")),
            ("", Some(own), "https://git.test/team/web.git ssh://git@GIT.test:2222/team/old", None),
            ("", Some(own), "https://git.test/team/web.git https://former.test/web", Some("former.test")),
            ("a.test, Git.test", None, own, None),
            ("test", None, own, Some("git.test")),
        ] {
            let servers = TokenServers::decide(own_list, approved, urls.split(' '));
            assert_eq!(servers.foreign.as_deref(), foreign, "{urls}");
            assert_eq!(servers.withholds(GIT_TOKEN), foreign.is_some(), "{urls}");
            assert!(!servers.withholds("OTHER"));
        }
    }

    #[test]
    fn a_projects_token_follows_its_url_only_on_the_same_server() {
        for (former, url, is_refused) in [
            ("https://git.test/a", "git@git.test:b", false),
            ("https://git.test/a", "https://github.com/a/b", false),
            ("https://git.test/a", "", false),
            ("https://git.test/a", "https://other.test/a", true),
            ("https://github.com/a/b", "other.test:a/b", true),
            ("", "https://other.test/a", true),
        ] {
            assert_eq!(is_other_server(former, url), is_refused, "{former} to {url}");
        }
    }
}
