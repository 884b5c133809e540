//! The `token` command, which creates, lists and revokes tokens.

use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgAction, Args, Subcommand};
use stratavore_adapter::shell;
use stratavore_proto::v1::{ListTokensRequest, RevokeTokenRequest, Roles};
use uuid::Uuid;

use crate::app::App;
use crate::args::{Output, value};
use crate::client;
use crate::errors::{OK, Result};
use crate::token::{HolderKind, TokenSpec, create_api_token, create_join_token};
use crate::view;
use crate::view::json::{self, List};
use crate::view::token::TokenJson;

#[derive(Debug, Clone, Args)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    pub(crate) command: TokenCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a join token and print the command that uses it; or create a token for REST calls.
    #[command(after_help = "Examples:\n  \
        stratavore token create --role host --label gpu=yes\n  \
        stratavore token create --role host --uses 50 --ttl 2h\n  \
        stratavore token create --role user --as developer --project web\n  \
        stratavore token create --role api --as viewer --ttl 90d")]
    Create {
        /// The kind of member or client that the token is for.
        #[arg(long, value_enum, ignore_case = true)]
        role: HolderKind,
        /// The access role that the user or API token gets (default developer).
        #[arg(long = "as", value_name = "ROLE", ignore_case = true, value_parser = ["viewer", "developer", "operator", "admin"])]
        user_role: Option<String>,
        /// Give the access role only in these projects.
        #[arg(long = "project", value_name = "PROJECT", value_delimiter = ',', add = crate::complete::projects())]
        projects: Vec<String>,
        /// How long the token is valid (default 300s, or 30d for an API token).
        #[arg(long, value_name = "DURATION", value_parser = value::parse_duration)]
        ttl: Option<Duration>,
        /// How many hosts can join with this token (default 1).
        #[arg(long, value_name = "N")]
        uses: Option<u32>,
        /// A label for the host that joins with this token.
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = value::parse_key_value, action = ArgAction::Append)]
        labels: Vec<(String, String)>,
        /// Idempotency key.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
    /// Show the tokens (never their secrets).
    #[command(after_help = "Example:\n  stratavore token list")]
    List,
    /// Revoke a token.
    #[command(after_help = "Example:\n  stratavore token revoke TOKEN-ID")]
    Revoke {
        /// The token's id, as shown by `stratavore token list`.
        #[arg(value_name = "TOKEN-ID", add = crate::complete::tokens())]
        id: String,
        /// Idempotency key.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

/// Runs a subcommand of `token`.
pub(crate) async fn run(app: &App, args: TokenArgs) -> Result<ExitCode> {
    match args.command {
        TokenCommand::Create { role: holder_kind, user_role, projects, ttl, uses, labels, request_id } => {
            let roles = roles_from_flags(user_role.map(|role| role.to_lowercase()), projects);
            create_and_print(app, TokenSpec { holder_kind, roles, ttl, uses, labels, request_id }).await
        }
        TokenCommand::List => {
            let answer = app
                .client()?
                .read("list the tokens", async |channel| {
                    client::tokens(channel).list_tokens(ListTokensRequest {}).await
                })
                .await?;
            view::token::print(app.output(), &answer.tokens)?;
            OK
        }
        TokenCommand::Revoke { id, request_id } => {
            let answer = app
                .client()?
                .mutate(&format!("revoke token {id}"), request_id, async |channel, request_id| {
                    let request = RevokeTokenRequest { request_id, token_id: id.clone() };
                    client::tokens(channel).revoke_token(request).await
                })
                .await?;
            view::token::print(app.output(), &answer.token.into_iter().collect::<Vec<_>>())?;
            OK
        }
    }
}

/// Builds the access roles that a token gives, from `--as` and `--project`. Without projects, `role` applies in every project. If
/// neither flag is given, the result is `None`, and the cluster chooses the default role.
fn roles_from_flags(role: Option<String>, projects: Vec<String>) -> Option<Roles> {
    if projects.is_empty() {
        return role.map(|global| Roles { global, ..Roles::default() });
    }
    let role = role.unwrap_or_else(|| "developer".into());
    Some(Roles {
        global: String::new(),
        projects: projects.into_iter().map(|project| (project, role.clone())).collect(),
    })
}

async fn create_and_print(app: &App, spec: TokenSpec) -> Result<ExitCode> {
    if spec.holder_kind == HolderKind::Api {
        return create_and_print_api_token(app, spec).await;
    }
    let (holder_kind, has_default_rights) = (spec.holder_kind, spec.roles.is_none());
    let (token, answer) = create_join_token(app, spec).await?;
    let secret = token.reveal();
    let command = join_command(holder_kind, &secret, &answer.join_addresses);
    let info = answer.token.unwrap_or_default();
    if holder_kind == HolderKind::User && app.target()?.name == crate::context::LOCAL {
        view::print_message(
            "warning: commands on this local cluster run under your Unix account, so this user could read your admin credentials; for a team, install a cluster with `stratavore cluster create`",
        );
    }
    if holder_kind == HolderKind::User
        && has_default_rights
        && let Some(Roles { global, .. }) = &info.roles
    {
        view::print_message(&format!(
            "this token gives the role {global} in every project; use --as and --project to change that"
        ));
    }
    if app.output() == Output::Json {
        json::print(&List::new("TokenList", vec![TokenJson::from(&info).with_secret(&secret, &command)]))?;
        return OK;
    }
    view::print(&format!("{}\n{command}\n", secret.as_str()))?;
    let expires_at = view::time::format_rfc3339(info.expires_at_unix_ms).unwrap_or_default();
    let how_often = info.uses.map_or_else(|| "once".to_owned(), |uses| format!("by {uses} hosts"));
    view::print_message(&format!(
        "the token can be used {how_often}, until {expires_at}, and is shown only now. The second line of the output is the command to join with."
    ));
    OK
}

async fn create_and_print_api_token(app: &App, spec: TokenSpec) -> Result<ExitCode> {
    let (token, info) = create_api_token(app, spec).await?;
    if app.output() == Output::Json {
        // An API token has no command line for joining, so that field is empty.
        json::print(&List::new("TokenList", vec![TokenJson::from(&info).with_secret(&token, "")]))?;
        return OK;
    }
    view::print(&format!("{token}\n"))?;
    let expires_at = view::time::format_rfc3339(info.expires_at_unix_ms).unwrap_or_default();
    view::print_message(&format!(
        "token {} is valid until {expires_at}, and shown only now. Send it as `Authorization: Bearer TOKEN`.",
        info.id
    ));
    OK
}

/// Returns the shell command to run on the joining machine. The token goes through stdin, so that `ps` does not show it.
fn join_command(holder_kind: HolderKind, token: &str, addresses: &[String]) -> String {
    // To a shell, the brackets of an IPv6 address are a pattern.
    let quoted = Vec::from_iter(addresses.iter().map(|address| shell::quote(address)));
    let servers = if quoted.is_empty() { "NODE:50054".to_owned() } else { quoted.join(",") };
    let join = match holder_kind {
        HolderKind::Node => {
            format!(
                "stratavored join --data-dir /var/lib/stratavore --server {servers} --token-file - --advertise \"$(hostname -f)\""
            )
        }
        HolderKind::Host => {
            format!(
                "stratavore-agent join --data-dir /var/lib/stratavore-agent --server {servers} --token-file -"
            )
        }
        HolderKind::User | HolderKind::Api => format!("stratavore login --server {servers} --token-file -"),
    };
    format!("echo '{token}' | {join}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_join_command_can_be_pasted() {
        let addresses = ["a:50054".to_owned(), "b:50054".to_owned()];
        assert_eq!(
            join_command(HolderKind::User, "svt1.x", &addresses),
            "echo 'svt1.x' | stratavore login --server a:50054,b:50054 --token-file -"
        );
        assert!(join_command(HolderKind::Host, "t", &addresses).contains("stratavore-agent join --data-dir"));
        assert!(join_command(HolderKind::Node, "t", &[]).contains("--server NODE:50054"));
    }
}
