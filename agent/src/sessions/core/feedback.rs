//! What the model is told about a check that has failed.

use stratavore_test_report::{Group, JudgedTest, Judgement, TestVerdict};

use super::verdict::Finding;

const MESSAGES_MAX: usize = 10;
const BLIND: &str = "It also fails without your changes, and no test report can tell old failures from new ones. Fix only what you have caused. If that is nothing, just end your turn. ";

/// Takes about `bytes_max`. Returns `None` if there is nothing that the model could do.
pub(super) fn quote(found: &Finding, bytes_max: usize) -> Option<String> {
    let output = found.output.as_deref()?.trim_end();
    let tests =
        found.judgement.as_ref().map(|all| describe_tests(all, bytes_max * 3 / 4)).unwrap_or_default();
    let has_messages = found.counting_tests().any(|test| test.message.is_some());
    let room = if has_messages { bytes_max / 4 } else { bytes_max.saturating_sub(tests.len()) };
    let end = &output[output.ceil_char_boundary(output.len().saturating_sub(room))..];
    let label = if output.is_empty() { "It printed nothing." } else { "The end of its output:\n\n" };
    let blind = if found.is_excused_blindly() { BLIND } else { "" };
    Some(format!("\n\n`{:.1000}` {}. {blind}{tests}{label}{end}", found.result.command, found.result.failure))
}

fn describe_tests(judgement: &Judgement, bytes_max: usize) -> String {
    let count = judgement.counting().count();
    let mut text = String::new();
    for (at, JudgedTest { test, verdict, .. }) in judgement.counting().enumerate() {
        if text.len() > bytes_max {
            text += &format!("\n\n{} more tests fail.", count - at);
            break;
        }
        let what = match verdict {
            TestVerdict::Regression => "Fails because of your changes",
            TestVerdict::AlreadyFailing => "Also fails without your changes, but has to pass",
            TestVerdict::Flaky => "Fails only in some runs, and has to pass in all",
            TestVerdict::NoLongerRun => {
                "Has to run and pass, because you removed it from known_failures (to rename or delete the test on purpose, keep its entry)"
            }
            _ => "Fails",
        };
        text += &format!("\n\n{what}: {:.300}", test.name);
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
