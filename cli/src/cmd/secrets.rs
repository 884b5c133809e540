//! `secrets`: variables that every runner of a person, or of a project, has. No value is ever an argument.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use serde_json::json;
use stratavore_proto::v1::{ListSecretsRequest, Secret, SetSecretRequest};

use super::OK;
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::session::cannot;
use crate::term::input::Input;
use crate::view::json::known;
use crate::view::table::Table;
use crate::view::time;
use crate::{client, complete, view};

/// More than the cluster takes, in any encoding.
const READ_BYTES_MAX: usize = 128 * 1024;

#[derive(Debug, Clone, Args)]
pub(crate) struct SecretsArgs {
    /// Of this project, for everybody's runners in it; by default your own, for your runners in all projects.
    #[arg(long, global = true, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Set one, from a hidden prompt or from stdin: ANTHROPIC_API_KEY, CLAUDE_CODE_OAUTH_TOKEN, OPENAI_API_KEY, GIT_TOKEN, …
    #[command(after_help = "Examples:\n  \
        stratavore secrets set ANTHROPIC_API_KEY\n  \
        stratavore secrets set GIT_TOKEN --project web <token.txt")]
    Set { name: String },
    /// Show their names.
    #[command(after_help = "Example:\n  stratavore secrets list --project web")]
    List,
    /// Remove a secret; running runners keep it until their next start.
    #[command(after_help = "Example:\n  stratavore secrets remove GIT_TOKEN")]
    Remove {
        #[arg(add = complete::secrets())]
        name: String,
    },
}

pub(crate) async fn run(app: &App, args: SecretsArgs) -> Result<ExitCode> {
    let (client, project) = (app.client()?, args.project.unwrap_or_default());
    let change = match args.action {
        Some(Action::Set { name }) if name.contains('=') => {
            return Err(Failure::usage("the value of a secret cannot be given as an argument")
                .cause("arguments show in `ps` and in your shell's history")
                .next("stratavore secrets set NAME, and type or pipe the value"));
        }
        Some(Action::Set { name }) => Some((Some(value(&name).await?), name)),
        Some(Action::Remove { name }) => Some((None, name)),
        Some(Action::List) | None => None,
    };
    if let Some((value, name)) = change {
        let call = async |channel, request_id| {
            client::secrets(channel)
                .set_secret(SetSecretRequest {
                    request_id,
                    project: project.clone(),
                    name: name.clone(),
                    value: value.clone(),
                })
                .await
        };
        client.mutate("change the secret", None, call).await?;
    }
    let call = async |channel| {
        client::secrets(channel).list_secrets(ListSecretsRequest { project: project.clone() }).await
    };
    let secrets = client.read("list the secrets", call).await?.secrets;
    let item = |secret: &Secret| json!({"name": secret.name, "project": known(&secret.project), "set_at": time::rfc3339(secret.set_at_unix_ms)});
    view::list(app.output(), "SecretList", secrets.iter().map(item).collect(), || {
        let mut table = Table::new(&["NAME", "FOR", "AGE"]);
        for secret in &secrets {
            let holder =
                known(&secret.project).map_or_else(|| "you".into(), |project| format!("project {project}"));
            table.row(vec![
                secret.name.as_str().into(),
                holder.into(),
                time::age(secret.set_at_unix_ms).into(),
            ]);
        }
        table
    })?;
    OK
}

/// The terminal's echo is off until this is dropped, also by Ctrl-C.
struct Hidden(Termios);

impl Hidden {
    fn ask(name: &str) -> std::io::Result<Self> {
        let before = Self(tcgetattr(std::io::stdin())?);
        let mut hidden = before.0.clone();
        hidden.local_modes = (hidden.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        tcsetattr(std::io::stdin(), OptionalActions::Now, &hidden)?;
        write!(std::io::stderr(), "{name} (not shown): ")?;
        Ok(before)
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        tcsetattr(std::io::stdin(), OptionalActions::Flush, &self.0).ok();
    }
}

/// From a hidden prompt, or from stdin.
pub(super) async fn value(name: &str) -> Result<String> {
    let unread = cannot("read the value");
    let hidden = std::io::stdin().is_terminal().then(|| Hidden::ask(name)).transpose().map_err(&unread)?;
    let (mut input, mut bytes) = (Input::open().map_err(&unread)?, Vec::new());
    while bytes.len() < READ_BYTES_MAX && !(hidden.is_some() && bytes.ends_with(b"\n")) {
        match input.next().await.map_err(&unread)? {
            chunk if chunk.is_empty() => break,
            chunk => bytes.extend(chunk),
        }
    }
    text(&bytes).ok_or_else(|| {
        Failure::usage("the value cannot be used")
            .cause("it is empty, or no text in UTF-8 or UTF-16")
            .next("give it again")
    })
}

/// Without what editors and shells put around it.
fn text(bytes: &[u8]) -> Option<String> {
    known(&stratavore_settings::file::decode(bytes).ok()?.trim().replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_value_is_the_same_however_it_was_saved() {
        let saved: [&[u8]; 5] =
            [b"k1", b" k1\r\n\r\n", b"\xef\xbb\xbfk1\n", b"\xff\xfek\x001\0\r\0\n\0", b"\xfe\xff\0k\x001"];
        assert!(saved.iter().all(|bytes| super::text(bytes).as_deref() == Some("k1")));
        assert_eq!((super::text(b"\n"), super::text(b"k\xe4")), (None, None));
    }
}
