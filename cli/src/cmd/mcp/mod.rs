//! `stratavore mcp`: a Model Context Protocol server on stdin and stdout. Its tools let a coding agent start other sessions, send
//! them messages and read their results. This file handles the protocol; `tools` implements the tools.
//!
//! This server often runs inside a runner, because the coding agent starts it.

mod catalog;
mod tools;

use std::process::ExitCode;

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rmcp::model::{
    CacheScope, CallToolRequestParams, CallToolResponse, CallToolResult, ContentBlock, Implementation,
    ListToolsResult, PaginatedRequestParams, ProtocolVersion, ServerCapabilities, ServerConfig,
};
use rmcp::service::{RequestContext, ServerInitializeError};
use rmcp::transport::async_rw::AsyncRwTransport;
use rmcp::{ErrorData, RoleServer, ServerHandler, ServiceExt};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use self::tools::Tools;
use super::shared::chat;
use crate::app::App;
use crate::complete;
use crate::errors::{Failure, OK, Result};

/// The size limit of one message from the MCP client. Each message is one line.
const LINE_BYTES_MAX: usize = 1 << 20;
/// At most this many tool calls run concurrently. Further calls wait.
const CALLS_MAX: usize = 64;

#[derive(Debug, Clone, Args)]
pub(crate) struct McpArgs {
    /// The project for tool calls that do not name one; inside a runner, the default is that runner's project.
    #[arg(long, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
}

/// The MCP request handler. The `rmcp` library runs handlers in tasks that must be `Send`, but the tools call the cluster through
/// a gRPC client that is not `Send`. The handler therefore passes each tool call through this channel to [`run_jobs`].
struct Server(mpsc::Sender<Job>);

/// One tool call that waits to be run.
struct Job {
    call: CallToolRequestParams,
    /// The result is sent here. The channel closes if the MCP client cancels the call.
    result_sender: oneshot::Sender<Result<Value>>,
}

impl ServerHandler for Server {
    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().build())
            .with_server_info(Implementation::new("stratavore", env!("CARGO_PKG_VERSION")))
            .with_instructions(catalog::INSTRUCTIONS)
    }

    async fn list_tools(
        &self,
        _: Option<PaginatedRequestParams>,
        context: RequestContext<RoleServer>,
    ) -> std::result::Result<ListToolsResult, ErrorData> {
        let mut list = ListToolsResult::with_all_items(catalog::tools());
        // From MCP version 2026-07-28 on, the reply must include caching hints. A time to live of 0 tells the MCP client never to
        // reuse the reply.
        if context.protocol_version().is_some_and(|version| version >= ProtocolVersion::V_2026_07_28) {
            (list.ttl_ms, list.cache_scope) = (Some(0), Some(CacheScope::Public));
        }
        Ok(list)
    }

    async fn call_tool(
        &self,
        call: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> std::result::Result<CallToolResponse, ErrorData> {
        if catalog::tools().iter().all(|tool| tool.name != call.name) {
            return Err(ErrorData::invalid_params(
                "there is no such tool; call `tools/list` to see the available tools",
                None,
            ));
        }
        let (result_sender, receiver) = oneshot::channel();
        let result = async {
            self.0.send(Job { call, result_sender }).await.ok()?;
            receiver.await.ok()
        };
        // A failure is returned as a tool result, and not as a protocol error, so that the coding agent sees it and can react.
        Ok(CallToolResponse::Complete(
            // `ct` is the token that is cancelled when the MCP client cancels the call.
            match context.ct.run_until_cancelled(Box::pin(result)).await.flatten() {
                Some(Ok(value)) => CallToolResult::structured(value),
                Some(Err(failure)) => CallToolResult::error(vec![ContentBlock::text(failure.render())]),
                None => return Err(ErrorData::internal_error("the call was cancelled", None)),
            },
        ))
    }
}

/// Serves until stdin ends.
pub(crate) async fn run(app: &App, args: McpArgs) -> Result<ExitCode> {
    // The global flag `--god` exempts sessions from quotas and spending budgets. A coding agent must stay within those limits, so
    // the flag is refused here.
    chat::refuse_god_flag(app)?;
    // Inside a runner, call the cluster with that runner's identity, even if the Unix user has saved credentials for a cluster.
    app.prefer_runner_access();
    let project = args.project.or_else(|| Some(app.runner_access()?.project));
    let tools = Tools::new(app, project);
    let (job_sender, queue) = mpsc::channel(1);
    let transport = AsyncRwTransport::<RoleServer, _, _>::new(tokio::io::stdin(), tokio::io::stdout())
        .with_max_line_length(LINE_BYTES_MAX);
    let service = match Box::pin(Server(job_sender).serve(transport)).await {
        Ok(service) => service,
        Err(ServerInitializeError::ConnectionClosed(_)) => return OK,
        Err(error) => {
            return Err(Failure::usage("the MCP handshake on stdin and stdout failed")
                .cause(error.to_string().chars().take(300).collect::<String>())
                .advise("let an MCP client start this server; for example, run `claude mcp add stratavore -- stratavore mcp`"));
        }
    };
    tokio::select! {
        _ = service.waiting() => {}
        () = run_jobs(&tools, queue) => {}
    }
    OK
}

/// Runs the queued tool calls concurrently on the current task. A call that its client cancels is dropped.
async fn run_jobs(tools: &Tools<'_>, mut queue: mpsc::Receiver<Job>) {
    let run_job = async |Job { call, mut result_sender }: Job| {
        let arguments = Value::Object(call.arguments.unwrap_or_default());
        let outcome = tokio::select! {
            outcome = Box::pin(tools.call(&call.name, arguments)) => outcome,
            () = result_sender.closed() => return,
        };
        result_sender.send(outcome).ok();
    };
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(job) = queue.recv(), if running.len() < CALLS_MAX => running.push(run_job(job)),
            Some(()) = running.next() => {}
            else => return,
        }
    }
}
