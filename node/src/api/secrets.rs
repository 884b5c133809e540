//! `SecretService`: sets, removes and lists secrets, which runners receive as environment variables. A secret belongs to a person or to a
//! project. The API never returns a secret's value.

use stratavore_model::command::SetSecret;
use stratavore_model::{Command, ProjectName, SecretBytes, secret};
use stratavore_proto::v1::{
    ListSecretsRequest, ListSecretsResponse, Secret, SetSecretRequest, SetSecretResponse,
};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;
use crate::convert::id;

impl Api {
    pub(crate) async fn set_secret(
        &self,
        who: Authorized<Operate>,
        request: SetSecretRequest,
    ) -> Result<SetSecretResponse, ApiError> {
        // A request without a value removes the secret.
        let command = Command::SetSecret(SetSecret {
            project: id::parse_optional("project", &request.project)?,
            name: request.name,
            value: request.value.map(|value| SecretBytes::new(value.into_bytes())),
        });
        self.mutate(&who, &request.request_id, self.if_finalized(command), |_, _| Some(SetSecretResponse {}))
            .await
    }

    /// Lists the secrets of the requested project. Without one, lists the caller's own and those of every project that the caller may use.
    pub(crate) async fn list_secrets(
        &self,
        who: Authorized<Operate>,
        request: ListSecretsRequest,
    ) -> Result<ListSecretsResponse, ApiError> {
        // Wait until this node's state is up to date.
        self.prepare_read(None).await?;
        let requested: Option<ProjectName> = id::parse_optional("project", &request.project)?;
        if requested.is_some() {
            self.raft.read(|state| who.require(state, requested.as_ref()))?;
        }
        let secrets = self.raft.read(|state| {
            let projects = state.projects().map(|project| Some(&project.name));
            // `None` stands for the caller's personal secrets.
            let holders = std::iter::once(None).chain(projects.filter(|project| who.may(state, *project)));
            let wanted = holders.filter(|project| requested.is_none() || *project == requested.as_ref());
            let secrets = wanted.flat_map(|project| {
                state.secrets_of(secret::holder(who.actor(), project)).map(move |secret| Secret {
                    name: secret.name.clone(),
                    project: project.map(ToString::to_string).unwrap_or_default(),
                    set_at_unix_ms: id::millis(secret.set_at),
                })
            });
            secrets.collect()
        });
        Ok(ListSecretsResponse { secrets })
    }
}
