//! `stratavore inbox policy`: adds, lists and removes policies.

use clap::{Args, Subcommand};
use stratavore_proto::v1::{AddPolicyRequest, ListPoliciesRequest, RemovePolicyRequest};
use uuid::Uuid;

use crate::app::App;
use crate::errors::Result;
use crate::{client, complete, view};

#[derive(Debug, Clone, Args)]
pub(super) struct PolicyArgs {
    #[command(subcommand)]
    command: Option<PolicyCommand>,
}

#[derive(Debug, Clone, Subcommand)]
enum PolicyCommand {
    /// Add a policy that automatically answers permission requests in your name, in projects where you have the developer role. Without
    /// --project it applies to all of them, and requires that role for the whole cluster.
    #[command(
        after_help = "Examples:\n  stratavore inbox policy add allow --project web --tool Bash --pattern 'git status*'\n  \
        stratavore inbox policy add deny --tool Bash --pattern 'git push*'"
    )]
    Add {
        /// The answer to give.
        #[arg(value_parser = ["allow", "deny"])]
        choice: String,
        /// The project that the policy applies to; by default all projects.
        #[arg(long, add = complete::projects())]
        project: Option<String>,
        /// The tool's name, as `stratavore inbox` shows it: Bash, Edit, WebFetch.
        #[arg(long)]
        tool: String,
        /// A pattern for the whole command, path or URL, where * stands for any text; by default every use of the tool matches.
        /// In an allow policy, * does not match shell operators.
        #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        pattern: Option<String>,
        /// Idempotency key: repeating the command with the same key has no further effect.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
    /// Show the policies.
    #[command(after_help = "Example:\n  stratavore inbox policy list --project web")]
    List {
        /// Show only the policies that apply in this project.
        #[arg(long, add = complete::projects())]
        project: Option<String>,
    },
    /// Remove a policy.
    #[command(after_help = "Example:\n  stratavore inbox policy remove 5d41402abc")]
    Remove {
        /// The policy's id.
        policy: String,
        /// Idempotency key: repeating the command with the same key has no further effect.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

pub(super) async fn run(app: &App, args: PolicyArgs) -> Result<()> {
    match args.command.unwrap_or(PolicyCommand::List { project: None }) {
        PolicyCommand::Add { choice, project, tool, pattern, request_id } => {
            let (project, pattern) = (project.unwrap_or_default(), pattern.unwrap_or_default());
            // The request id stays empty here. `call` receives it as an argument and fills it in.
            let request = AddPolicyRequest { request_id: String::new(), project, tool, pattern, choice };
            let call = async |channel, request_id| {
                client::inbox(channel).add_policy(AddPolicyRequest { request_id, ..request.clone() }).await
            };
            let added = app.client()?.mutate("add the policy", request_id, call).await?.policy;
            view::inbox::print_policies(app.output(), added.as_slice())
        }
        PolicyCommand::List { project } => {
            let request = ListPoliciesRequest { project: project.unwrap_or_default() };
            let call = async |channel| client::inbox(channel).list_policies(request.clone()).await;
            view::inbox::print_policies(
                app.output(),
                &app.client()?.read("list the policies", call).await?.policies,
            )
        }
        PolicyCommand::Remove { policy, request_id } => {
            let call = async |channel, request_id| {
                client::inbox(channel)
                    .remove_policy(RemovePolicyRequest { request_id, policy: policy.clone() })
                    .await
            };
            app.client()?.mutate("remove the policy", request_id, call).await?;
            view::print_message(&format!("policy {policy} is removed"));
            Ok(())
        }
    }
}
