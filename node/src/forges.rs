//! This node's clients of the projects' forges. A client keeps ETags and an App's token, so all callers share it.
//!
//! Also decides which addresses a project's forge and repository may have when this node calls them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use stratavore_checkpoint::{PinnedServer, Remote};
use stratavore_contributions::Setting;
use stratavore_contributions::referred::Threads;
use stratavore_forge::{Address, Error, Forge, Kind, Login, Result, parse_repository_url};
use stratavore_model::forge::{ForgeLogin, ForgeRecord};
use stratavore_model::{ProjectName, State};
use stratavore_outbound::{AddressError, AddressRule, Reach, port_of};
use stratavore_proto::v1;
use stratavore_raft::Handle;

use crate::convert::repository::APPROVALS_VERSION;
use crate::gate::{Gate, Permit};

type Client = (ForgeLogin, AddressRule, Arc<dyn Forge>);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Forges {
    clients: Arc<Mutex<BTreeMap<ProjectName, Client>>>,
    gate: Gate,
    raft: Handle,
    trusted_servers: Vec<String>,
}

pub(crate) fn connect(_: Permit, login: &ForgeLogin, rule: AddressRule) -> Result<Arc<dyn Forge>> {
    let ForgeLogin { kind, api_url, repository, git_url, app_id, secret_value, .. } = login.clone();
    let kind = Kind::parse(&kind)
        .ok_or_else(|| Error::Refused(format!("this node knows no forge of the kind {kind}")))?;
    let secret = String::from_utf8_lossy(secret_value.reveal()).into();
    let login =
        if app_id.is_empty() { Login::Token(secret) } else { Login::App { id: app_id, key_pem: secret } };
    stratavore_forge::connect(&Address { kind, api_url, repository, git_url }, &login, rule)
}

/// Git resolves names itself, so it gets the checked addresses unless the rule trusts the server.
async fn pin(url: &str, rule: &AddressRule) -> std::result::Result<Option<PinnedServer>, AddressError> {
    let Some(url) = parse_repository_url(url) else {
        // A path is on the node's own disk.
        return if rule.is_operator { Ok(None) } else { Err(AddressError::Private) };
    };
    if rule.reach(&url) == Reach::Private {
        return Ok(None);
    }
    let addresses = Reach::Public.addresses(&url).await?;
    Ok(Some(PinnedServer { host: url.host_str().unwrap_or_default().into(), port: port_of(&url), addresses }))
}

/// Whether a forge's API is on the web server that the repository's URL names.
pub(crate) fn is_on_server_of(api_url: &str, repository_url: &str) -> bool {
    let (Some(api), Some(repository)) = (parse_repository_url(api_url), parse_repository_url(repository_url))
    else {
        return false;
    };
    if repository.scheme().starts_with("http") {
        api.origin() == repository.origin()
    } else {
        api.scheme() == "https" && api.port().is_none() && api.host_str() == repository.host_str()
    }
}

pub(crate) fn setting(state: &State, project: &ProjectName) -> Option<Setting> {
    let forge = state.forge(project)?;
    Some(Setting {
        forge: forge.with_current_links(state),
        base_branch: forge.base_branch(state).into(),
        leavers: forge.leavers(state),
        web_url: None,
        preview_links: None,
    })
}

pub(crate) fn threads_of(spec: &stratavore_model::RunnerSpec) -> Threads {
    spec.session.as_ref().map(|session| Threads::of_spec(&session.threads)).unwrap_or_default()
}

impl Forges {
    pub(crate) fn new(gate: Gate, raft: Handle, trusted_servers: &[String]) -> Self {
        Self { clients: Arc::default(), gate, raft, trusted_servers: trusted_servers.into() }
    }

    /// The rule for the project's repository and forge.
    pub(crate) fn rule(&self, project: &ProjectName) -> AddressRule {
        let is_operator = self.raft.read(|state| {
            let repository = state.project(project).and_then(|project| project.repository.as_ref());
            repository.is_some_and(|repository| repository.is_approved)
                || !state.is_version_at_least(APPROVALS_VERSION)
        });
        AddressRule { is_operator, trusted_servers: self.trusted_servers.clone() }
    }

