//! Builds the RabbitMQ message for a cluster event: the routing key, the message id, the CloudEvents attributes and the JSON
//! body. The result depends only on the event, so a message that is sent again is identical to the first.

use serde::Serialize;
use stratavore_model::{ClusterId, EventId, EventKind, Millis, RecordedEvent};

/// The severity in the routing key of every alert.
const ALERT_SEVERITY: &str = "warning";

/// A message body with the data needed to publish it. It is stored in this form until RabbitMQ has confirmed the message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) routing_key: String,
    /// Messages with the same order key are delivered in order, one at a time (rule P28 in docs/internals/protocol.md).
    pub(crate) order_key: String,
    /// CloudEvents `type`.
    pub(crate) kind: String,
    /// CloudEvents `subject`.
    pub(crate) subject: String,
    pub(crate) payload: String,
}

/// The JSON body. Its field names are those of `stratavore events -o json`, in the same order.
#[derive(Serialize)]
struct Body<'a> {
    id: String,
    index: u64,
    /// The event's number among the events of the Raft log entry at `index`.
    ordinal: u32,
    time: String,
    r#type: &'static str,
    project: Option<&'a str>,
    runner: Option<&'a str>,
    epoch: Option<String>,
    host: Option<String>,
    reason: &'a str,
    actor: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit_code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    signal: Option<i32>,
}

impl Envelope {
    pub(crate) fn from_event(event: &RecordedEvent) -> Self {
        let host_name = event.host_name.as_ref().map(ToString::to_string);
        let body = Body {
            id: event.id.to_string(),
            index: event.id.index,
            ordinal: event.id.ordinal,
            time: format_rfc3339(event.at),
            r#type: event.kind.as_str(),
            project: event.project.as_ref().map(|project| project.as_str()),
            runner: event.runner.as_ref().map(|runner| runner.as_str()),
            epoch: event.epoch.map(|epoch| epoch.to_string()),
            host: host_name.or_else(|| event.host.map(|host| host.to_string())),
            reason: &event.reason,
            actor: event.actor.to_string(),
            exit_code: event.exit_code,
            signal: event.signal,
        };
        let order_key = order_key(event);
        Self {
            routing_key: routing_key(event),
            kind: format!("dev.stratavore.{}.v1", event.kind),
            subject: order_key.clone(),
            order_key,
            // A struct of strings and numbers always has a JSON form.
            payload: serde_json::to_string(&body).unwrap_or_default(),
        }
    }
}

/// The message id. It is the same on every attempt and node, so consumers can detect duplicates (rule P28). A restore
/// of the cluster can reuse log indexes, but it raises `id.incarnation`, so the message id stays unique.
pub(crate) fn message_id(cluster: &str, id: EventId) -> String {
    format!("{cluster}/{}/{}/{}", id.incarnation, id.index, id.ordinal)
}

/// CloudEvents `source` of all this cluster's messages.
pub(crate) fn cloud_events_source(cluster: ClusterId) -> String {
    format!("/stratavore/{cluster}")
}

/// The routing key: the event's type followed by its project, as in `runner.started.web`. An event without a project uses its
/// host's name instead, if it has one. An alert always uses its severity.
pub(crate) fn routing_key(event: &RecordedEvent) -> String {
    let kind = event.kind.as_str();
    if event.kind == EventKind::SystemAlert {
        return format!("{kind}.{ALERT_SEVERITY}");
    }
    match (&event.project, &event.host_name) {
        (Some(project), _) => format!("{kind}.{project}"),
        (None, Some(host)) => format!("{kind}.{host}"),
        (None, None) => kind.to_owned(),
    }
}

/// The order key is the event's runner, or else its host, or else its project, or else the cluster.
fn order_key(event: &RecordedEvent) -> String {
    match (event.runner, event.host, &event.project) {
        (Some(runner), ..) => format!("runner/{runner}"),
        (None, Some(host), _) => format!("host/{host}"),
        (None, None, Some(project)) => format!("project/{project}"),
        (None, None, None) => "cluster".to_owned(),
    }
}

/// Formats a time as RFC 3339, always with three decimals for the seconds.
pub(crate) fn format_rfc3339(at: Millis) -> String {
    let timestamp = i64::try_from(at.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    timestamp.map_or_else(String::new, |time| format!("{time:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample::event;

    #[test]
    fn a_routing_key_is_the_type_followed_by_the_project_host_or_severity() {
        let mut started = event(5, EventKind::RunnerStarted);
        started.project = Some("web".parse().unwrap());
        assert_eq!(routing_key(&started), "runner.started.web");
        let mut ready = event(5, EventKind::HostReady);
        ready.host_name = Some("host-0".parse().unwrap());
        assert_eq!(routing_key(&ready), "host.ready.host-0");
        assert_eq!(routing_key(&event(5, EventKind::TokenCreated)), "token.created");
        assert_eq!(routing_key(&event(5, EventKind::SystemAlert)), "system.alert.warning");
    }

    #[test]
    fn p28_the_order_key_is_runner_else_host_else_project_else_cluster() {
        let mut event = event(5, EventKind::RunnerStarted);
        assert_eq!(order_key(&event), "cluster");
        event.project = Some("web".parse().unwrap());
        assert_eq!(order_key(&event), "project/web");
        event.host = Some("0000000000".parse().unwrap());
        assert_eq!(order_key(&event), "host/0000000000");
        event.runner = Some("1111111111".parse().unwrap());
        assert_eq!(order_key(&event), "runner/1111111111");
    }

    #[test]
    fn p28_a_message_is_the_same_bytes_every_time() {
        let event = RecordedEvent { at: Millis(1_700_000_000_000), ..event(7, EventKind::QuotaSet) };
        let envelope = Envelope::from_event(&event);
        assert_eq!(envelope, Envelope::from_event(&event));
        assert_eq!(
            envelope.payload,
            r#"{"id":"1.7.0","index":7,"ordinal":0,"time":"2023-11-14T22:13:20.000Z","type":"quota.set","project":null,"runner":null,"epoch":null,"host":null,"reason":"","actor":"system"}"#
        );
        assert_eq!(envelope.kind, "dev.stratavore.quota.set.v1");
        assert_eq!(message_id("c", event.id), "c/1/7/0");
    }
}
