//! This node's clients of the projects' forges. A client keeps ETags and an App's token, so all callers share it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use stratavore_contributions::Setting;
use stratavore_forge::{Address, Error, Forge, Kind, Login, Result};
use stratavore_model::forge::{ForgeLogin, ForgeRecord};
use stratavore_model::{ProjectName, State};
use stratavore_proto::v1;
use stratavore_raft::Handle;

use crate::gate::{Gate, Permit};

type Client = (ForgeLogin, Arc<dyn Forge>);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Forges {
    clients: Arc<Mutex<BTreeMap<ProjectName, Client>>>,
    gate: Gate,
}

pub(crate) fn connect(_: Permit, login: &ForgeLogin) -> Result<Arc<dyn Forge>> {
    let ForgeLogin { kind, api_url, repository, git_url, app_id, secret_value, .. } = login.clone();
    let kind = Kind::parse(&kind)
        .ok_or_else(|| Error::Refused(format!("this node knows no forge of the kind {kind}")))?;
    let secret = String::from_utf8_lossy(secret_value.reveal()).into();
    let login =
        if app_id.is_empty() { Login::Token(secret) } else { Login::App { id: app_id, key_pem: secret } };
    stratavore_forge::connect(&Address { kind, api_url, repository, git_url }, &login)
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

impl Forges {
    pub(crate) fn new(gate: Gate) -> Self {
        Self { clients: Arc::default(), gate }
    }

    pub(crate) fn client(&self, forge: &ForgeRecord) -> Result<Arc<dyn Forge>> {
        let permit = self.gate.permit().map_err(|shut| Error::Unavailable(shut.with_next_step()))?;
        let mut clients = self.clients.lock();
        if let Some((_, client)) = clients.get(&forge.project).filter(|(login, _)| *login == forge.login) {
            return Ok(client.clone());
        }
        let client = connect(permit, &forge.login)?;
        clients.insert(forge.project.clone(), (forge.login.clone(), client.clone()));
        Ok(client)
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