    pub(crate) fn client(&self, forge: &ForgeRecord) -> Result<Arc<dyn Forge>> {
        let permit = self.gate.permit().map_err(|shut| Error::Unavailable(shut.with_next_step()))?;
        let rule = self.rule(&forge.project);
        let mut clients = self.clients.lock();
        if let Some((login, known_rule, client)) = clients.get(&forge.project)
            && (login, known_rule) == (&forge.login, &rule)
        {
            return Ok(client.clone());
        }
        let client = connect(permit, &forge.login, rule.clone())?;
        clients.insert(forge.project.clone(), (forge.login.clone(), rule, client.clone()));
        Ok(client)
    }

    /// The project's repository at `url`, as git on this node may use it now.
    pub(crate) async fn remote(
        &self,
        project: &ProjectName,
        url: String,
        login: Option<(String, String)>,
    ) -> Result<Remote> {
        // The URL may have been read before the project changed, and an approval does not cover a former URL.
        let is_current = |state: &State| {
            let repository = state.project(project).and_then(|project| project.repository.as_ref());
            state.forge(project).is_some_and(|forge| forge.login.git_url == url)
                || repository.is_some_and(|repository| repository.url == url)
        };
        let mut rule = self.rule(project);
        rule.is_operator &= self.raft.read(is_current);
        let pinned = Box::pin(pin(&url, &rule)).await.map_err(|error| {
            Error::Unavailable(format!(
                "the nodes do not call the repository: {error}; an operator confirms it with `stratavore projects set {project} --repo URL`"
            ))
        })?;
        Ok(Remote { url, login, pinned, ..Remote::default() })
    }

    /// The login with which hosts fetch. `None` if the project has no forge, or that gives no token now; git then says what is wrong.
    pub(crate) async fn fetch_login(&self, raft: &Handle, project: &ProjectName) -> Option<v1::GitLogin> {
        let client = self.client(&raft.read(|state| state.forge(project).cloned())?).ok()?;
        let login = client
            .git_login(false)
            .await
            .inspect_err(|error| tracing::warn!(%project, %error, "the forge gives no token for git"));
        login.ok().map(|(username, token)| v1::GitLogin { username, token })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// None of these URLs needs a name server, and nothing is called.
    #[tokio::test]
    async fn git_gets_a_path_or_a_private_server_only_from_an_operator() {
        for url in [
            "/srv/git/web.git",
            "file:///srv/git/web.git",
            "http://127.0.0.1:3000/o/web.git",
            "git@10.0.0.5:o/web.git",
            "ssh://git@localhost:2222/o/web.git",
            "git://[::1]/web.git",
        ] {
            assert_eq!(pin(url, &AddressRule::default()).await, Err(AddressError::Private), "{url}");
            assert_eq!(pin(url, &AddressRule::OPERATOR).await, Ok(None), "{url}");
        }
        let pinned = pin("git@203.0.113.7:o/web.git", &AddressRule::default()).await.unwrap().unwrap();
        assert_eq!((pinned.port, pinned.addresses), (22, vec![[203, 0, 113, 7].into()]));
    }

    #[test]
    fn an_approved_repository_covers_only_the_api_on_its_own_server() {
        for (repository, api, expected) in [
            ("http://git.invalid:3000/o/web.git", "http://git.invalid:3000/api/v1", true),
            ("git@git.invalid:o/web.git", "https://git.invalid/api/v4", true),
            ("http://git.invalid:3000/o/web.git", "http://git.invalid:5432/api/v1", false),
            ("git@git.invalid:o/web.git", "https://git.invalid:8200/api/v4", false),
            ("git@git.invalid:o/web.git", "https://other.invalid/api/v4", false),
        ] {
            assert_eq!(is_on_server_of(api, repository), expected, "{repository} {api}");
        }
    }
}
