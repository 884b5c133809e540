//! Validates a request to add a notification channel, and fills in the defaults. URLs and access tokens are secrets, so no error
//! quotes them.
//!
//! A notification about a coding agent's question can offer two ways to answer: buttons in the notification itself, and a link
//! to a web page. The setting `buttons_ms` says for how long both work. If it is 0, or others may read the channel,
//! notifications have neither.

use stratavore_model::inbox::channel::{Destination, Disclosure, Preferences, Priority, QuietHours, Service};
use stratavore_model::{DAY_MS, Rejected, SecretBytes};
use stratavore_outbound::{AddressError, AddressRule, Reach, parse_host};
use stratavore_proto::v1::AddChannelRequest;
use url::Url;

use super::classify::Group;
use super::service::{email, ntfy, telegram, webhook};
use crate::convert::id;
use crate::history::pattern;
use crate::time_zone;

const NAME_BYTES_MAX: usize = 32;
const FIELD_BYTES_MAX: usize = 1024;
/// The maximum length of a channel's list of events, and of its list of projects.
pub(crate) const LIST_MAX: usize = 32;
const PATTERN_BYTES_MAX: usize = 128;
/// How long an unanswered question waits before a reminder is sent, unless the request says otherwise.
const REMIND_AFTER_MS: u64 = 15 * 60 * 1000;
/// The upper limit of `buttons_ms`.
const BUTTONS_MS_MAX: u64 = 7 * DAY_MS;

/// The validated settings of a channel.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) destination: Destination,
    pub(crate) preferences: Preferences,
    /// Notes that tell the user which settings were restricted or will have no effect.
    pub(crate) notes: Vec<String>,
}

impl Settings {
    /// Validates a request. Without the nodes' setting `web.url`, a notification cannot
    /// link to the page on which a question is answered.
    pub(crate) async fn checked(
        request: &AddChannelRequest,
        notifier: &super::Notifier,
        rule: &AddressRule,
    ) -> Result<Self, Rejected> {
        let build =
            |is_topic_closed| Self::from_request(request, notifier.web_url.is_some(), is_topic_closed);
        let settings = build(false)?;
        let destination = &settings.destination;
        let url = super::service::parse_url(destination)
            .map_err(|error| Rejected::bad_argument("url", error.reason, "give another URL"))?;
        let reach = rule.reach(&url);
        match reach.check(&url).await {
            Ok(()) | Err(AddressError::Unresolved) => {}
            Err(reason) => return Err(refused_address(reason)),
        }
        if destination.service == Service::Ntfy
            && !request.token.is_empty()
            && ntfy::has_short_name(destination)
            && let Ok(client) = notifier.client(destination, reach).await
            && ntfy::is_open_to_strangers(client, destination).await == Some(false)
        {
            return build(true);
        }
        Ok(settings)
    }

    /// `is_topic_closed` says that an ntfy server has refused to show the topic without a login.
    pub(super) fn from_request(
        request: &AddChannelRequest,
        has_web_url: bool,
        is_topic_closed: bool,
    ) -> Result<Self, Rejected> {
        let service = parse_choice("service", &request.service, None, Service::from_word, Service::WORDS)?;
        let name = if request.name.is_empty() { service.as_str() } else { &request.name };
        if name.len() > NAME_BYTES_MAX
            || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            let message =
                format!("a channel name can have up to {NAME_BYTES_MAX} letters, digits and hyphens");
            return Err(Rejected::bad_argument("name", message, "for example phone"));
        }
        let destination = parse_destination(service, request)?;
        let (mut preferences, mut notes) = (parse_preferences(request)?, Vec::new());
        // The ntfy service publishes to a named topic. On an open server, anyone who guesses the name can read the topic.
        if service == Service::Ntfy && ntfy::has_short_name(&destination) && !is_topic_closed {
            preferences.buttons_ms = 0;
            // The setting `text` says how much a notification is allowed to reveal. Restrict it only if the request did not set it.
            if request.text.is_empty() {
                preferences.text = Disclosure::Names;
            }
            notes.push(format!(
                "strangers may guess this topic, so its notifications have no buttons, and by default show only the names \
                 of projects, sessions, hosts and tools; to remove these restrictions, use an access token on a server that lets nobody \
                 read the topic without one, or a random \
                 topic name of at least {} characters",
                ntfy::SECRET_TOPIC_MIN
            ));
        }
        // A webhook's payload has no fields for buttons or links.
        if service == Service::Webhook {
            preferences.buttons_ms = 0;
        }
        notes.extend(note_on_answers(&destination, &preferences, has_web_url).map(String::from));
        Ok(Self { name: name.into(), destination, preferences, notes })
    }
}

