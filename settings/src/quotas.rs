//! Parses quota names and amounts. They have the same form in a project's `.stratavore.yaml`, in the `quotas` section of a node's
//! configuration, and in the command `quotas set`.

use serde_json::Value;

use crate::amount;
use crate::yaml::Leaf;

/// Amounts that mean no limit.
const NONE: [&str; 2] = ["none", "unlimited"];

/// Old key names that are still accepted, each with its quota and the unit that the old name implied.
const RENAMED: [(&str, Quota, &str); 3] = [
    ("max_concurrent_runners", Quota::Runners, ""),
    ("max_memory_mb", Quota::Memory, "M"),
    ("max_cpu_percent", Quota::Cpu, "%"),
];

/// What can be limited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quota {
    Runners,
    Cpu,
    Memory,
    TokensPerDay,
}

impl Quota {
    pub const ALL: [Self; 4] = [Self::Runners, Self::Cpu, Self::Memory, Self::TokensPerDay];

    /// The quota's name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Runners => "max-runners",
            Self::Cpu => "max-cpu",
            Self::Memory => "max-memory",
            Self::TokensPerDay => "max-tokens-per-day",
        }
    }

    /// The quota's key in files.
    #[must_use]
    pub fn key(self) -> String {
        self.name().replace('-', "_")
    }

    /// Parses an amount into runners, thousandths of a core, bytes or tokens. `none` gives 0.
    ///
    /// # Errors
    /// A message that shows the accepted forms.
    pub fn parse_amount(self, text: &str) -> Result<u64, String> {
        let text = text.trim().to_lowercase();
        if NONE.contains(&text.as_str()) {
            return Ok(0);
        }
        let (amount, example) = match self {
            Self::Runners => (text.parse().ok(), "5"),
            Self::Cpu => (cpu_milli(&text), "4 or 0.5 (cores), or 80% (of one core)"),
            Self::Memory => (memory_bytes(&text), "4G or 512M"),
            Self::TokensPerDay => (amount::parse_scaled(&text, 0), "500000 or 2.5M"),
        };
        amount
            .filter(|amount| *amount > 0)
            .ok_or_else(|| format!("write it like {example}, or none for no limit"))
    }
}

fn cpu_milli(text: &str) -> Option<u64> {
    match text.strip_suffix('%') {
        Some(percent) => amount::parse_scaled(percent.trim_end(), 1),
        None => amount::parse_cpu_milli(text).ok().map(u64::from),
    }
}

/// A bare number means MiB. `2.048` and `2.048M` are refused, because the point could be a thousands separator.
fn memory_bytes(text: &str) -> Option<u64> {
    if text.ends_with(|last: char| last.is_ascii_digit()) {
        return text.parse::<u64>().ok()?.checked_mul(1 << 20);
    }
    let is_grouped = text.split_once('.').is_some_and(|(_, rest)| {
        rest.bytes().take_while(u8::is_ascii_digit).count() == 3 && rest.contains('m')
    });
    amount::parse_size(text).ok().filter(|_| !is_grouped)
}

/// If `leaf` has an old key name, renames it, appends the unit that the old name implied, and returns a warning.
pub(crate) fn rename(leaf: &mut Leaf) -> Option<String> {
    let (old, quota, unit) =
        RENAMED.into_iter().find(|(old, ..)| leaf.path.strip_prefix("quotas.") == Some(old))?;
    leaf.path = format!("quotas.{}", quota.key());
    let Value::String(text) = &mut leaf.value else { return None };
    if text.ends_with(|last: char| last.is_ascii_digit() || last == '}') {
        text.push_str(unit);
    }
    Some(format!("quotas.{old} is an old name; write `{}: {text}`", quota.key()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_amounts_parse_equally_and_ambiguous_ones_are_rejected() {
        let all = |quota: Quota, texts: &[&str]| {
            texts.iter().map(|text| quota.parse_amount(text).ok()).collect::<Vec<_>>()
        };
        assert_eq!(all(Quota::Memory, &["2G", "2048", "2048 MB", "2.0GiB"]), [Some(2 << 30); 4]);
        assert_eq!(all(Quota::Cpu, &["0.8", "80%", "80 %", "800m"]), [Some(800); 4]);
        assert_eq!(all(Quota::TokensPerDay, &["100000", "100K", "0.1M"]), [Some(100_000); 3]);
        for quota in Quota::ALL {
            assert_eq!(
                all(quota, &["None", "0", "-1", "", "1,000", "much"]),
                [Some(0), None, None, None, None, None]
            );
        }
        assert_eq!(all(Quota::Memory, &["2.048", "2.048M"]), [None; 2]);
    }
}
