//! `NotifyService`: adds, lists, removes and tests notification channels. A channel's messages can have buttons with which its
//! owner answers a coding agent's questions.
//!
//! `Authorized<P>` is a caller that has the permission `P`. `Operate` requires at least the developer role.

use stratavore_model::command::{AddChannel, RemoveChannel};
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::inbox::channel::{self, ChannelRecord, Failure, Priority, RefusedMessage};
use stratavore_model::state::canonical;
use stratavore_model::{Actor, Code, Command, Rejected, SecretBytes, State, UserName};
use stratavore_proto::v1;

use crate::api::Api;
use crate::api::caller::{AnyUser, Authorized, Operate};
use crate::convert::id;
use crate::error::ApiError;
use crate::notify::message::Message;
use crate::notify::settings::{self, Settings};
use crate::notify::{self, ticket};

/// The longest text of a test message.
const TEST_MESSAGE_BYTES_MAX: usize = 2000;
/// Nodes of earlier cluster versions would ignore `personal`, so their state would differ (rule P22).
const PERSONAL_CHANNELS_VERSION: u32 = 11;

fn set_aside_to_proto(refused: &RefusedMessage) -> v1::SetAsideMessage {
    v1::SetAsideMessage {
        title: refused.title.clone(),
        event: refused.event.map(|event| event.to_string()).unwrap_or_default(),
        answer: refused.answer.clone(),
        at_unix_ms: id::millis_to_proto(refused.at),
    }
}

fn user_name<P>(caller: &Authorized<P>) -> Result<&UserName, ApiError> {
    match caller.actor() {
        Actor::User(name) => Ok(name),
        other => Err(ApiError::Denied(format!("{other} is not a person, so it has no channels"))),
    }
}

impl Api {
    fn channel_to_proto(&self, state: &State, row: &ChannelRecord) -> v1::NotifyChannel {
        let (preferences, progress) = (&row.preferences, &row.progress);
        let hh_mm = |minute: u32| format!("{:02}:{:02}", minute / 60, minute % 60);
        let reason_and_time = |failure: &Option<Failure>| {
            failure
                .as_ref()
                .map(|failure| (failure.why.clone(), id::millis_to_proto(failure.since)))
                .unwrap_or_default()
        };
        let refused = self.notifier.refusal(state, row).map(|refusal| Failure {
            why: refusal.to_string(),
            since: progress
                .failure
                .as_ref()
                .map_or_else(|| self.current_time(state), |failure| failure.since),
        });
        let (failure, failing_since_unix_ms) = reason_and_time(&refused.or_else(|| progress.failure.clone()));
        // `failure` is about sending messages, and `answers_failure` is about fetching the person's answers to them.
        let (answers_failure, answers_failing_since_unix_ms) =
            reason_and_time(&progress.answers_failure.clone().filter(|_| row.takes_answers()));
        // A channel is suspended while its owner has no role, and quiet during the quiet hours that its owner has set.
        let status =
            if !Roles::of(state, &Actor::User(row.owner.clone())).has_in_any_project(UserRole::Viewer) {
                "suspended"
            } else if !(failure.is_empty() && answers_failure.is_empty()) {
                "failing"
            } else if notify::is_in_quiet_hours(preferences, self.current_time(state)) {
                "quiet"
            } else {
                "ok"
            };
        v1::NotifyChannel {
            name: row.name.clone(),
            owner: row.owner.to_string(),
            service: row.destination.service.as_str().into(),
            // `shown` is the destination in a form that is safe to display.
            destination: row.destination.shown.clone(),
            events: preferences.events.clone(),
            projects: preferences.projects.iter().map(ToString::to_string).collect(),
            // Whether the channel also reports on other people's runners.
            everybody: preferences.everybody,
            // How much the text of a message is allowed to reveal.
            text: preferences.text.as_str().into(),
            min_priority: preferences.min_priority.as_str().into(),
            quiet_hours: preferences
                .quiet
                .map(|hours| format!("{}-{}", hh_mm(hours.from), hh_mm(hours.until)))
                .unwrap_or_default(),
            // Messages of at least this priority are sent even during quiet hours.
            wake_priority: preferences.wake_priority.as_str().into(),
            time_zone: preferences.time_zone.clone(),
            // How long a question can stay unanswered before a reminder is sent.
            remind_after_ms: preferences.remind_after_ms,
            // How long the buttons in a message work.
            buttons_ms: preferences.buttons_ms,
            personal: preferences.is_personal(&row.destination),
            takes_answers: row.takes_answers(),
            delivered: progress.delivered,
            delivered_at_unix_ms: id::optional_millis_to_proto(progress.delivered_at),
            failure,
            failing_since_unix_ms,
            answers_failure,
            answers_failing_since_unix_ms,
            state: status.into(),
            set_aside_count: progress.set_aside_count,
            set_aside: progress.set_aside.iter().map(set_aside_to_proto).collect(),
        }
    }

