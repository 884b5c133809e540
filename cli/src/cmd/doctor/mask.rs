//! Decides what of a configuration, a log or the metrics may be in a bundle. Only what is listed here passes, and the few free
//! texts among that are masked as well.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

pub(super) const HIDDEN: &str = "[hidden]";
const TEXT_CHARS_MAX: usize = 500;
/// A shorter secret would match ordinary words.
const SECRET_BYTES_MIN: usize = 4;
/// An unbroken run of this many letters and digits is taken for a key.
const KEY_BYTES_MIN: usize = 20;

const SECRET_WORDS: [&str; 7] = ["password", "passwd", "passphrase", "secret", "token", "key", "credential"];

/// The last parts of configuration keys whose values are shown.
const SETTINGS: &str = "accounts_dir alarm_after archive archive_endpoint archive_region container_runtime enabled every format heartbeats hold \
    host idle_renewals_per_second isolation keep keep_events kept_log_entries level listen max_cpu max_memory max_runners \
    max_tokens_per_day model_proxy port programs publisher_confirms retain_runners runners_socket tls to udp_gso uid_min url";
const SETTING_UNITS: [&str; 7] = ["_port", "_ms", "_seconds", "_days", "_bytes", "_max", "_percent"];

/// Log fields that hold ids, names and addresses.
const NAME_FIELDS: &str = "actor address backup by cluster grpc host leader node peer port role runner server session task unit version voter";
/// Log fields that hold the text of an error.
const ERROR_FIELDS: [&str; 4] = ["cause", "error", "reason", "why"];
/// Modules whose errors can repeat a command, a conversation or a message to a person.
const PRIVATE_TARGETS: &str =
    "adapter checkpoint event_loop notify project_file proxy runner schedules session shim";

/// Fields that mark a record whose error can do the same.
const PRIVATE_FIELDS: [&str; 7] =
    ["channel", "command", "program", "project", "runner", "schedule", "session"];

fn is_listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

fn names_a_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| name.trim_end_matches('s').ends_with(word))
}

/// Masks texts. It also knows this machine's secrets, so that it finds them where nothing marks them.
#[derive(Debug, Default)]
pub(super) struct Mask {
    secrets: BTreeSet<String>,
}

impl Mask {
    /// Remembers `value` if `name` is that of a secret.
    pub(super) fn learn(&mut self, name: &str, value: &str) {
        if names_a_secret(name) && value.len() >= SECRET_BYTES_MIN {
            self.secrets.insert(value.to_owned());
        }
    }

    /// Keeps the first line, without what is quoted, assigned, in a URL behind its host, or looks like a key.
    pub(super) fn text(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // In this order a secret goes before those that are its beginning.
        for secret in self.secrets.iter().rev() {
            text = text.replace(secret, HIDDEN);
        }
        let line = without_quotes(text.lines().next().unwrap_or_default());
        let mut announced = false;
        let mut words = Vec::new();
        for word in line.split_whitespace() {
            words.push(if announced { HIDDEN.to_owned() } else { mask_word(word) });
            announced = word.strip_suffix([':', '=']).is_some_and(names_a_secret)
                || ["bearer", "basic"].contains(&word.to_ascii_lowercase().as_str());
        }
        words.join(" ").chars().take(TEXT_CHARS_MAX).collect()
    }

    /// One line for a value of the configuration. `key` is like `daemon.grpc_port`.
    pub(super) fn setting(&self, key: &str, value: &str) -> String {
        let is_key = key.chars().all(|c| c.is_ascii_lowercase() || c == '_' || c == '.');
        let (section, _) = key.split_once('.').unwrap_or_default();
        if !is_key || !stratavore_settings::SECTIONS.contains(&section) {
            return format!("{HIDDEN} (an unknown key)\n");
        }
        let last = key.rsplit('.').next().unwrap_or_default();
        let is_shown = is_listed(SETTINGS, last) || SETTING_UNITS.iter().any(|unit| last.ends_with(unit));
        let shown = if is_shown || value.is_empty() { self.text(value) } else { HIDDEN.to_owned() };
        format!("{key} = {shown}\n")
    }

