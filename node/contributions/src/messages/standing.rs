//! How a pull request's standing on its target is put into words (rule G10). Each sentence names the commit of the target, and all
//! that was merged for the run.

use stratavore_forge::{StatusState, ThreadId};

use super::for_forge::{mention, sentence};
use super::{REASON_BYTES_MAX, capitalised, cut};
use crate::contribution::Contribution;
use crate::facts::Setting;
use crate::merge_checks::{Clash, ClashCause, Conclusion, Finding, RedTarget, Standing};

pub(crate) const NO_CHECKS: &str = "the target names no checks in .stratavore.yaml";
pub(crate) const FLAKY: &str = "the checks both pass and fail on the same files";
pub(crate) const TARGET_FAILS: &str =
    "the target fails too, and no usable test report tells its failures from new ones";
pub(crate) const CANNOT_MERGE: &str = "git cannot merge a part of the pull requests without the others";

/// Longer lists of pull requests are counted where there is only one line.
const NAMED_MAX: usize = 4;
const CLASHES_MAX: usize = 20;
/// Forges take 140 characters in the description of a status.
const STATUS_CHARS_MAX: usize = 140;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Length {
    Short,
    Whole,
}

struct Words<'a> {
    target: &'a str,
    standing: &'a Standing,
    setting: &'a Setting,
    length: Length,
}

impl<'a> Words<'a> {
    fn of(contribution: &'a Contribution, setting: &'a Setting, length: Length) -> Option<Self> {
        let standing = contribution.standing()?;
        Some(Self { target: &contribution.status.base, standing, setting, length })
    }

    fn references(&self, numbers: impl Iterator<Item = u64>) -> String {
        let dialect = self.setting.dialect();
        let mut all = Vec::from_iter(numbers.map(|number| dialect.reference(ThreadId::pull_request(number))));
        let Some(last) = all.pop() else { return String::new() };
        if all.is_empty() { last } else { format!("{} and {last}", all.join(", ")) }
    }

    fn finding(&self, Finding { commit, is_current, conclusion }: &Finding) -> String {
        let place = format!("{} at {commit:.7}", self.target);
        let [passes, fails] = if *is_current { ["passes", "fails"] } else { ["passed", "failed"] };
        let found = match conclusion {
            Conclusion::Passes { with } if with.is_empty() => format!("{passes} on {place}"),
            Conclusion::Passes { with } if self.length == Length::Short && with.len() > NAMED_MAX => {
                format!("{passes} on {place} together with {} other pull requests", with.len())
            }
            Conclusion::Passes { with } => {
                format!("{passes} on {place} together with {}", self.references(with.iter().copied()))
            }
            Conclusion::Fails { summary, .. } => format!("{fails} on {place} ({summary})"),
            Conclusion::Unknown { why } => format!("has no result on {place} ({why})"),
        };
        match &self.standing.tip {
            _ if *is_current => found,
            tip if tip == commit => {
                format!("{found}, and has yet to be checked with the pull requests as they are now")
            }
            tip => format!("{found}, and has yet to be checked on {tip:.7}"),
        }
    }

    fn clash(&self, Clash { partners, cause }: &Clash) -> String {
        let partners = self.references(partners.iter().map(|partner| partner.number));
        match cause {
            ClashCause::Conflict { files, more } => {
                let shown = if self.length == Length::Short { files.len().min(2) } else { files.len() };
                let more = more + files.len() - shown;
                let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                format!("conflicts with {partners} in {}{more}", files[..shown].join(", "))
            }
            ClashCause::Failure { .. } if self.length == Length::Short => {
                format!("fails together with {partners}")
            }
            ClashCause::Failure { commit, summary } => {
                format!("fails together with {partners} on {} at {commit:.7} ({summary})", self.target)
            }
        }
    }

