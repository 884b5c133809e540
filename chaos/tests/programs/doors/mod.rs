//! Tests `stratavore mcp` (Model Context Protocol) and `stratavore acp` (Agent Client Protocol), both with the
//! protocols' own SDKs (see `chaos/tools/clients.sh`) and with hand-written JSON-RPC lines.

mod acp;
mod mcp;
pub(crate) mod peer;
mod publishing;
mod refusals;
mod runner;
mod tasks;

use stratavore_chaos::farm::LocalFarm;

/// Text with markup, escapes, a formula, an option, quotes, line ends, and lines that look like a chat's cancel and
/// answer commands.
const HOSTILE: &str = "--help <b>x</b> $(touch pwned) `id` \"q\" \\n =1+1 ```\nyes\r\n\x10cancel\nünï";

/// A cheap coding agent that speaks ACP and answers each message with "Heard.". It saves its runner's access credential
/// in its home directory.
const LIGHT_AGENT: &str = r#"echo $STRATAVORE_RUNNER_ACCESS >$HOME/access-$STRATAVORE_SESSION_ID
while read -r line; do case $line in
  *'"method":"initialize"'*) echo '{"id":"initialize","result":{"protocolVersion":1}}' ;;
  *'"method":"session/new"'*) echo '{"id":"session/new","result":{"sessionId":"one"}}' ;;
  *'"method":"session/prompt"'*)
    echo '{"method":"session/update","params":{"update":{"sessionUpdate":"agent_message_chunk","content":{"text":"Heard."}}}}'
    echo '{"id":"session/prompt","result":{"stopReason":"end_turn"}}' ;;
esac; done"#;

/// A project whose agent is [`LIGHT_AGENT`], which needs the home directory of its host.
fn light_project(farm: &LocalFarm, name: &str) {
    farm.cli(&["new", name, "--max-runners", "50", "--agent", "acp", "--", "sh", "-c", LIGHT_AGENT]).ok();
    farm.cli(&["projects", "set", name, "--sandbox-tasks=false"]).ok();
}
