//! Reads the few comments that are meant for the cluster, and not for the model.

use stratavore_forge::{ThreadId, text};
use stratavore_model::spending::Unit;
use stratavore_settings::amount::parse_scaled;

/// A smaller number without a unit is more likely meant in dollars.
const BARE_TOKENS_MIN: u64 = 100_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Command {
    Stop,
    Retry,
    Approve,
    /// `None` if the amount is unclear.
    Budget(Option<(Unit, u64)>),
}

/// The words of each line that is no quote, without the mention.
fn own_lines(comment: &str, login: &str) -> Vec<Vec<String>> {
    let name = format!("@{}", login.trim_end_matches("[bot]"));
    let is_filler = |word: &str| {
        [name.as_str(), "please", ""].iter().any(|filler| {
            word.trim_matches([',', ':', '.', '!', '*'])
                .trim_end_matches("[bot]")
                .eq_ignore_ascii_case(filler)
        })
    };
    let words = |line: &str| {
        Vec::from_iter(line.split_whitespace().filter(|word| !is_filler(word)).map(String::from))
    };
    text::visible(comment)
        .lines()
        .filter(|line| !line.starts_with('>'))
        .map(words)
        .filter(|words| !words.is_empty())
        .collect()
}

impl Command {
    /// A command is all that its comment says. Only `stop` may be followed by a reason, after a comma or the like.
    pub(crate) fn parse(comment: &str, login: &str) -> Option<Self> {
        let text = Vec::from_iter(own_lines(comment, login).iter().map(|words| words.join(" ")))
            .join("\n")
            .to_lowercase()
            .replace(['`', '*'], "");
        let text = text.trim_start_matches('/').trim_end_matches(['.', '!', ',']);
        let first = text.split([',', '.', '!', ':', ';', '\n']).next()?.split(" - ").next()?;
        match text {
            _ if ["stop", "stop it", "stop now", "stop working", "stop working on this", "cancel"]
                .contains(&first) =>
            {
                Some(Self::Stop)
            }
            "retry" | "try again" | "rerun" => Some(Self::Retry),
            "approve" | "approved" => Some(Self::Approve),
            _ => {
                let amount = text.strip_prefix("budget")?.trim_start_matches([' ', ':']);
                (amount.is_empty() || amount.starts_with(|c: char| c.is_ascii_digit() || "$€-".contains(c)))
                    .then(|| Self::Budget(parse_amount(amount)))
            }
        }
    }
}

fn parse_amount(text: &str) -> Option<(Unit, u64)> {
    let scaled = |number: &str, decimals| parse_scaled(number.trim(), decimals).filter(|amount| *amount > 0);
    let dollars = ["usd", "dollars", "dollar", "$"]
        .iter()
        .find_map(|unit| text.strip_suffix(unit))
        .or_else(|| text.strip_prefix('$'));
    match (dollars, text.strip_suffix("tokens")) {
        (Some(number), _) => Some((Unit::MicroUsd, scaled(number.trim_start_matches('$'), 6)?)),
        (_, Some(number)) => Some((Unit::Tokens, scaled(number, 0)?)),
        _ => Some((Unit::Tokens, scaled(text, 0).filter(|tokens| *tokens >= BARE_TOKENS_MIN)?)),
    }
}

/// The branch that a comment's first line `base BRANCH` names.
pub(crate) fn base(comment: &str, login: &str) -> Option<String> {
    match own_lines(comment, login).first()?.as_slice() {
        [word, branch] if word.trim_end_matches(':').eq_ignore_ascii_case("base") => {
            Some(branch.trim_matches(['`', '.', ',']).into())
        }
        _ => None,
    }
}

/// For each line in which `verb` is the first word after a mention, what follows it in that paragraph.
fn after_verb(comment: &str, login: &str, verb: &str) -> Vec<String> {
    let visible = String::from_iter(text::visible(comment).split("```").step_by(2));
    let mut found = Vec::new();
    for paragraph in visible.split("\n\n") {
        let lines = Vec::from_iter(paragraph.lines().filter(|line| !line.starts_with('>')));
        for (at, line) in lines.iter().enumerate().filter(|(_, line)| text::mentions(line, login)) {
            let is = |word: &str, wanted| {
                word.trim_matches([',', ':', '.', '!', '*', '`', '/']).eq_ignore_ascii_case(wanted)
            };
            let mut words = line.split_whitespace().skip_while(|word| !text::mentions(word, login)).skip(1);
            if words.find(|word| !is(word, "please")).is_some_and(|word| is(word, verb)) {
                let further = lines[at + 1..].iter().copied().take_while(|line| !text::mentions(line, login));
                found.push(Vec::from_iter(words.chain(further)).join(" "));
            }
        }
    }
    found
}

/// The whole comment still goes to the model, as for the next two.
pub(crate) fn asks_for_plan(comment: &str, login: &str) -> bool {
    !after_verb(comment, login, "plan").is_empty()
}

pub(crate) fn asks_for_review(comment: &str, login: &str) -> bool {
    !after_verb(comment, login, "review").is_empty()
}

/// What follows each `remember`, unless that is a question.
pub(crate) fn rules(comment: &str, login: &str) -> Vec<String> {
    let mut rules = after_verb(comment, login, "remember");
    rules.retain(|rule| !rule.ends_with('?'));
    rules
}

/// The thread that a comment's first line `after #N` names, and whether the comment says no more.
pub(crate) fn after(comment: &str, login: &str) -> Option<(ThreadId, bool)> {
    let lines = own_lines(comment, login);
    let [word, reference] = lines.first()?.as_slice() else { return None };
    let reference = reference.trim_end_matches(['.', ',', ':']);
    let id = match reference.strip_prefix('!') {
        Some(number) => ThreadId::pull_request(number.parse().ok()?),
        None => ThreadId::issue(reference.strip_prefix('#')?.parse().ok()?),
    };
    word.eq_ignore_ascii_case("after").then_some((id, lines.len() == 1))
}
