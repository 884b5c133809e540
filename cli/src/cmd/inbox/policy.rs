//! `stratavore inbox policy`: adds, lists and removes policies, the rules that answer an agent's requests for permission automatically.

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
    /// Answer matching requests for permission automatically, in your name, for as long as you have the required role.
    #[command(
        after_help = "Examples:\n  stratavore inbox policy add allow --project web --tool Bash --pattern 'git status*'\n  \
        stratavore inbox policy add deny --tool Bash --pattern 'git push*'"
    )]
    Add {
        #[arg(value_parser = ["allow", "deny"])]
        choice: String,
        /// The project that the rule applies to; by default all projects.
        #[arg(long, add = complete::projects())]
        project: Option<String>,
        /// The tool's name, as `stratavore inbox` shows it: Bash, Edit, WebFetch.
        #[arg(long)]
        tool: String,
        /// Must match the whole command, path or URL; by default every call matches. In an allow rule, * does not match shell operators.
        #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        pattern: Option<String>,
        /// Idempotency key.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
    /// Show the rules.
    #[command(after_help = "Example:\n  stratavore inbox policy list --project web")]
    List {
        /// Only the rules that apply in this project.
        #[arg(long, add = complete::projects())]
        project: Option<String>,
    },
    /// Remove a rule.
    #[command(after_help = "Example:\n  stratavore inbox policy remove 5d41402abc")]
    Remove {
        /// The rule's id.
        policy: String,
        /// Idempotency key.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

pub(super) async fn run(app: &App, args: PolicyArgs) -> Result<()> {
    match args.command.unwrap_or(PolicyCommand::List { project: None }) {
        PolicyCommand::Add { choice, project, tool, pattern, request_id } => {
            let (project, pattern) = (project.unwrap_or_default(), pattern.unwrap_or_default());
            // The request id is filled in below, with the one that `mutate` passes to `call`.
            let rule = AddPolicyRequest { request_id: String::new(), project, tool, pattern, choice };
            let call = async |channel, request_id| {
                client::inbox(channel).add_policy(AddPolicyRequest { request_id, ..rule.clone() }).await
            };
            let added = app.client()?.mutate("add the policy", request_id, call).await?.policy;
            view::inbox::policies(app.output(), added.as_slice())
        }
        PolicyCommand::List { project } => {
            let request = ListPoliciesRequest { project: project.unwrap_or_default() };
            let call = async |channel| client::inbox(channel).list_policies(request.clone()).await;
            view::inbox::policies(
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