/// Says why the channel's messages will have neither a button nor a link that answers.
fn note_on_answers(
    destination: &Destination,
    preferences: &Preferences,
    has_web_url: bool,
) -> Option<&'static str> {
    if preferences.buttons_ms == 0 {
        None
    } else if preferences.text != Disclosure::Full {
        Some("notifications will not show questions, so you answer those in your inbox")
    } else if !preferences.is_personal(destination) {
        Some(
            "others may read this channel, so you answer its questions in your inbox; if only you can read it, add it again with \
             `--personal --replace` to answer from the notification",
        )
    } else if matches!(destination.service, Service::Slack | Service::Email) && !has_web_url {
        Some("notifications will have no link for answering until `web.url` is set on the nodes")
    } else {
        None
    }
}

fn refused_address(reason: AddressError) -> Rejected {
    let next = match reason {
        AddressError::Private => {
            "use a public server, or ask an operator to add this one to daemon.trusted_servers on the nodes"
        }
        AddressError::Forbidden | AddressError::Unresolved => "use another address of the server",
    };
    Rejected::bad_argument("url", format!("nodes refuse to call that URL: {reason}"), next)
}

/// Parses a field that must be one of `choices`. An empty field takes `default`.
fn parse_choice<T>(
    field: &str,
    text: &str,
    default: Option<T>,
    parse: fn(&str) -> Option<T>,
    choices: &[&str],
) -> Result<T, Rejected> {
    (if text.is_empty() { default } else { parse(text) }).ok_or_else(|| {
        let message = format!("{field} cannot be {:?}", super::text::truncate_with_ellipsis(text, 40));
        Rejected::bad_argument(field, message, format!("use one of {}", choices.join(", ")))
    })
}

pub(crate) fn parse_priority(field: &str, text: &str, default: Priority) -> Result<Priority, Rejected> {
    parse_choice(field, text, Some(default), Priority::from_word, Priority::WORDS)
}

fn parse_destination(service: Service, request: &AddChannelRequest) -> Result<Destination, Rejected> {
    let AddChannelRequest { url, token, to, from, login, .. } = request;
    let is_mail = service == Service::Email;
    for (field, text, is_used) in [
        ("url", url, true),
        ("token", token, service != Service::Slack),
        ("to", to, is_mail || service == Service::Telegram),
        ("from", from, is_mail),
        ("login", login, is_mail),
    ] {
        if text.len() > FIELD_BYTES_MAX || text.contains(char::is_control) {
            let message = format!("{field} has more than {FIELD_BYTES_MAX} bytes, or a control character");
            return Err(Rejected::bad_argument(
                field,
                message,
                "give a shorter value without control characters",
            ));
        }
        if !is_used && !text.is_empty() {
            return Err(Rejected::bad_argument(
                field,
                format!("{} channels do not use the field `{field}`", service.as_str()),
                "leave it out",
            ));
        }
    }
    let url = match service {
        Service::Email => parse_url(url, ["smtps", "smtp"])?,
        Service::Telegram if url.is_empty() => parse_url(telegram::API_URL, ["https", "http"])?,
        _ => parse_url(url, ["https", "http"])?,
    };
    let from = if from.is_empty() && is_mail { to } else { from };
    let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
    let server = format!("{}{port}", url.host_str().unwrap_or_default());
    // How the destination is shown in lists of channels and in the audit log. This text contains no secret.
    let shown = match service {
        Service::Webhook => webhook::check_secret(token).map(|()| server)?,
        Service::Ntfy => ntfy::check_url_and_token(&url, token).map(|()| server)?,
        Service::Telegram => telegram::check_token_and_chat(token, to).map(|()| format!("chat {to}"))?,
        Service::Slack => server,
        Service::Email => email::check_settings(&url, request, from).map(|()| to.clone())?,
    };
    Ok(Destination {
        service,
        shown,
        secret_url: SecretBytes::new(url.as_str().into()),
        secret_token: SecretBytes::new(token.clone().into_bytes()),
        to: to.clone(),
        from: from.clone(),
        login: login.clone(),
    })
}

