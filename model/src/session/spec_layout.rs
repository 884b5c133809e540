//! The fields of a [`SessionSpec`] in hashes and in exports. Both are stored, so the names and the order here must not change (rule P22
//! in docs/internals/protocol.md).

use serde::ser::{Serialize, SerializeStruct, Serializer};

use super::run::{AgentNeed, BusyHost, Conversation, LimitOrder, RunOrders};
use super::{Hold, LimitSource, SandboxKind, SessionSpec};
use crate::state::canonical::is_zero;

/// JSON only needs to know that there are some, and the canonical format does not use the number.
const FIELDS_ALWAYS_WRITTEN: usize = 9;

impl Serialize for SessionSpec {
    #[expect(clippy::too_many_lines, reason = "it lists every field twice")]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Every field is listed, so that a new one does not compile until it is hashed.
        let Self {
            id,
            resumes,
            agent,
            chat,
            workspace,
            needs,
            home,
            origin,
            repository,
            target,
            includes_commits,
            inputs,
            environments,
            checks,
            publishing,
            guarded,
            threads,
            preview,
            profile,
            instructions,
            has_predecessors,
            mode,
            prompt,
            task_if_checked,
            cost_limit,
            cost_limit_source,
            plan,
            hold,
            sandbox,
            setup,
            uses_setup,
            old_needs,
            run:
                RunOrders {
                    message,
                    action,
                    conversation,
                    cost_limit: limit_order,
                    busy_host,
                    coding_agent,
                    check_run,
                },
        } = self;
        let mut out = serializer.serialize_struct("SessionSpec", FIELDS_ALWAYS_WRITTEN)?;
        out.serialize_field("id", id)?;
        out.serialize_field("resumes", resumes)?;
        out.serialize_field("agent", agent)?;
        out.serialize_field("chat", chat)?;
        out.serialize_field("workspace", workspace)?;
        out.serialize_field("needs", needs)?;
        out.serialize_field("home", home)?;
        out.serialize_field("message", message)?;
        out.serialize_field("origin", origin)?;
        if_set(&mut out, "repository", repository)?;
        if_set(&mut out, "target", target)?;
        if_set(&mut out, "includes_commits", includes_commits)?;
        if_set(&mut out, "inputs", inputs)?;
        if_set(&mut out, "environments", environments)?;
        if_set(&mut out, "checks", checks)?;
        if_set(&mut out, "publishing", publishing)?;
        if_set(&mut out, "guarded", guarded)?;
        if_set(&mut out, "threads", threads)?;
        if_set(&mut out, "preview", preview)?;
        if_set(&mut out, "profile", profile)?;
        if_set(&mut out, "instructions", instructions)?;
        if_set(&mut out, "has_predecessors", has_predecessors)?;
        if_set(&mut out, "mode", mode)?;
        if_set(&mut out, "prompt", prompt)?;
        if_set(&mut out, "task_if_checked", task_if_checked)?;
        if_set(&mut out, "no_queue", &(*busy_host == BusyHost::DoesNotWait))?;
        if_set(&mut out, "waits_for_busy_host", &(*busy_host == BusyHost::AlwaysWaits))?;
        if_set(&mut out, "needs_test_reports", &old_needs.test_reports)?;
        if_set(&mut out, "needs_check_port", &old_needs.check_port)?;
        if_set(&mut out, "needs_services", &old_needs.services)?;
        if_set(&mut out, "cost_limit", cost_limit)?;
        if_set(&mut out, "plan", plan)?;
        if_set(&mut out, "action", action)?;
        if_set(&mut out, "has_default_hold", &(*hold == Hold::Default))?;
        if_set(&mut out, "is_fresh", &(*conversation == Conversation::Fresh))?;
        if_set(&mut out, "replaces_cost_limit", &(*limit_order == LimitOrder::Replace))?;
        if_set(&mut out, "yields_to_cost_limit_of_file", &(*cost_limit_source == LimitSource::Model))?;
        if_set(&mut out, "agent_is_optional", &(*coding_agent == AgentNeed::Optional))?;
        if_set(&mut out, "check_run", check_run)?;
        if_set(&mut out, "has_personal_sandbox", &(*sandbox == SandboxKind::Personal))?;
        if_set(&mut out, "setup", setup)?;
        if_set(&mut out, "uses_setup", uses_setup)?;
        out.end()
    }
}

/// Leaves out a field that has its default value, as the releases before that field did.
fn if_set<S: SerializeStruct, T: Serialize + Default + PartialEq>(
    out: &mut S,
    name: &'static str,
    value: &T,
) -> Result<(), S::Error> {
    if is_zero(value) { Ok(()) } else { out.serialize_field(name, value) }
}
