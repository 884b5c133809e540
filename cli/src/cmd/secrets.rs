//! The `secrets` command. A secret's value is read from a prompt or from stdin, never from command-line arguments, which other users
//! could see.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use serde::Serialize;
use stratavore_adapter::shell;
use stratavore_proto::v1::{ListSecretsRequest, ListSecretsResponse, Secret, SetSecretRequest, WithheldKey};

use crate::app::App;
use crate::errors::{Failure, OK, Result};
use crate::session::failed_to;
use crate::term::input::Input;
use crate::term::prompt::{Usually, offer};
use crate::view::json::non_empty;
use crate::view::table::Table;
use crate::view::time;
use crate::{client, complete, view};

/// The maximum number of bytes that are read for a value. Every value that the cluster accepts fits, even if it is given in
/// UTF-16.
const READ_BYTES_MAX: usize = 128 * 1024;

#[derive(Debug, Clone, Args)]
pub(crate) struct SecretsArgs {
    /// Manage this project's secrets, which all its runners get. The default is your own secrets, which your runners get in every
    /// project.
    #[arg(long, global = true, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Set a secret, such as ANTHROPIC_API_KEY, CLAUDE_CODE_OAUTH_TOKEN, OPENAI_API_KEY or GIT_TOKEN, from a hidden prompt or
    /// stdin.
    #[command(after_help = "Examples:\n  \
        stratavore secrets set ANTHROPIC_API_KEY\n  \
        stratavore secrets set GIT_TOKEN --project web <token.txt\n  \
        stratavore secrets set DB_NAME=storefront --plain")]
    Set {
        /// The name of the environment variable, such as ANTHROPIC_API_KEY.
        name: String,
        /// Store a non-secret variable. Its value is listed, is not redacted from files and conversations, and can be given as NAME=VALUE.
        #[arg(long)]
        plain: bool,
    },
    /// Show the names of the secrets, and the plain variables with their values.
    #[command(after_help = "Example:\n  stratavore secrets list --project web")]
    List,
    /// Remove a secret; runners that are already running keep it until they restart.
    #[command(after_help = "Example:\n  stratavore secrets remove GIT_TOKEN")]
    Remove {
        /// The name of the environment variable.
        #[arg(add = complete::secrets())]
        name: String,
    },
}

#[derive(Debug, Serialize)]
struct SecretJson {
    name: String,
    project: Option<String>,
    set_at: Option<String>,
    plain_value: Option<String>,
}

pub(crate) async fn run(app: &App, args: SecretsArgs) -> Result<ExitCode> {
    app.client()?;
    let project = args.project.unwrap_or_default();
    let plain = matches!(args.action, Some(Action::Set { plain: true, .. }));
    // The new value and the name of the secret to change. A value of `None` removes the secret.
    let change = match args.action {
        Some(Action::Set { name, plain: true }) if name.contains('=') => {
            name.split_once('=').map(|(name, value)| (Some(value.to_owned()), name.to_owned()))
        }
        Some(Action::Set { name, .. }) if name.contains('=') => {
            return Err(Failure::usage("the value of a secret cannot be given as an argument")
                .cause("arguments show in `ps` and in your shell's history")
                .advise("run `stratavore secrets set NAME`, and type the value or pipe it in; or add --plain if it is no secret"));
        }
        Some(Action::Set { name, .. }) => Some((Some(read_value(&name).await?), name)),
        Some(Action::Remove { name }) => Some((None, name)),
        Some(Action::List) | None => None,
    };
    if let Some((value, name)) = &change {
        let request = SetSecretRequest {
            request_id: String::new(),
            project: project.clone(),
            name: name.clone(),
            value: value.clone(),
            plain,
        };
        for withheld in set_and_check(app, request).await? {
            Box::pin(offer_consent(app, withheld)).await?;
        }
    }
    // Every action ends by listing the secrets.
    let secrets = list(app, &project).await?.secrets;
    let to_json = |secret: &Secret| SecretJson {
        name: secret.name.clone(),
        project: non_empty(&secret.project),
        set_at: time::format_rfc3339(secret.set_at_unix_ms),
        plain_value: secret.plain_value.clone(),
    };
    view::print_list(app.output(), "SecretList", secrets.iter().map(to_json).collect(), || {
        let mut table = Table::new(&["NAME", "FOR", "AGE", "VALUE"]);
        for secret in &secrets {
            let owner = non_empty(&secret.project)
                .map_or_else(|| "you".into(), |project| format!("project {project}"));
            table.add_row(vec![
                secret.name.as_str().into(),
                owner.into(),
                time::format_age(secret.set_at_unix_ms).into(),
                crate::filter::one_line(secret.plain_value.as_deref().unwrap_or("(hidden)")).into(),
            ]);
        }
        table
    })?;
    OK
}