    /// Keeps the records of `log` that this product wrote at level info or above, and counts the other lines.
    pub(super) fn log(&self, log: &str) -> String {
        let records: Vec<_> = log.lines().filter_map(|line| self.record(line)).collect();
        let left_out = log.lines().count() - records.len();
        let mut text: String = records.iter().flat_map(|record| [record.as_str(), "\n"]).collect();
        if left_out > 0 {
            text.push_str(&format!(
                "# {left_out} lines are left out: debug records, libraries' records, and other output\n"
            ));
        }
        text
    }

    fn record(&self, line: &str) -> Option<String> {
        let record: Map<String, Value> = serde_json::from_str(line).ok().or_else(|| human_record(line))?;
        let (level, target) = (record.get("level")?.as_str()?, record.get("target")?.as_str()?);
        if !["INFO", "WARN", "ERROR"].contains(&level) || !target.starts_with("stratavore") {
            return None;
        }
        let is_private = PRIVATE_TARGETS.split(' ').any(|module| target.contains(module))
            || PRIVATE_FIELDS.iter().any(|field| record.contains_key(*field));
        let mask_field = |name: &str, value: &Value| match value {
            Value::Number(_) | Value::Bool(_) if !names_a_secret(name) => value.clone(),
            Value::String(_) if ["timestamp", "level", "target"].contains(&name) => value.clone(),
            Value::String(text) if name == "message" || is_listed(NAME_FIELDS, name) => {
                self.text(text).into()
            }
            Value::String(text) if ERROR_FIELDS.contains(&name) && !is_private => self.text(text).into(),
            Value::String(text) if ERROR_FIELDS.contains(&name) => only_os_error(text).into(),
            _ => Value::from(HIDDEN),
        };
        let fields = record.iter().map(|(name, value)| (name.clone(), mask_field(name, value)));
        Some(Value::Object(fields.collect()).to_string())
    }
}