    fn parts(&self) -> Vec<String> {
        let Standing { finding, untried, clashes, red, .. } = self.standing;
        let mut parts = Vec::from_iter(finding.iter().map(|finding| self.finding(finding)));
        parts.extend(
            untried.iter().map(|why| format!("has no result together with the other pull requests ({why})")),
        );
        parts.extend(clashes.iter().take(CLASHES_MAX).map(|clash| self.clash(clash)));
        if clashes.len() > CLASHES_MAX {
            parts.push(format!("clashes with {} more", clashes.len() - CLASHES_MAX));
        }
        parts.extend(red.iter().map(|red| red_since(self.target, red)));
        parts
    }
}

fn red_since(target: &str, RedTarget { since, is_first, .. }: &RedTarget) -> String {
    let bound = if *is_first { "" } else { " or earlier" };
    format!("{target} itself fails its checks since {since:.7}{bound}")
}

/// For `stratavore pr` and the web UI. Empty if there is nothing to say.
pub(crate) fn line(contribution: &Contribution, setting: &Setting) -> String {
    let parts = Words::of(contribution, setting, Length::Short).map(|words| words.parts());
    cut(&parts.unwrap_or_default().join("; ").replace(char::is_control, " "), REASON_BYTES_MAX)
}

/// A reason, followed by `more`, such as the [`line()`], unless that is empty.
pub(crate) fn after(reason: &str, more: &str) -> String {
    if more.is_empty() { reason.into() } else { cut(&format!("{reason}; {more}"), REASON_BYTES_MAX) }
}

/// For the description.
pub(crate) fn section(contribution: &Contribution, setting: &Setting) -> String {
    let parts =
        Words::of(contribution, setting, Length::Whole).map(|words| words.parts()).unwrap_or_default();
    if parts.is_empty() {
        return String::new();
    }
    // A sentence would capitalise the name of a branch.
    let item = |part: &String| match part.strip_prefix(&format!("{} itself", contribution.status.base)) {
        Some(rest) => format!("- {}", sentence(&format!("the target itself{rest}"))),
        None => format!("- {}", sentence(part)),
    };
    let clashes = contribution.standing().into_iter().flat_map(|standing| &standing.clashes);
    let mut failures = clashes.filter(|clash| matches!(clash.cause, ClashCause::Failure { .. }));
    let advice = failures.find_map(|clash| clash.partners.first()).map(|partner| {
        let other = setting.dialect().reference(ThreadId::pull_request(partner.number));
        format!("\n\nTo adapt this to {other} now, comment {}.", mention(setting, &format!(" after {other}")))
    });
    format!(
        "**Once merged** (by the project's checks, without CI)\n\n{}{}",
        Vec::from_iter(parts.iter().map(item)).join("\n"),
        advice.unwrap_or_default()
    )
}

/// The state and description of the head's commit status, if it has a finding.
pub(crate) fn status(contribution: &Contribution, setting: &Setting) -> Option<(StatusState, String)> {
    let words = Words::of(contribution, setting, Length::Short)?;
    let finding = words.standing.finding.as_ref()?;
    let state = match finding.conclusion {
        Conclusion::Fails { .. } => StatusState::Failure,
        Conclusion::Passes { .. } if finding.is_current => StatusState::Success,
        _ => StatusState::Pending,
    };
    // Whoever merges by this status must see the clashes. A failure comes first, since no forge will show it after the other merge.
    let mut clashes = Vec::from_iter(&words.standing.clashes);
    clashes.sort_by_key(|clash| matches!(clash.cause, ClashCause::Conflict { .. }));
    let mut parts = vec![words.finding(finding)];
    parts.extend(clashes.into_iter().map(|clash| words.clash(clash)));
    let text = capitalised(&parts.join("; ")).replace(char::is_control, " ");
    Some((state, format!("{text:.STATUS_CHARS_MAX$}")))
}

pub(crate) fn red_comment(target: &str, red: &RedTarget) -> String {
    let since = if red.is_first {
        format!("The first commit that fails is {}.", red.since)
    } else {
        format!("It has failed since {} or earlier.", red.since)
    };
    let lead = sentence(&format!("the branch {target} fails its own checks ({})", red.summary));
    format!("{lead} {since} No pull request is blamed for that.")
}
