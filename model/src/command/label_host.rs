//! The replicated command `LabelHost`, behind `stratavore hosts label`.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash};
use crate::event::EventKind;
use crate::host::Labels;
use crate::limits::check_labels;
use crate::query::resolve_host;
use crate::tx::Tx;

/// Sets and removes labels of a host; runners already there stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LabelHost {
    /// Name or id.
    pub host: String,
    pub set: Labels,
    /// The keys to remove. A key that is also in `set` stays.
    pub remove: Vec<String>,
}

impl CommandHandler for LabelHost {
    const NAME: &'static str = "label_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        audit.add_quoted("set", self.set.iter().map(|(key, value)| [key, "=", value].concat()));
        audit.add_quoted("remove", &self.remove);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // Clone the row only this once: a cluster that publishes measurements as host labels sends this command very often.
        let mut host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        let mut changed = false;
        for key in self.remove.iter().filter(|key| !self.set.contains_key(*key)) {
            changed |= host.labels.remove(key).is_some();
        }
        for (key, value) in &self.set {
            match host.labels.get_mut(key) {
                Some(old) if old == value => continue,
                Some(old) => old.clone_from(value),
                None => drop(host.labels.insert(key.clone(), value.clone())),
            }
            changed = true;
        }
        check_labels("set", &host.labels)?;
        if changed {
            tx.host_event(EventKind::HostLabeled, &host, &format_labels(&host.labels));
            tx.put_host(host);
        }
        Ok(Success::host(id))
    }
}

/// Comma-separated `key=value` pairs.
fn format_labels(labels: &Labels) -> String {
    let mut text = String::with_capacity(labels.iter().map(|(key, value)| key.len() + value.len() + 2).sum());
    for (key, value) in labels {
        if !text.is_empty() {
            text.push(',');
        }
        text.extend([key.as_str(), "=", value]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::lab::Lab;

    #[test]
    fn sets_and_removes() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        let label = |set: &[(&str, &str)], remove: &[&str]| {
            Command::LabelHost(LabelHost {
                host: "a".into(),
                set: set.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
                remove: remove.iter().map(|key| (*key).into()).collect(),
            })
        };
        lab.user(label(&[("zone", "x"), ("gpu", "1")], &[])).unwrap();
        lab.user(label(&[("zone", "y")], &["gpu"])).unwrap();
        let labels = &lab.state.host(host).unwrap().labels;
        assert_eq!(*labels, Labels::from([("zone".into(), "y".into())]));
        assert!(lab.user(label(&[("bad key", "y")], &[])).is_err());
        // A label that is both set and removed in one command stays; nothing changes, so there is no event.
        let label_events = |lab: &Lab| {
            lab.changes.events().iter().filter(|event| event.kind == EventKind::HostLabeled).count()
        };
        let before = label_events(&lab);
        lab.user(label(&[("zone", "y")], &["zone", "gpu"])).unwrap();
        assert_eq!((lab.state.host(host).unwrap().labels.len(), label_events(&lab)), (1, before));
        lab.user(label(&[], &["zone"])).unwrap();
        assert_eq!((lab.state.host(host).unwrap().labels.len(), label_events(&lab)), (0, before + 1));
    }
}
