//! `SecretService`: sets, removes and lists secrets. A secret's *owner* is a person or a project. When the cluster runs a program
//! for the owner, it passes the secret as an environment variable. The API never returns a secret's value.

use stratavore_model::command::SetSecret;
use stratavore_model::identity::secret;
use stratavore_model::{Command, ProjectName, Rejected, SecretBytes};
use stratavore_proto::v1::{
    ListSecretsRequest, ListSecretsResponse, Secret, SetSecretRequest, SetSecretResponse,
};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::credentials::Run;
use crate::convert::{id, provider};
use crate::error::ApiError;

impl Api {
    pub(crate) async fn set_secret(
        &self,
        caller: Authorized<Operate>,
        request: SetSecretRequest,
    ) -> Result<SetSecretResponse, ApiError> {
        if request.plain && stratavore_proto::is_placeholder_in_sandbox(&request.name) {
            let message = "that variable is a login, which is always a secret";
            return Err(Rejected::bad_argument("plain", message, "set it without --plain").into());
        }
        // A request without a value removes the secret.
        let command = Command::SetSecret(SetSecret {
            project: id::parse_optional("project", &request.project)?,
            name: request.name.clone(),
            value: request.value.map(|value| SecretBytes::new(value.into_bytes())),
            is_plain: request.plain,
        });
        let respond = |state: &stratavore_model::State, _: &_| {
            let projects = state.projects().filter(|project| caller.is_allowed(state, Some(&project.name)));
            let of_project = |project: &stratavore_model::ProjectRecord| {
                Run::new(caller.actor(), &project.name).credentials(state).withheld_keys(&request.name)
            };
            let mut withheld = Vec::from_iter(projects.flat_map(of_project));
            withheld.sort_by(|one, other| one.url.cmp(&other.url));
            withheld.dedup_by(|one, other| one.url == other.url);
            Some(SetSecretResponse { withheld })
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(command), respond).await
    }

    /// Lists the secrets of the requested project. If the request names no project, lists the caller's personal secrets and
    /// the secrets of every project in which the caller has the `Operate` permission.
    pub(crate) async fn list_secrets(
        &self,
        caller: Authorized<Operate>,
        request: ListSecretsRequest,
    ) -> Result<ListSecretsResponse, ApiError> {
        // Wait until this node's copy of the replicated state is up to date.
        self.prepare_read(None).await?;
        let requested_project: Option<ProjectName> = id::parse_optional("project", &request.project)?;
        if requested_project.is_some() {
            self.raft.read(|state| caller.require_permission(state, requested_project.as_ref()))?;
        }
        Ok(self.raft.read(|state| {
            let projects = state.projects().map(|project| Some(&project.name));
            // `None` stands for the caller's personal secrets.
            let visible_owners =
                std::iter::once(None).chain(projects.filter(|project| caller.is_allowed(state, *project)));
            let listed_owners = visible_owners
                .filter(|project| requested_project.is_none() || *project == requested_project.as_ref());
            let mut listed = ListSecretsResponse::default();
            for owner in listed_owners {
                // `holder_key` identifies the owner: the project if there is one, and otherwise the caller.
                for secret in state.secrets_of(secret::holder_key(caller.actor(), owner)) {
                    let project = owner.map(ToString::to_string).unwrap_or_default();
                    match provider::to_proto(secret, &project) {
                        Some(provider) => listed.providers.push(provider),
                        None => listed.secrets.push(Secret {
                            name: secret.name.clone(),
                            project,
                            set_at_unix_ms: id::millis_to_proto(secret.set_at),
                            plain_value: secret.is_plain.then(|| secret.text()),
                        }),
                    }
                }
            }
            listed
        }))
    }
}