pub(super) fn parse_url(text: &str, schemes: [&str; 2]) -> Result<Url, Rejected> {
    let url = text.parse::<Url>().ok().filter(|url| schemes.contains(&url.scheme()));
    let Some(url) = url.filter(|url| parse_host(url).is_some()) else {
        let advice = format!("give a URL that begins with {}:// or {}://", schemes[0], schemes[1]);
        return Err(Rejected::bad_argument("url", "the URL is missing or cannot be read", advice));
    };
    // These addresses are refused whoever chooses them.
    Reach::Private.check_host(&url).map_err(refused_address)?;
    Ok(url)
}

fn parse_preferences(request: &AddChannelRequest) -> Result<Preferences, Rejected> {
    if request.events.len().max(request.projects.len()) > LIST_MAX {
        let message = format!("a channel can select at most {LIST_MAX} events and {LIST_MAX} projects");
        return Err(Rejected::bad_argument("events", message, "use patterns such as 'budget.*'"));
    }
    // An event is selected by the name of a group, such as `questions`, or by a pattern of event types.
    let is_known = |event: &String| {
        Group::is_name(event) || (event.len() <= PATTERN_BYTES_MAX && pattern::can_match(event))
    };
    if let Some(unknown) = request.events.iter().find(|event| !is_known(event)) {
        let message = format!("there is no event {:?}", super::text::truncate_with_ellipsis(unknown, 80));
        let advice =
            "use questions, ends, failures, moves, alerts, or types such as budget.warned or 'host.*'";
        return Err(Rejected::bad_argument("events", message, advice));
    }
    let buttons_ms = request.buttons_ms.unwrap_or(DAY_MS);
    if buttons_ms > BUTTONS_MS_MAX {
        return Err(Rejected::bad_argument(
            "buttons_ms",
            "buttons work for at most 7 days",
            "give a shorter time",
        ));
    }
    let all_groups = || Group::ALL.iter().map(|group| group.name().to_owned()).collect();
    Ok(Preferences {
        events: if request.events.is_empty() { all_groups() } else { request.events.clone() },
        projects: request
            .projects
            .iter()
            .map(|name| id::parse("projects", name))
            .collect::<Result<_, _>>()?,
        // Whether to notify also about work that other people have started.
        everybody: request.everybody,
        text: parse_choice(
            "text",
            &request.text,
            Some(Disclosure::Full),
            Disclosure::from_word,
            Disclosure::WORDS,
        )?,
        min_priority: parse_priority("min_priority", &request.min_priority, Priority::Min)?,
        quiet: (!request.quiet_hours.is_empty())
            .then(|| parse_quiet_hours(&request.quiet_hours))
            .transpose()?,
        // The lowest priority that is sent during quiet hours.
        wake_priority: parse_priority("wake_priority", &request.wake_priority, Priority::Urgent)?,
        time_zone: time_zone::canonical_name(&request.time_zone)?,
        remind_after_ms: request.remind_after_ms.unwrap_or(REMIND_AFTER_MS),
        buttons_ms,
        personal: request.personal,
    })
}

