//! Checks the audit chain: each event carries a hash (link) that covers the previous event's, and the state
//! stores the last one (rule I15 in docs/internals/protocol.md).

use super::{Found, Step};
use stratavore_model::{CHAIN_START, State};

pub(super) fn check(step: &Step<'_>, after: &State, found: &mut Found) {
    if after.audit_head().is_none() {
        return;
    }
    let mut head = step.before.audit_head().unwrap_or(CHAIN_START);
    for event in &step.outcome.events {
        if event.link != Some(event.link_after(&head)) {
            return found.push(("I15", format!("event {} does not follow the one before it", event.id)));
        }
        head = event.link.unwrap_or(head);
    }
    if after.audit_head() != Some(head) {
        found.push(("I15", format!("the state has another head of the chain than entry {}", step.index)));
    }
}
