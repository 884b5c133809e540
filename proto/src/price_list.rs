//! Which entry of a price list a model's name means.

use crate::v1::PriceList;

impl PriceList {
    /// The name itself, or the name without a date such as `-20250101` or `-2025-01-01`. Any other suffix denotes another model.
    #[must_use]
    pub fn listed_name<'a>(&self, model: &'a str) -> Option<&'a str> {
        // Each 0 stands for any digit.
        let without_date = |pattern: &str| {
            let (name, date) = model.split_at_checked(model.len().checked_sub(pattern.len())?)?;
            (date.replace(|c: char| c.is_ascii_digit(), "0") == pattern).then_some(name)
        };
        let undated = ["-00000000", "-0000-00-00"].into_iter().filter_map(without_date);
        std::iter::once(model).chain(undated).find(|name| self.models.contains_key(*name))
    }
}
