//! What the model is told about a check that has failed.

use stratavore_test_report::{Group, JudgedTest, Judgement, TestVerdict};

use super::verdict::Finding;

const MESSAGES_MAX: usize = 10;
const RED_ON_BASE: &str = "It also fails without your changes, and no test report can tell old failures from new ones, so the task fails unless it passes. If mending it is no part of your task, fix only what you have caused, say so, and end your turn. ";
const NAMED: &str =
    "Still fails, and the request names it (if you were asked to make it pass, you are not done)";
const OLD: &str = "Also fails without your changes (leave it alone, unless your task is to make it pass)";

/// Takes about `bytes_max`. Returns `None` if there is nothing that the model could do.
pub(in crate::sessions) fn quote(found: &Finding, bytes_max: usize) -> Option<String> {
    let output = found.output.as_deref()?.trim_end();
    let tests =
        found.judgement.as_ref().map(|all| describe_tests(all, bytes_max * 3 / 4)).unwrap_or_default();
    let has_messages = found.counting_tests().any(|test| test.message.is_some());
    let room = if has_messages { bytes_max / 4 } else { bytes_max.saturating_sub(tests.len()) };
    let end = &output[output.ceil_char_boundary(output.len().saturating_sub(room))..];
    let label = if output.is_empty() { "It printed nothing." } else { "The end of its output:\n\n" };
    let red = if found.is_red_on_base { RED_ON_BASE } else { "" };
    Some(format!("\n\n`{:.1000}` {}. {red}{tests}{label}{end}", found.result.command, found.result.failure))
}

/// The tests that are excused, and that the model is to hear of all the same. Takes about `bytes_max`.
pub(super) fn reminders(findings: &[Finding], bytes_max: usize) -> String {
    let mut tests = Vec::new();
    for found in findings {
        tests.extend(
            found.reminders.iter().map(|judged| (found.named.contains(&judged.test.name), &judged.test)),
        );
    }
    tests.sort_by_key(|(is_named, _)| !is_named);
    let mut text = String::new();
    for (at, (is_named, test)) in tests.iter().enumerate() {
        if text.len() > bytes_max {
            text += &format!("\n\n{} more tests also fail without your changes.", tests.len() - at);
            break;
        }
        text += &format!("\n\n{}: {:.300}", if *is_named { NAMED } else { OLD }, test.name);
        let message = test.message.as_deref().filter(|_| at < MESSAGES_MAX).unwrap_or_default();
        let message =
            &message[..message.floor_char_boundary(bytes_max * 2 / 3 / tests.len().min(MESSAGES_MAX))];
        text.extend(message.lines().map(|line| format!("\n  {line}")));
    }
    text
}

fn describe_tests(judgement: &Judgement, bytes_max: usize) -> String {
    let count = judgement.counting().count();
    let mut text = String::new();
    for (at, JudgedTest { test, verdict, .. }) in judgement.counting().enumerate() {
        if text.len() > bytes_max {
            text += &format!("\n\n{} more tests fail.", count - at);
            break;
        }
        let old_reason = judgement.old_reasons.get(&test.name);
        let what = match verdict {
            _ if old_reason.is_some() => "Fails for a new reason",
            TestVerdict::Regression => "Fails because of your changes",
            TestVerdict::AlreadyFailing => "Also fails without your changes, but has to pass",
            TestVerdict::Flaky => "Fails only in some runs, and has to pass in all",
            TestVerdict::NoLongerRun => {
                "Has to run and pass, because you removed it from known_failures (to rename or delete the test on purpose, keep its entry)"
            }
            _ => "Fails",
        };
        text += &format!("\n\n{what}: {:.300}", test.name);
        if let Some(reason) = old_reason {
            text += &format!("\nWithout your changes it fails with: {reason:.300}\nWith them:");
        }
        let message = test.message.as_deref().filter(|_| at < MESSAGES_MAX).unwrap_or_default();
        let message = &message[..message.floor_char_boundary(bytes_max * 2 / 3 / count.min(MESSAGES_MAX))];
        text.extend(message.lines().map(|line| format!("\n  {line}")));
    }
    let excused =
        judgement.tests.iter().filter(|judged| !judged.counts && judged.verdict <= TestVerdict::Flaky);
    let excused = Group::from_iter(excused.map(|judged| judged.test.name.as_str()));
    if excused.count > 0 {
        text += &format!(
            "\n\n{}.",
            excused.describe("old or flaky failure does not count", "old or flaky failures do not count")
        );
    }
    text.extend(
        judgement
            .doubt
            .iter()
            .map(|doubt| format!("\n\nOther failures cannot be ruled out, because {doubt}.")),
    );
    if text.is_empty() { text } else { text + "\n\n" }
}