/// Lists what `project` has. An empty name lists the caller's own, and those of every project that they can use.
pub(super) async fn list(app: &App, project: &str) -> Result<ListSecretsResponse> {
    let call = async |channel| {
        client::secrets(channel).list_secrets(ListSecretsRequest { project: project.into() }).await
    };
    app.client()?.read("list the secrets", call).await
}

pub(super) async fn set(app: &App, request: SetSecretRequest) -> Result<()> {
    set_and_check(app, request).await.map(drop)
}

/// Returns the endpoints that the caller's key needs their consent for.
async fn set_and_check(app: &App, request: SetSecretRequest) -> Result<Vec<WithheldKey>> {
    let call = async |channel, request_id| {
        client::secrets(channel).set_secret(SetSecretRequest { request_id, ..request.clone() }).await
    };
    Ok(app.client()?.mutate("change the secret", None, call).await?.withheld)
}

async fn offer_consent(app: &App, WithheldKey { url, note }: WithheldKey) -> Result<()> {
    view::print_message(&format!(
        "warning: {}, so your sessions there cannot start",
        crate::filter::one_line(&note)
    ));
    let Ok(parsed) = url.parse() else { return Ok(()) };
    if offer(app, &format!("Allow your model keys to go to {parsed}?"), Usually::No)? {
        return Box::pin(super::providers::allow(app, "", &parsed)).await;
    }
    view::print_message(&format!("to allow it, run `stratavore providers allow {}`", shell::quote(&url)));
    Ok(())
}

/// A guard that keeps the terminal's echo off. It holds the terminal's previous settings and restores them when it is dropped,
/// even after Ctrl-C.
struct HiddenInput(Termios);

impl HiddenInput {
    /// Turns the echo off, and prints a prompt for the secret `name`.
    fn prompt(name: &str) -> std::io::Result<Self> {
        let guard = Self(tcgetattr(std::io::stdin())?);
        let mut hidden = guard.0.clone();
        hidden.local_modes = (hidden.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        tcsetattr(std::io::stdin(), OptionalActions::Now, &hidden)?;
        write!(std::io::stderr(), "{name} (not shown): ")?;
        Ok(guard)
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        tcsetattr(std::io::stdin(), OptionalActions::Flush, &self.0).ok();
    }
}

/// Reads a secret value from a hidden prompt on a terminal, or else from stdin.
pub(super) async fn read_value(name: &str) -> Result<String> {
    let to_failure = failed_to("read the value");
    let hidden_input =
        std::io::stdin().is_terminal().then(|| HiddenInput::prompt(name)).transpose().map_err(&to_failure)?;
    let (mut input, mut bytes) = (Input::open().map_err(&to_failure)?, Vec::new());
    // A typed value ends at the first newline. A piped value ends at the end of the input.
    while bytes.len() < READ_BYTES_MAX && !(hidden_input.is_some() && bytes.ends_with(b"\n")) {
        match input.next().await.map_err(&to_failure)? {
            chunk if chunk.is_empty() => break,
            chunk => bytes.extend(chunk),
        }
    }
    decode_value(&bytes).ok_or_else(|| {
        Failure::usage("the value cannot be used")
            .cause("it is empty, or is not valid UTF-8 or UTF-16 text")
            .advise("run the command again with a valid value")
    })
}

/// Decodes a value from UTF-8 or UTF-16, and undoes what editors and shells add: it removes a byte order mark and surrounding
/// white space, and converts CRLF to LF. Returns `None` if the value is empty or is not valid text.
fn decode_value(bytes: &[u8]) -> Option<String> {
    non_empty(&stratavore_settings::file::decode(bytes).ok()?.trim().replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn decoding_ignores_the_encoding_and_surrounding_white_space() {
        let encoded: [&[u8]; 5] =
            [b"k1", b" k1\r\n\r\n", b"\xef\xbb\xbfk1\n", b"\xff\xfek\x001\0\r\0\n\0", b"\xfe\xff\0k\x001"];
        assert!(encoded.iter().all(|bytes| super::decode_value(bytes).as_deref() == Some("k1")));
        assert_eq!((super::decode_value(b"\n"), super::decode_value(b"k\xe4")), (None, None));
    }
}