    pub(crate) async fn add_channel(
        &self,
        caller: Authorized<Operate>,
        request: v1::AddChannelRequest,
    ) -> Result<v1::AddChannelResponse, ApiError> {
        for project in request.projects.iter().filter_map(|name| name.parse().ok()).take(settings::LIST_MAX) {
            self.raft.read(|state| caller.roles(state).require(UserRole::Viewer, Some(&project)))?;
        }
        let owner = user_name(&caller)?;
        // A channel's buttons answer questions in the name of the channel's owner. Someone who has stolen an API token or the
        // credential of a device could add a channel, and keep answering even after the credential was revoked. So that takes a
        // certificate, or a browser whose person has just signed in at the identity provider.
        self.raft.read(|state| match state.key(&caller.credential_hash()) {
            Some(key) if key.recent_until().is_some() => key.require_recent_sign_in(self.current_time(state)),
            Some(key) if key.bearer.is_some() => {
                let next = "use `stratavore notify add` on a machine where you are logged in";
                Err(Rejected::new(Code::NotAllowed, "a token or a device cannot add a channel", next))
            }
            _ => Ok(()),
        })?;
        // The command would be refused too, but only after the check below has called the server.
        self.raft.read(|state| {
            let roles = caller.roles(state);
            if roles.has_in_any_project(UserRole::Developer) {
                Ok(())
            } else {
                roles.require(UserRole::Developer, None)
            }
        })?;
        if request.personal {
            self.require_cluster_version(PERSONAL_CHANNELS_VERSION).await?;
        }
        let rule = self.raft.read(|state| self.notifier.rule(state, owner));
        // `notes` are hints for the user about settings that were limited or will have no effect.
        let Settings { name, destination, preferences, notes } =
            Box::pin(Settings::checked(&request, &self.notifier, &rule)).await?;
        // The channel's id is derived from the request id, so a retry gets the same one.
        let id_hash = canonical::hash(&(owner, id::parse_request_id(&request.request_id)?));
        // This key signs the buttons and links in the channel's messages.
        let signing_key = id::random::<32>().map_err(|error| ApiError::Internal(error.to_string()))?;
        let command = Command::AddChannel(Box::new(AddChannel {
            id: data_encoding::HEXLOWER.encode(&id_hash[..ticket::CHANNEL_ID_BYTES]),
            name: name.clone(),
            destination,
            preferences,
            secret_key: SecretBytes::new(signing_key.into()),
            replace: request.replace,
        }));
        let respond = |state: &State, _: &_| {
            let channel = state.channel_named(owner, &name).map(|row| self.channel_to_proto(state, row));
            Some(v1::AddChannelResponse { channel, notes })
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(command), respond).await
    }

    /// Needs no role, so that a person who has lost their roles can still see their own channels and remove them.
    pub(crate) async fn list_channels(
        &self,
        caller: Authorized<AnyUser>,
        request: v1::ListChannelsRequest,
    ) -> Result<v1::ListChannelsResponse, ApiError> {
        // Wait until this node's state is up to date. `None` selects the default read options.
        self.prepare_read(None).await?;
        let owner = user_name(&caller)?;
        self.raft.read(|state| {
            if request.all {
                caller.roles(state).require(UserRole::Admin, None)?;
            }
            let mut rows: Vec<_> =
                state.channels().filter(|row| request.all || row.owner == *owner).collect();
            rows.sort_by_key(|row| (&row.owner, &row.name));
            Ok(v1::ListChannelsResponse {
                channels: rows.iter().map(|row| self.channel_to_proto(state, row)).collect(),
            })
        })
    }

    pub(crate) async fn remove_channel(
        &self,
        caller: Authorized<AnyUser>,
        request: v1::RemoveChannelRequest,
    ) -> Result<v1::RemoveChannelResponse, ApiError> {
        let owner = match id::parse_optional("owner", &request.owner)? {
            Some(owner) => owner,
            None => user_name(&caller)?.clone(),
        };
        let command = Command::RemoveChannel(RemoveChannel { owner, name: request.name });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(v1::RemoveChannelResponse {})
        })
        .await
    }

    /// Sends a test message to one of the caller's channels. A failure to deliver it is part of the response, not an error.
    pub(crate) async fn test_channel(
        &self,
        caller: Authorized<Operate>,
        request: v1::TestChannelRequest,
    ) -> Result<v1::TestChannelResponse, ApiError> {
        if request.message.len() > TEST_MESSAGE_BYTES_MAX {
            let message = format!("the message has more than {TEST_MESSAGE_BYTES_MAX} bytes");
            return Err(Rejected::bad_argument("message", message, "shorten it").into());
        }
        let priority = settings::parse_priority("priority", &request.priority, Priority::Default)?;
        self.prepare_read(None).await?;
        let owner = user_name(&caller)?;
        let row = self.raft.read(|state| channel::require_by_name(state, owner, &request.name).cloned())?;
        let message = Message::for_channel_test(&row, &request.message, priority, id::now());
        let reach = self.raft.read(|state| self.notifier.reach(state, &row));
        let failure = self.notifier.send(&row.destination, reach, &message).await.err();
        Ok(v1::TestChannelResponse { failure: failure.map(|failed| failed.reason).unwrap_or_default() })
    }
}