/// Parses a range such as `22:00-07:00` into minutes after midnight.
fn parse_quiet_hours(text: &str) -> Result<QuietHours, Rejected> {
    let minute_of_day = |time: &str| {
        let (hour, minute) = time.split_once(':')?;
        let (hour, minute): (u32, u32) = (hour.parse().ok()?, minute.parse().ok()?);
        (minute < 60 && (hour < 24 || (hour, minute) == (24, 0))).then(|| hour % 24 * 60 + minute)
    };
    let range = |(from, until): (&str, &str)| {
        Some(QuietHours { from: minute_of_day(from)?, until: minute_of_day(until)? })
    };
    let hours = text.split_once('-').and_then(range);
    hours.filter(|hours| hours.from != hours.until).ok_or_else(|| {
        Rejected::bad_argument(
            "quiet_hours",
            "quiet hours must be two different times of day",
            "write them like 22:00-07:00",
        )
    })
}

#[cfg(test)]
mod tests {
    use stratavore_model::Millis;
    use stratavore_model::inbox::channel::{ChannelRecord, Progress};

    use super::*;

    #[test]
    fn only_a_personal_channel_that_shows_questions_takes_answers() {
        let topic = "https://ntfy.example/a-topic-that-nobody-can-guess";
        for (service, url, to, personal, text, expected) in [
            ("telegram", "", "42", false, "", true),
            ("telegram", "", "42", false, "names", false),
            ("telegram", "", "-42", false, "", false),
            ("telegram", "", "-42", true, "", true),
            ("slack", "https://slack.example", "", false, "", false),
            ("slack", "https://slack.example", "", true, "", true),
            ("slack", "https://slack.example", "", true, "none", false),
            ("email", "smtps://mail.example", "a@example.org", false, "", false),
            ("email", "smtps://mail.example", "a@example.org", true, "", true),
            ("ntfy", topic, "", false, "", false),
            ("ntfy", topic, "", true, "", true),
            ("ntfy", "https://ntfy.example/farm", "", true, "full", false),
        ] {
            let token = if service == "telegram" { "1:made-up" } else { "" };
            let [service, url, to, text, token] = [service, url, to, text, token].map(String::from);
            let request = AddChannelRequest { service, url, to, text, token, personal, ..Default::default() };
            let Settings { name, destination, preferences, notes } =
                Settings::from_request(&request, true, false).unwrap();
            let channel = ChannelRecord {
                id: "c".into(),
                owner: "ann".parse().unwrap(),
                name,
                destination,
                preferences,
                secret_key: SecretBytes::new(Vec::new()),
                set_at: Millis(0),
                progress: Progress::default(),
            };
            assert_eq!((channel.takes_answers(), notes.is_empty()), (expected, expected), "{request:?}");
        }
    }

    #[test]
    fn a_link_local_url_is_refused_for_every_service_during_validation() {
        for service in Service::WORDS {
            let scheme = if *service == "email" { "smtp" } else { "http" };
            let url = format!("{scheme}://169.254.0.7/topic");
            let request = AddChannelRequest { service: (*service).into(), url, ..Default::default() };
            assert!(
                Settings::from_request(&request, true, false).unwrap_err().message.contains("link-local"),
                "{service}"
            );
        }
    }

    #[test]
    fn quiet_hours_are_two_times_of_day() {
        assert_eq!(parse_quiet_hours("7:30-24:00"), Ok(QuietHours { from: 450, until: 0 }));
        for bad in ["22-7", "22:00", "25:00-01:00", "01:60-02:00", "00:00-24:00", "4294967295:00-01:00"] {
            assert!(parse_quiet_hours(bad).is_err(), "{bad}");
        }
    }
}
