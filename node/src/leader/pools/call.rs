//! One call of a pool's command or webhook. The join token goes into a variable or into the request's body, and is taken out of
//! whatever the command prints.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;
use stratavore_certs::JoinToken;
use stratavore_model::command::{AdvanceOrder, OrderStep};
use stratavore_model::pool::{PoolRecord, PoolWebhook};
use stratavore_model::{State, TokenId};

use crate::gate::Permit;
use crate::notify::Notifier;

/// How much of the end of a command's output is read, and how much of that is kept.
const READ_BYTES_MAX: u64 = 16 << 10;
const KEPT_BYTES_MAX: usize = 500;

pub(super) struct Call {
    order: TokenId,
    pool: PoolRecord,
    /// `None` for a removal.
    token: Option<JoinToken>,
    /// The nodes' join addresses, with commas between them.
    servers: String,
}

impl Call {
    pub(super) fn new(state: &State, order: TokenId, token: Option<JoinToken>) -> Option<Self> {
        let pool = state.pool(&state.order(order)?.pool)?.clone();
        let servers: Vec<_> =
            state.nodes().filter(|node| !node.removed).map(|node| node.addresses.join.as_str()).collect();
        Some(Self { order, pool, token, servers: servers.join(",") })
    }

    const fn verb(&self) -> &'static str {
        if self.token.is_some() { "create" } else { "remove" }
    }

    fn host_name(&self) -> String {
        format!("{}-{}", self.pool.name, self.order)
    }

    const fn time_limit(&self) -> Duration {
        Duration::from_millis(self.pool.settings.join_timeout_ms)
    }

    /// Returns the step to record. A successful `create` has none: what counts is that the host connects.
    pub(super) async fn make(self, permit: Permit, notifier: &Notifier) -> Option<AdvanceOrder> {
        let (pool, order, call) = (self.pool.name.as_str(), self.order, self.verb());
        tracing::info!(pool, %order, call, "calling a pool's provider");
        let mut output = String::new();
        let outcome = match &self.pool.settings.webhook {
            Some(webhook) => self.post(webhook, notifier).await,
            None => self
                .run(permit, &mut output)
                .await
                .unwrap_or_else(|error| Err(format!("the command cannot be run on the leader: {error}"))),
        };
        let Err(problem) = outcome else {
            return self.token.is_none().then(|| AdvanceOrder::new(order, OrderStep::Removed));
        };
        tracing::warn!(pool, %order, call, problem, output, "a pool's provider has failed");
        let step = if self.token.is_some() { OrderStep::NotCreated } else { OrderStep::NotRemoved };
        Some(AdvanceOrder { id: order, step, problem, output })
    }

    async fn post(&self, webhook: &PoolWebhook, notifier: &Notifier) -> Result<(), String> {
        let mut data = json!({"pool": self.pool.name, "order": self.order, "host_name": self.host_name()});
        if let Some(token) = &self.token {
            data["token"] = json!(token.reveal().as_str());
            data["server"] = json!(self.servers);
            data["slots"] = json!(self.pool.settings.slots);
            data["labels"] = json!(self.pool.host_labels());
        }
        let body = json!({"type": format!("machine.{}", self.verb()), "data": data}).to_string();
        let [url, secret] =
            [&webhook.secret_url, &webhook.secret_token].map(|bytes| String::from_utf8_lossy(bytes.reveal()));
        let id = format!("{}-{}", self.order, self.verb());
        match tokio::time::timeout(self.time_limit(), notifier.call_webhook(&url, &secret, &id, body)).await {
            Ok(outcome) => outcome.map_err(|why| format!("the webhook has failed: {why}")),
            Err(_) => Err(format!("the webhook has not answered within {} s", self.time_limit().as_secs())),
        }
    }

    /// The outer error says that the command could not be run, and the inner one how it has failed.
    async fn run(&self, _: Permit, output: &mut String) -> io::Result<Result<(), String>> {
        let (program, arguments) =
            self.pool.settings.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let file = unnamed_file()?;
        let mut command = tokio::process::Command::new(program);
        command.args(arguments).args([self.verb(), self.order.as_str()]).current_dir("/").process_group(0);
        // The node's own settings, with their passwords, would also configure an agent that the command starts.
        command.env_clear().envs(
            std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"STRATAVORE_")),
        );
        command.env("STRATAVORE_POOL", self.pool.name.as_str()).env("STRATAVORE_HOST_NAME", self.host_name());
        if let Some(token) = &self.token {
            command.env("STRATAVORE_TOKEN", token.reveal().as_str()).env("STRATAVORE_SERVER", &self.servers);
            command.env("STRATAVORE_SLOTS", self.pool.settings.slots.to_string());
        }
        let mut child =
            command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?).spawn()?;
        let outcome = match tokio::time::timeout(self.time_limit(), child.wait()).await {
            Ok(status) => match status? {
                status if status.success() => return Ok(Ok(())),
                status => status.code().map_or_else(
                    || format!("the command was ended by signal {}", status.signal().unwrap_or(0)),
                    |code| format!("the command has exited with code {code}"),
                ),
            },
            Err(_) => {
                let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
                group.map(|group| kill_process_group(group, Signal::KILL));
                format!("the command has not ended within {} s, and was killed", self.time_limit().as_secs())
            }
        };
        *output = last_words(&read_end(&file).unwrap_or_default(), self.token.as_ref());
        Ok(Err(outcome))
    }
}

/// Takes a command's output. A pipe would kill the command, halfway through its work, if this node died.
fn unnamed_file() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("stratavore-pool-{}", uuid::Uuid::new_v4()));
    let file = OpenOptions::new().read(true).append(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}

fn read_end(file: &File) -> io::Result<String> {
    let length = file.metadata()?.len();
    let mut bytes = vec![0; length.min(READ_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, length.saturating_sub(READ_BYTES_MAX))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The end of `output` as one line, without the token's secret.
fn last_words(output: &str, token: Option<&JoinToken>) -> String {
    let token = token.map(JoinToken::reveal);
    let secret = token.as_ref().and_then(|token| token.rsplit('.').next());
    let is_secret = |word: &str| word.contains("svt1.") || secret.is_some_and(|secret| word.contains(secret));
    let words = output
        .split(|letter: char| letter.is_whitespace() || letter.is_control())
        .filter(|word| !word.is_empty());
    let line = words.map(|word| if is_secret(word) { "(token)" } else { word }).collect::<Vec<_>>().join(" ");
    line[line.ceil_char_boundary(line.len().saturating_sub(KEPT_BYTES_MAX))..].to_owned()
}

#[cfg(test)]
mod tests {
    use stratavore_certs::{Role, SpkiHash};

    use super::*;

    #[test]
    fn what_a_command_has_printed_is_short_and_has_no_token() {
        let token = JoinToken::generate(Role::Host, "0123456789abcdef", SpkiHash([1; 32])).unwrap();
        let text = token.reveal();
        let output = format!(
            "{}\n+ join --token={}\nsecret {}\x1b\n",
            "ä".repeat(600),
            *text,
            text.rsplit('.').next().unwrap()
        );
        let kept = last_words(&output, Some(&token));
        assert!(kept.ends_with("ä + join (token) secret (token)") && kept.len() <= KEPT_BYTES_MAX, "{kept}");
    }
}