/// Keeps this product's metrics, except the series of single runners, whose names people choose.
pub(super) fn metrics(text: &str) -> String {
    let is_own = |line: &str| {
        ["stratavore_", "# HELP stratavore_", "# TYPE stratavore_"]
            .iter()
            .any(|start| line.starts_with(start))
    };
    text.lines()
        .filter(|line| is_own(line) && !line.contains("scope=\"runner\""))
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// Reads `TIME LEVEL MESSAGE NAME=VALUE …`, which `stratavore up` has its daemons write.
fn human_record(line: &str) -> Option<Map<String, Value>> {
    let mut words = line.split_whitespace().peekable();
    let (time, level) = (words.next()?, words.next()?);
    time.parse::<jiff::Timestamp>().ok()?;
    let message: Vec<_> = std::iter::from_fn(|| words.next_if(|word| !word.contains('='))).collect();
    let mut record = Map::new();
    while let Some((name, value)) = words.next().and_then(|word| word.split_once('=')) {
        if ERROR_FIELDS.contains(&name) {
            // Nothing marks the end of a text, so what looks like a further field may be a part of it.
            let rest: Vec<_> = std::iter::once(value).chain(words).collect();
            record.insert(name.to_owned(), rest.join(" ").trim_start_matches('"').into());
            break;
        }
        let value = match value.parse::<i64>() {
            Ok(number) => Value::from(number),
            Err(_) if is_listed(NAME_FIELDS, name) => value.trim_matches('"').into(),
            Err(_) => break,
        };
        record.insert(name.to_owned(), value);
    }
    for field in PRIVATE_FIELDS.into_iter().filter(|field| line.contains(&format!(" {field}="))) {
        record.entry(field).or_insert_with(|| HIDDEN.into());
    }
    let fixed = [("timestamp", time), ("level", level), ("target", "stratavore")];
    record.extend(fixed.map(|(name, value)| (name.to_owned(), Value::from(value))));
    record.insert("message".to_owned(), message.join(" ").into());
    Some(record)
}

fn only_os_error(text: &str) -> String {
    let number =
        text.split_once("(os error ").and_then(|(_, rest)| rest.split_once(')')?.0.parse::<u16>().ok());
    number.map_or_else(|| HIDDEN.to_owned(), |number| format!("{HIDDEN} (os error {number})"))
}

/// Hides all from the first quotation mark on. Where a quotation ends cannot be known, since it may hold such marks itself.
fn without_quotes(line: &str) -> String {
    let opens = |(at, c): &(usize, char)| match c {
        '"' | '`' | '{' => true,
        '\'' => !line[..*at].ends_with(char::is_alphanumeric),
        _ => false,
    };
    line.char_indices()
        .find(opens)
        .map_or_else(|| line.to_owned(), |(at, _)| format!("{}{HIDDEN}", &line[..at]))
}

fn mask_word(word: &str) -> String {
    if let Some((name, _)) = word.split_once('=').filter(|(name, _)| !name.contains("://")) {
        return format!("{}={HIDDEN}", mask_word(name));
    }
    if let Some((scheme, rest)) = word.split_once("://") {
        // A password may hold any character, so a URL with a login goes as a whole.
        let host =
            if rest.contains('@') { "" } else { rest.split(['/', '?', '#']).next().unwrap_or_default() };
        let tail = if host.len() < rest.len() { HIDDEN } else { "" };
        return format!("{}://{}{tail}", mask_word(scheme), mask_word(host));
    }
    let is_key = |run: &str| run.len() >= KEY_BYTES_MIN && uuid::Uuid::try_parse(run).is_err();
    let has_key =
        word.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_' && c != '+').any(|run| {
            // Names such as `reconcile_interval_seconds` are long too.
            is_key(run) && run.contains(|c: char| c.is_ascii_digit() || c.is_ascii_uppercase())
        });
    if has_key || word.contains('@') { HIDDEN.to_owned() } else { word.to_owned() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn free_text_loses_what_could_be_secret() {
        let mut mask = Mask::default();
        mask.learn("ANTHROPIC_API_KEY", "sesame");
        for text in [
            "the server refused sesame",
            "cannot run \"say \\\"x\\\" hunter2\"",
            "cannot run 'say hunter2'",
            "first line\nhunter2",
            "at postgres://me:a/hunter2@db/x",
            "at https://api.example/bot-hunter2/send?x=1",
            "with PASS=hunter2",
            "password: hunter2",
            "Authorization: Bearer hunter2",
            "got sk-ant-0123456789-hunter2",
        ] {
            let masked = mask.text(text);
            assert!(!masked.contains("hunter2") && !masked.contains("sesame"), "{masked}");
        }
        let plain = "the node's disk /var/lib/stratavore is full: No space left on device (os error 28)";
        assert_eq!(mask.text(plain), plain);
    }

    #[test]
    fn only_listed_settings_show_their_values() {
        let mask = Mask::default();
        assert_eq!(mask.setting("daemon.grpc_port", "7"), "daemon.grpc_port = 7\n");
        assert_eq!(mask.setting("backup.password", "7"), "backup.password = [hidden]\n");
        assert_eq!(mask.setting("web.new_key_of_next_year", "x"), "web.new_key_of_next_year = [hidden]\n");
        assert!(!mask.setting("hunter2", "").contains("hunter2"));
    }

    #[test]
    fn records_in_the_human_format_obey_the_same_lists() {
        let masked = Mask::default().log(
            "2026-01-02T03:04:05.678901Z  INFO node started node=1 grpc=127.0.0.1:7 text=a prompt host=prompt\n\
             2026-01-02T03:04:06.678901Z  WARN no start error=a prompt host=prompt runner=5f3a\n\
             2026-01-02T03:04:07.678901Z ERROR no write error=the disk is full\n\
             2026-01-02T03:04:08.678901Z DEBUG a prompt\n",
        );
        assert!(!masked.contains("prompt"), "{masked}");
        for kept in ["node started", "127.0.0.1:7", "no start", "the disk is full"] {
            assert!(masked.contains(kept), "{kept} is not in {masked}");
        }
    }

    #[test]
    fn only_listed_fields_of_own_records_pass() {
        let record = |level, target| {
            json!({"level": level, "target": target, "message": "it failed", "runner": "5f3a", "code": 3,
                "error": "fix the prompt (os error 2)", "arguments": "fix the prompt"})
        };
        let log = format!(
            "{}\n{}\n{}\nfix the prompt\n",
            record("WARN", "stratavore_agent"),
            record("DEBUG", "stratavore_agent"),
            record("WARN", "hyper")
        );
        let masked = Mask::default().log(&log);
        assert!(!masked.contains("prompt"), "{masked}");
        for kept in ["it failed", "5f3a", "\"code\":3", "(os error 2)", "3 lines are left out"] {
            assert!(masked.contains(kept), "{kept} is not in {masked}");
        }
    }
}
