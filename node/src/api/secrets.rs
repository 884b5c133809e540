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
        let command = Command::SetSecret(SetSecret {
            project: id::parse_optional("project", &request.project)?,
            name: request.name,
            value: request.value.map(|value| SecretBytes::new(value.into_bytes())),
        });
        self.mutate(&who, &request.request_id, self.if_finalized(command), |_, _| Some(SetSecretResponse {}))
            .await
    }

    pub(crate) async fn list_secrets(
        &self,
        who: Authorized<Operate>,
        request: ListSecretsRequest,
    ) -> Result<ListSecretsResponse, ApiError> {
        self.prepare_read(None).await?;
        let only: Option<ProjectName> = id::parse_optional("project", &request.project)?;
        if only.is_some() {
            self.raft.read(|state| who.require(state, only.as_ref()))?;
        }
        let secrets = self.raft.read(|state| {
            let projects = state.projects().map(|project| Some(&project.name));
            let holders = std::iter::once(None).chain(projects.filter(|project| who.may(state, *project)));
            let wanted = holders.filter(|project| only.is_none() || *project == only.as_ref());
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
