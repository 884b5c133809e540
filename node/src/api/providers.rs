//! The calls of `SecretService` that test, store and remove model providers.

use std::time::Duration;

use stratavore_model::command::SetProvider;
use stratavore_model::identity::secret::holder_key;
use stratavore_model::state::query;
use stratavore_model::{Actor, Command, HostId, HostRecord, HostState, ProjectName, Rejected, SecretBytes};
use stratavore_proto::v1::{self, host_stream_reply, stream_header};
use tokio::time::{Instant, sleep, timeout_at};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::credentials::binding_for_test;
use crate::convert::{id, provider};
use crate::error::ApiError;
use crate::peer::terminal::HostRoute;
use crate::prices;

/// A little longer than a host allows the provider.
const TEST_TIMEOUT: Duration = Duration::from_secs(25);
/// A host whose node has died needs a few seconds to connect to another.
const RECONNECT_WAIT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A host that can make a test request.
struct Tester {
    id: HostId,
    name: String,
    route: Option<HostRoute>,
}

impl Api {
    pub(crate) async fn set_provider(
        &self,
        caller: Authorized<Operate>,
        request: v1::SetProviderRequest,
    ) -> Result<v1::SetProviderResponse, ApiError> {
        self.check_project_permission(&caller, &request.project)?;
        let project: Option<ProjectName> = id::parse_optional("project", &request.project)?;
        let api = provider::parse_api(&request.api)?;
        let mut settings = provider::settings_from_proto(api, &request)?;
        let key = provider::key_from_proto(&request)?;
        self.prepare_read(None).await?;
        if let Some(project) = &project {
            self.raft.read(|state| query::require_project(state, project).map(drop))?;
        }
        let mut response = v1::SetProviderResponse::default();
        if let Some(key) = key.clone().filter(|_| !request.skip_test) {
            let holder = holder_key(caller.actor(), project.as_ref());
            let binding =
                self.raft.read(|state| binding_for_test(state, holder, &settings.url, settings.uses_bearer));
            let test = v1::ProviderTestStream {
                api: api.name().into(),
                url: settings.url.clone(),
                key,
                model: settings.model.clone(),
                binding: binding.encode(),
            };
            let (host, reply) =
                Box::pin(self.test_provider(caller.actor(), request.host.as_deref(), test)).await?;
            // The host may correct the version in the path, and nothing else.
            if reply.url.trim_end_matches("/v1") == settings.url.trim_end_matches("/v1") {
                settings.url = reply.url;
            }
            settings.context_window = reply.context_window;
            response.context_window = settings.context_window;
            response.tested_on = Some(host);
            response.warnings = reply.warnings;
        } else if settings.model.is_none() && settings.url != api.default_url() {
            response
                .warnings
                .push("without --model, each coding agent asks for its own default model".into());
        }
        let prices = self.raft.read(prices::current)?;
        let unpriced = settings.model.as_ref().filter(|model| prices.list.listed_name(model).is_none());
        response.is_unpriced = unpriced.is_some();
        response.estimated_from = unpriced.and_then(|model| prices.list.predecessor(model)).map(Into::into);
        response.url.clone_from(&settings.url);
        let command = SetProvider {
            project,
            api: api.name().into(),
            settings: Some(settings),
            key: key.map(|key| SecretBytes::new(key.into_bytes())),
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(Command::SetProvider(command)), |_, _| {
            Some(response)
        })
        .await
    }

    pub(crate) async fn remove_provider(
        &self,
        caller: Authorized<Operate>,
        request: v1::RemoveProviderRequest,
    ) -> Result<v1::RemoveProviderResponse, ApiError> {
        self.check_project_permission(&caller, &request.project)?;
        let command = SetProvider {
            project: id::parse_optional("project", &request.project)?,
            api: provider::parse_api(&request.api)?.name().into(),
            settings: None,
            key: None,
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(Command::SetProvider(command)), |_, _| {
            Some(v1::RemoveProviderResponse {})
        })
        .await
    }

    /// Prefers a host that is connected.
    fn choose_tester(&self, wanted: Option<&str>) -> Result<Option<Tester>, Rejected> {
        let links = &self.project_files;
        self.raft.read(|state| {
            let wanted = wanted.map(|name| query::resolve_host(state, name)).transpose()?;
            let can_test = |host: &&HostRecord| {
                host.state == HostState::Ready && wanted.map_or(!host.cordoned, |wanted| wanted.id == host.id)
            };
            let testers = || {
                state.hosts().filter(can_test).map(|host| Tester {
                    id: host.id,
                    name: host.name.to_string(),
                    route: HostRoute::for_host(host, links.node, &links.hub, &links.channels)
                        .map(|(route, _)| route),
                })
            };
            Ok(testers().find(|tester| tester.route.is_some()).or_else(|| testers().next()))
        })
    }

    /// Returns the name of the host and its reply, if the test has passed.
    async fn test_provider(
        &self,
        person: &Actor,
        host: Option<&str>,
        test: v1::ProviderTestStream,
    ) -> Result<(String, v1::ProviderTestReply), Rejected> {
        let untested = |message: String| {
            Rejected::bad_argument(
                "host",
                message,
                "check `stratavore hosts`, or store the provider untested with --no-test",
            )
        };
        let deadline = Instant::now() + TEST_TIMEOUT;
        let last_try = Instant::now() + RECONNECT_WAIT;
        let (name, (_requests, mut replies)) = loop {
            let Some(Tester { id, name, route }) = self.choose_tester(host)? else {
                return Err(untested("no host is ready to make the test request".into()));
            };
            let request = stream_header::Request::ProviderTest(test.clone());
            if let Some(route) = route
                && let Ok(Ok(stream)) = timeout_at(deadline, route.open(id, person, request)).await
            {
                break (name, stream);
            }
            if Instant::now() >= last_try {
                return Err(untested(format!(
                    "host {name} is not connected, so it cannot make the test request"
                )));
            }
            sleep(RETRY_INTERVAL).await;
        };
        let Ok(Ok(Some(host_stream_reply::Reply::ProviderTest(reply)))) =
            timeout_at(deadline, replies.next()).await
        else {
            return Err(untested(format!("host {name} did not report the result of the test request")));
        };
        match &reply.failure {
            Some(failure) => Err(Rejected::bad_argument(
                "",
                format!("the test request from host {name} failed, so nothing was stored: {failure}"),
                reply.advice,
            )),
            None => Ok((name, reply)),
        }
    }
}
