//! Which entry of a price list a model's name means.

use crate::v1::PriceList;

impl PriceList {
    /// The name itself, or the name without a date such as `-20250101` or `-2025-01-01`. Any other suffix denotes another model.
    #[must_use]
    pub fn listed_name<'a>(&self, model: &'a str) -> Option<&'a str> {
        if self.models.contains_key(model) {
            return Some(model);
        }
        let model = without_bedrock_affixes(model);
        // Each 0 stands for any digit.
        let without_date = |pattern: &str| {
            let (name, date) = model.split_at_checked(model.len().checked_sub(pattern.len())?)?;
            (date.replace(|c: char| c.is_ascii_digit(), "0") == pattern).then_some(name)
        };
        let undated = ["-00000000", "-0000-00-00"].into_iter().filter_map(without_date);
        std::iter::once(model).chain(undated).find(|name| self.models.contains_key(*name))
    }
}

/// Bedrock calls `claude-haiku-4-5-20251001`, for example, `us.anthropic.claude-haiku-4-5-20251001-v1:0`.
fn without_bedrock_affixes(model: &str) -> &str {
    let Some((_, name)) = model.rsplit_once("anthropic.") else { return model };
    let is_version = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || byte == b':');
    name.rsplit_once("-v").filter(|(_, version)| is_version(version)).map_or(name, |(name, _)| name)
}
