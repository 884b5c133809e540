//! Notifies people of cluster events, and receives their answers to questions that coding agents have asked.
//!
//! Notifications are sent by a loop in `deliver`, which runs on the Raft leader and reads the cluster's event log. `classify`
//! selects each channel's events, `outbox` decides when to send them, `message` composes the text, and `service` calls the
//! message service.
//!
//! Answers are received by `listen` (from buttons in Telegram and ntfy) or by `links` (from a web page). Each button or link
//! carries a `ticket`, a signed string that identifies the question and the answer. Once the ticket is verified, the `answer`
//! module submits the answer on behalf of the channel's owner. Only a channel that is its owner's alone gets tickets.

pub(crate) mod alarms;
pub(crate) mod answer;
mod classify;
pub(crate) mod deliver;
mod http;
pub(crate) mod listen;
pub(crate) mod message;
mod metrics;
mod outbox;
mod service;
pub(crate) mod settings;
mod task;
pub(crate) mod text;
pub(crate) mod ticket;

use std::sync::{Arc, OnceLock};

use reqwest::Client;
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::inbox::channel::{ChannelRecord, Destination, Preferences};
use stratavore_model::{Actor, Millis, Rejected, State, UserName};
use stratavore_outbound::{AddressError, AddressRule, Reach};
use url::Url;

use self::http::ServiceError;
use self::metrics::Counters;
use crate::config::{Config, Notifications};
use crate::gate::{Gate, Permit};
use crate::time_zone;

/// What a node needs to send messages. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Notifier {
    /// The base URL for links in messages, if `web.url` is configured.
    pub(crate) web_url: Option<String>,
    /// See [`Config::preview_links`].
    pub(crate) preview_links: Option<String>,
    /// The HTTP clients for [`Reach::Public`] and [`Reach::Private`], which must not share connections. Each is created on first use,
    /// because creating it is costly: it reads all of the machine's CA certificates.
    clients: Arc<[OnceLock<Result<Client, ServiceError>>; 2]>,
    config: Arc<Notifications>,
    trusted_servers: Arc<[String]>,
    counters: Counters,
    gate: Gate,
}

impl Notifier {
    pub(crate) fn new(config: &Config, gate: Gate) -> Self {
        Self {
            web_url: config.web.origin(),
            preview_links: config.preview_links(),
            clients: Arc::default(),
            config: Arc::new(config.notifications.clone()),
            trusted_servers: config.daemon.trusted_servers.as_slice().into(),
            counters: Counters::default(),
            gate,
        }
    }

    fn permit(&self) -> Result<Permit, ServiceError> {
        self.gate.permit().map_err(|shut| ServiceError::new(shut.with_next_step()))
    }

    /// The rule for the servers of this person's channels. It follows their present role.
    pub(crate) fn rule(&self, state: &State, owner: &UserName) -> AddressRule {
        AddressRule {
            is_operator: Roles::of(state, &Actor::User(owner.clone())).has(UserRole::Operator, None),
            trusted_servers: self.trusted_servers.to_vec(),
        }
    }

    pub(crate) fn reach(&self, state: &State, channel: &ChannelRecord) -> Reach {
        service::parse_url(&channel.destination)
            .map_or(Reach::Public, |url| self.rule(state, &channel.owner).reach(&url))
    }

    /// Why the channel's server will not be called, if its URL shows that. The refusal of a name shows when a message fails.
    pub(crate) fn refusal(&self, state: &State, channel: &ChannelRecord) -> Option<AddressError> {
        self.reach(state, channel).check_host(&service::parse_url(&channel.destination).ok()?).err()
    }

    async fn client(&self, destination: &Destination, reach: Reach) -> Result<&Client, ServiceError> {
        self.checked_client(&service::parse_url(destination)?, reach).await
    }

    async fn checked_client(&self, url: &Url, reach: Reach) -> Result<&Client, ServiceError> {
        let permit = self.permit()?;
        if self.config.http_proxy.is_some() {
            Box::pin(reach.check_before_proxy(url)).await.map_err(ServiceError::new)?;
        } else {
            reach.check_host(url).map_err(ServiceError::new)?;
        }
        self.clients[usize::from(reach == Reach::Private)]
            .get_or_init(|| http::build_client(permit, &self.config, reach))
            .as_ref()
            .map_err(Clone::clone)
    }

    /// Posts `body` once to an admin's webhook that is not a channel, signed like a notification. The caller limits the time.
    pub(crate) async fn call_webhook(
        &self,
        url: &str,
        secret: &str,
        id: &str,
        body: String,
    ) -> Result<(), String> {
        let call = async {
            let url = Url::parse(url).map_err(|_| ServiceError::new("the webhook's URL is not valid"))?;
            let client = self.checked_client(&url, Reach::Private).await?;
            let request = service::webhook::with_signed_body(client.post(url), secret, id, body)?;
            http::fetch_explained(request, |_, _| None).await
        };
        Box::pin(call).await.map(drop).map_err(|error| error.reason)
    }
}

/// Checks a webhook that will be sent secrets.
pub(crate) fn check_private_webhook(url: &str, secret: &str) -> Result<(), Rejected> {
    let url = settings::parse_url(url, ["https", "http"])?;
    if url.scheme() != "https" && !stratavore_outbound::is_loopback(&url) {
        let message = "the requests carry join tokens, which http:// would show to the network";
        return Err(Rejected::bad_argument("webhook_url", message, "use https://, or a loopback address"));
    }
    service::webhook::check_secret(secret).map_err(|refusal| {
        Rejected::bad_argument(
            "webhook_secret",
            refusal.message,
            "run `stratavore pools set`, which generates one",
        )
    })
}

/// Whether `now` is within the quiet hours (the daily do-not-disturb period) in a channel's `preferences`. Returns false if
/// this node does not know the channel's time zone, so that no message is held back by mistake.
pub(crate) fn is_in_quiet_hours(preferences: &Preferences, now: Millis) -> bool {
    preferences.quiet.is_some_and(|hours| {
        let zone = time_zone::find(&preferences.time_zone).ok();
        let at = jiff::Timestamp::from_millisecond(crate::convert::id::millis_to_proto(now)).ok();
        zone.zip(at).is_some_and(|(zone, at)| {
            let local = zone.to_datetime(at);
            let minute_of_day =
                u32::from(local.hour().unsigned_abs()) * 60 + u32::from(local.minute().unsigned_abs());
            outbox::is_quiet(hours, minute_of_day)
        })
    })
}
