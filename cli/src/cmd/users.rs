//! The `users` command, which manages users, their roles and their devices.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{
    ListDevicesRequest, ListUsersRequest, RemoveDeviceRequest, RemoveUserRequest, SetRolesRequest,
};
use uuid::Uuid;

use crate::app::App;
use crate::errors::{OK, Result};
use crate::term::prompt::confirm_or_abort;
use crate::{client, complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct UsersArgs {
    #[command(subcommand)]
    command: Option<UsersCommand>,
}

#[derive(Debug, Clone, Subcommand)]
enum UsersCommand {
    /// Show all users and their roles.
    #[command(after_help = "Example:\n  stratavore users list")]
    List,
    /// Give a user a role. Unless --keep is given, it replaces all their other roles.
    #[command(after_help = "Examples:\n  \
        stratavore users set NAME --as operator\n  \
        stratavore users set NAME --as viewer --project web --keep")]
    Set {
        /// The user's name.
        #[arg(add = complete::users())]
        user: String,
        /// The role; each one includes the rights of those before it.
        #[arg(long = "as", ignore_case = true, value_parser = ["none", "viewer", "developer", "operator", "admin"])]
        role: String,
        /// Give the role only in these projects.
        #[arg(long = "project", value_name = "PROJECT", value_delimiter = ',', add = complete::projects())]
        projects: Vec<String>,
        /// Leave the user's other roles as they are.
        #[arg(long)]
        keep: bool,
        /// Idempotency key: repeating the command with the same key has no further effect.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
    /// Show your browsers, and the CLI logins that you confirmed in the web UI. An admin sees those of all users.
    #[command(
        after_help = "Examples:\n  stratavore users devices\n  stratavore users devices --remove 3f2a9c1b7e"
    )]
    Devices {
        /// Revoke this device's access.
        #[arg(long, value_name = "DEVICE")]
        remove: Option<String>,
    },
    /// Remove a user permanently, with their secrets, schedules and allow policies. Their deny policies, runners and sessions stay.
    #[command(after_help = "Example:\n  stratavore users remove NAME")]
    Remove {
        /// The user's name.
        #[arg(add = complete::users())]
        user: String,
        /// Do not ask for confirmation.
        #[arg(short = 'y', long)]
        yes: bool,
        /// Idempotency key: repeating the command with the same key has no further effect.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

/// Runs a subcommand of `users`.
pub(crate) async fn run(app: &App, args: UsersArgs) -> Result<ExitCode> {
    match args.command.unwrap_or(UsersCommand::List) {
        UsersCommand::List => {
            let call = async |channel| client::users(channel).list_users(ListUsersRequest {}).await;
            view::user::print(app.output(), &app.client()?.read("list the users", call).await?.users)?;
        }
        UsersCommand::Set { user, role, projects, keep, request_id } => {
            let operation = format!("set the roles of {user}");
            let request = SetRolesRequest {
                // `mutate` passes the actual id to `call` below.
                request_id: String::new(),
                user: normalise_user_name(&user),
                role: role.to_lowercase(),
                projects,
                keeps_others: keep,
            };
            let call = async |channel, request_id| {
                client::users(channel).set_roles(SetRolesRequest { request_id, ..request.clone() }).await
            };
            let changed = app.client()?.mutate(&operation, request_id, call).await?;
            view::user::print(app.output(), changed.user.as_slice())?;
            changed.notes.iter().for_each(|note| view::print_message(&crate::filter::one_line(note)));
        }
        UsersCommand::Devices { remove: None } => {
            let call = async |channel| client::users(channel).list_devices(ListDevicesRequest {}).await;
            view::device::print(app.output(), &app.client()?.read("list the devices", call).await?.devices)?;
        }
        UsersCommand::Devices { remove: Some(device) } => {
            let call = async |channel, request_id| {
                client::users(channel)
                    .remove_device(RemoveDeviceRequest { request_id, device: device.clone() })
                    .await
            };
            app.client()?.mutate(&format!("remove device {device}"), None, call).await?;
            view::print_message(&format!("device {device} is removed"));
        }
        UsersCommand::Remove { user, yes, request_id } => {
            confirm_or_abort(
                app,
                yes,
                &format!("Remove {user} and their secrets, schedules and policies that allow? [y/N] "),
            )?;
            let call = async |channel, request_id| {
                client::users(channel)
                    .remove_user(RemoveUserRequest { request_id, user: normalise_user_name(&user) })
                    .await
            };
            let removed = app.client()?.mutate(&format!("remove {user}"), request_id, call).await?;
            view::print_message(&format!(
                "{user} is removed; their runners and sessions stay with their projects"
            ));
            removed.notes.iter().for_each(|note| view::print_message(&crate::filter::one_line(note)));
        }
    }
    OK
}

/// Normalises a user name from the command line. It accepts `user/NAME`, because the audit log and `stratavore runners --verbose`
/// print that form.
fn normalise_user_name(name: &str) -> String {
    name.strip_prefix("user/").unwrap_or(name).to_lowercase()
}
