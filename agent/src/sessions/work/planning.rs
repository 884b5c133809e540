//! A run that proposes a plan. The cluster holds its work back, whatever the model does.

use std::io;

use stratavore_adapter::Start;
use stratavore_adapter::mail::NOTICE_MARK;

use super::Steward;
use super::strays::list;

const REQUEST: &str = "The user wants a plan first, and has not approved one yet. Investigate as much as you need, but change \
    no file in the repository, and do not use a tool to enter or leave a plan mode. End your turn with the whole plan, which says \
    what you would change and where, how you would test it, and what is risky or unclear. The user sees only that last message, \
    so give the whole plan again after a correction or a question. Until you are told that planning is over, treat every \
    message as a correction, even one that agrees.";
const CHANGED_FILES: &str =
    "the session has changed files while it planned; they are published only after the plan is approved";

/// Asks for the plan in the run's first message. A system prompt would have to change with the approval, and the provider's cache
/// of the conversation would be lost. `begins` says that the conversation begins with this run.
pub(in crate::sessions) fn ask_for_plan(start: &mut Start, begins: bool) {
    let place = match &mut start.message {
        _ if start.mail.is_on => &mut start.mail.notice,
        Some(message) if !begins => message,
        _ => &mut start.briefing,
    };
    *place = format!("{NOTICE_MARK}{REQUEST}\n\n{place}").trim_end().into();
}

impl Steward<'_> {
    pub(super) fn run_planning(mut self, start: &Start) -> io::Result<u8> {
        let before = self.fingerprint();
        let untracked = || list(&start.tree, "ls-files -zo --exclude-standard");
        let untracked_before = untracked();
        let code = self.watch(|| stratavore_adapter::run(start))?;
        self.take_statement();
        self.strays.from_planning.extend(&untracked() - &untracked_before);
        self.save(&Default::default());
        // A title or description of the plan must not become that of the pull request.
        self.report.statement = Default::default();
        if self.fingerprint() != before {
            self.report.notes.push(CHANGED_FILES.into());
        }
        self.finish_report();
        Ok(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_is_in_a_message_and_never_in_the_system_prompt() {
        for (has_driver, begins, expected) in
            [(true, true, 0), (true, false, 0), (false, true, 1), (false, false, 2)]
        {
            let mut start = Start { message: Some("Use a map.".into()), ..Start::default() };
            start.mail.is_on = has_driver;
            ask_for_plan(&mut start, begins);
            let places = [start.mail.notice, start.briefing, start.message.unwrap()];
            assert_eq!(places.iter().position(|text| text.contains(REQUEST)), Some(expected));
            assert!(places[2].ends_with("Use a map.") && start.instructions.is_empty());
        }
    }
}
