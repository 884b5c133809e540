//! Which entry of a price list a model's name means.

use crate::v1::PriceList;

/// What is added to a price that is estimated from an earlier model, in case the new one costs more.
pub const ESTIMATE_MARGIN_PERCENT: u64 = 25;

/// The part of a charged amount that is the margin on an estimated price.
#[must_use]
pub const fn margin_in(charged: u64) -> u64 {
    charged.saturating_mul(ESTIMATE_MARGIN_PERCENT) / (100 + ESTIMATE_MARGIN_PERCENT)
}

impl PriceList {
    /// The name itself, or the name without a date such as `-20250101` or `-2025-01-01`. Any other suffix denotes another model.
    #[must_use]
    pub fn listed_name<'a>(&self, model: &'a str) -> Option<&'a str> {
        if self.models.contains_key(model) {
            return Some(model);
        }
        let model = without_bedrock_affixes(model);
        [model, without_date(model)].into_iter().find(|name| self.models.contains_key(*name))
    }

    /// The newest listed model of the same line, if `model` is newer still. An older one often costs several times as much, so it
    /// gets no estimate.
    #[must_use]
    pub fn predecessor(&self, model: &str) -> Option<&str> {
        let (line, version) = line_and_version(without_date(without_bedrock_affixes(model)));
        let of_line = self.models.keys().filter_map(|name| {
            let (own_line, own_version) = line_and_version(without_date(name));
            (own_line == line && !own_version.is_empty()).then_some((own_version, name.as_str()))
        });
        let (newest, name) = of_line.max()?;
        (newest < version).then_some(name)
    }
}

fn without_date(model: &str) -> &str {
    // Each 0 stands for any digit.
    let strip = |pattern: &str| {
        let (name, date) = model.split_at_checked(model.len().checked_sub(pattern.len())?)?;
        (date.replace(|c: char| c.is_ascii_digit(), "0") == pattern).then_some(name)
    };
    ["-00000000", "-0000-00-00"].into_iter().find_map(strip).unwrap_or(model)
}

/// Splits `gpt-6.2-sol` into its words and the numbers of its version. A longer number, as in `gpt-4-0613`, counts as a word.
fn line_and_version(model: &str) -> (Vec<&str>, Vec<u8>) {
    let mut line = Vec::new();
    let mut version = Vec::new();
    for part in model.split('-') {
        let numbers = part.split('.').map(|digits| digits.parse::<u8>().ok().filter(|_| digits.len() <= 2));
        match numbers.collect::<Option<Vec<_>>>() {
            Some(numbers) => version.extend(numbers),
            None => line.push(part),
        }
    }
    (line, version)
}

/// Bedrock calls `claude-haiku-4-5-20251001`, for example, `us.anthropic.claude-haiku-4-5-20251001-v1:0`.
fn without_bedrock_affixes(model: &str) -> &str {
    let Some((_, name)) = model.rsplit_once("anthropic.") else { return model };
    let is_version = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || byte == b':');
    name.rsplit_once("-v").filter(|(_, version)| is_version(version)).map_or(name, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_version_of_the_same_line_is_estimated() {
        let names = [
            "claude-opus-4-8",
            "claude-opus-5",
            "claude-opus-5-6",
            "gpt-6.2-sol",
            "gpt-5.6",
            "gpt-4-0613",
            "own",
        ];
        let models = names.map(|name| (name.to_owned(), Default::default())).into();
        let list = PriceList { models, ..PriceList::default() };
        for (model, expected) in [
            ("claude-opus-5-7", Some("claude-opus-5-6")),
            ("claude-opus-5-10-20270301", Some("claude-opus-5-6")),
            ("eu.anthropic.claude-opus-6-v1:0", Some("claude-opus-5-6")),
            ("gpt-6.10-sol", Some("gpt-6.2-sol")),
            ("gpt-7", Some("gpt-5.6")),
            ("claude-opus-4-1", None),
            ("claude-3-opus-20240229", None),
            ("gpt-7-pro", None),
            ("own-2", None),
            ("team-claude", None),
        ] {
            assert_eq!(list.predecessor(model), expected, "{model}");
        }
        assert_eq!(margin_in(125), 25);
    }
}
