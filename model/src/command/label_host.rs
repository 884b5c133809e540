//! The replicated command `LabelHost`, which implements `stratavore hosts label`.

use serde::Serialize;

use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::host::Labels;
use crate::limits::check_labels;
use crate::state::canonical::Format;
use crate::state::query::resolve_host;

/// Sets and removes labels of a host. Runners that are already on the host stay there, even if they asked for a label that is now
/// gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LabelHost {
    /// The host's name or id.
    pub host: String,
    /// The labels to add or overwrite.
    pub set: Labels,
    /// The keys to remove. A key that is also in `set` is set, not removed.
    pub remove: Vec<String>,
}

impl CommandHandler for LabelHost {
    const NAME: &'static str = "label_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // The command is refused while the cluster's queue of events that await export is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    /// The cluster compares this hash to recognise a retry of the request.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        audit.add_quoted("set", self.set.iter().map(|(key, value)| [key, "=", value].concat()));
        audit.add_quoted("remove", &self.remove);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // This command can be very frequent, because some users publish measurements as host labels. The host's record is
        // therefore cloned only once, and then edited in place.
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
        // If the labels are invalid, the error names "set" as the bad argument.
        check_labels("set", &host.labels)?;
        if changed {
            tx.emit_host_event(EventKind::HostLabeled, &host, &format_labels(&host.labels));
            tx.put_host(host);
        }
        Ok(Success::with_host_id(id))
    }
}

/// Formats the labels as comma-separated `key=value` pairs.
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
    fn labels_are_set_and_removed() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        let label_command = |set: &[(&str, &str)], remove: &[&str]| {
            Command::LabelHost(LabelHost {
                host: "a".into(),
                set: set.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
                remove: remove.iter().map(|key| (*key).into()).collect(),
            })
        };
        lab.apply_as_admin(label_command(&[("zone", "x"), ("gpu", "1")], &[])).unwrap();
        lab.apply_as_admin(label_command(&[("zone", "y")], &["gpu"])).unwrap();
        let labels = &lab.state.host(host).unwrap().labels;
        assert_eq!(*labels, Labels::from([("zone".into(), "y".into())]));
        assert!(lab.apply_as_admin(label_command(&[("bad key", "y")], &[])).is_err());
        // `zone` is both set and removed, so it stays. `gpu` is already gone. Nothing changes, so there is no event.
        let count_label_events = |lab: &Lab| {
            lab.changes.events().iter().filter(|event| event.kind == EventKind::HostLabeled).count()
        };
        let before = count_label_events(&lab);
        lab.apply_as_admin(label_command(&[("zone", "y")], &["zone", "gpu"])).unwrap();
        assert_eq!((lab.state.host(host).unwrap().labels.len(), count_label_events(&lab)), (1, before));
        lab.apply_as_admin(label_command(&[], &["zone"])).unwrap();
        assert_eq!((lab.state.host(host).unwrap().labels.len(), count_label_events(&lab)), (0, before + 1));
    }
}
