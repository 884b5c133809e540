//! Tests notifications and answers sent from them. Each notification service is a fake server on loopback, except in `real_ntfy`.

mod answers;
mod choices;
mod delivery;
mod links;
mod pulls;
mod real_ntfy;
mod tls;

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::sessions::SessionFarm;

use super::roles::words;

/// A command that does nothing, with markup of every service, an escape sequence, a text direction override and line ends.
const HOSTILE: &str = ": '<b>&amp;</b> <!channel> <http://a.invalid|x> *b* _i_ [l](u) ``` 😀 </pre><script>x</script> \x1b[31m\u{202e}\r\n.\nBcc: x@example.invalid'";

/// Lets a developer's channel reach the test's receivers.
fn trusting_loopback() -> Plan {
    Plan::default().configured("daemon:\n  trusted_servers: [127.0.0.1]\n")
}

/// Adds a webhook channel with this name for the administrator, and returns its receiver.
fn webhook(farm: &LocalFarm, name: &str, options: &str) -> Webhook {
    let receiver = Webhook::start();
    farm.cli(&words(&format!("notify add webhook --name {name} --url {} {options}", receiver.url))).ok();
    receiver
}

#[track_caller]
fn await_channel(farm: &LocalFarm, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(&format!("channel {name} to be as expected"), SOON * 2, || {
        let channels = farm.cli_until_ok(&words("notify list --all -o json")).items("ChannelList");
        channels
            .iter()
            .find(|channel| channel["name"] == name && condition(channel))
            .cloned()
            .ok_or_else(|| format!("{channels:?}"))
    })
}

fn fails(channel: &Value, field: &str, words: &str) -> bool {
    channel[field]["why"].as_str().is_some_and(|why| why.contains(words))
}

fn column(events: &[Value], field: &str) -> Vec<String> {
    events.iter().map(|event| event[field].as_str().unwrap_or("-").to_owned()).collect()
}

/// Makes the session ask whether it may run `command`, and returns the question's id.
#[track_caller]
fn ask_to_run(farm: &SessionFarm, session: &str, command: &str) -> String {
    farm.say(session, &format!("\x10{}", Value::from(command)));
    farm.await_question(session, &command[..8])
}

#[track_caller]
fn assert_harmless(text: &str) {
    assert!(!text.contains(['\x1b', '\r', '\u{202e}']), "{text:?}");
}
