//! The price list: its YAML form, and how a list that a person sets combines with the built-in one.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use stratavore_model::state::canonical;
use stratavore_model::{Rejected, State, VERSION_7, spending};
use stratavore_proto::v1::{Price, PriceList, Surcharges};

const BUILT_IN_LIST: &str = include_str!("../../../deploy/prices.yaml");
const LIST_BYTES_MAX: usize = 64 * 1024;
const NUMBER_MAX: f64 = 1_000_000.0;
/// A notice names this many models.
const NAMES_MAX: usize = 5;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PriceFile {
    /// The date of the list, such as `2026-01-31`.
    date: String,
    /// The list adds to the built-in one, and so gains the models of later releases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    extends_built_in: bool,
    models: BTreeMap<String, DollarPrices>,
}

/// The prices of one model, in dollars per million tokens.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DollarPrices {
    input: f64,
    output: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cache_read: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cache_write: Option<f64>,
    /// The price of writing to the provider's prompt cache if the entry is kept for an hour or longer.
    #[serde(skip_serializing_if = "Option::is_none")]
    cache_write_1h: Option<f64>,
    /// In dollars for one search. This and the next two default to those of the model in the built-in list.
    #[serde(skip_serializing_if = "Option::is_none")]
    web_search: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tiers: Option<BTreeMap<String, f64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    long: Option<LongPrompt>,
}

/// The factors for a request whose prompt has more than `above` tokens.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LongPrompt {
    above: u64,
    input: f64,
    output: f64,
}

/// The YAML text of the current price list: the list that an administrator has set, or else the built-in list.
pub(crate) fn current_text(state: &State) -> String {
    spending::prices(state).unwrap_or(BUILT_IN_LIST).to_owned()
}

/// The version of a price list, which depends on the built-in list too.
pub(crate) fn version(text: &str) -> Bytes {
    Bytes::copy_from_slice(&canonical::hash(&(text, BUILT_IN_LIST)))
}

/// Parses a price list. The error tells the user what is wrong and what the list should look like.
pub(crate) fn parse(text: &str) -> Result<PriceList, Rejected> {
    let list = PriceFile::read(text).and_then(|file| file.with_built_in()?.into_list()).map_err(refusal)?;
    Ok(PriceList { version: version(text), ..list })
}

/// What `prices set` needs to know of the cluster.
#[derive(Debug)]
pub(crate) struct Current {
    text: Option<String>,
    is_finalized: bool,
}

impl Current {
    pub(crate) fn of(state: &State) -> Self {
        Self {
            text: spending::prices(state).map(Into::into),
            is_finalized: state.is_version_at_least(VERSION_7),
        }
    }

    /// The text to store when a person sets `text` or adds it, and the list that results.
    pub(crate) fn change(&self, text: &str, add: bool) -> Result<(String, PriceList), Rejected> {
        let given = PriceFile::read(text).map_err(refusal)?;
        if given.models.is_empty() {
            return Err(refusal("it names no model".into()));
        }
        let mut file = given.clone();
        if add {
            let stored = self.text.as_deref().map(PriceFile::read).transpose().map_err(refusal)?;
            file.extends_built_in |= stored.as_ref().is_none_or(|stored| stored.extends_built_in);
            file.models = stored.into_iter().flat_map(|stored| stored.models).chain(file.models).collect();
        }
        let wanted = file.clone().with_built_in().and_then(PriceFile::into_list).map_err(refusal)?;
        if !self.is_finalized {
            // Nodes of 0.2.0 refuse a list with keys that they do not know.
            file = file.with_built_in().map_err(refusal)?;
            file.models
                .values_mut()
                .for_each(|price| (price.web_search, price.tiers, price.long) = (None, None, None));
        }
        let stored_text = serde_json::to_string(&file).map_err(|error| refusal(error.to_string()))?;
        let mut list = parse(&stored_text)?;
        if list.surcharges != wanted.surcharges {
            let problem = "a list's own `tiers`, `long` and `web_search` need cluster version 7";
            return Err(Rejected::bad_argument("text", problem, "run `stratavore cluster finalize` first"));
        }
        let before = parse(self.text.as_deref().unwrap_or(BUILT_IN_LIST)).unwrap_or_default();
        let dropped = before.models.keys().filter(|name| !list.models.contains_key(*name));
        let uncached =
            given.models.iter().filter(|(_, price)| price.cache_read.is_none()).map(|(name, _)| name);
        let notices = [
            abbreviate(dropped).map(|names| {
                format!("no longer listed, and charged at their provider's highest price: {names}; `--add` keeps the other models")
            }),
            abbreviate(uncached).map(|names| {
                format!("cache reads cost as much as input, for lack of `cache_read`: {names}; providers charge a tenth or less")
            }),
        ];
        list.notices = notices.into_iter().flatten().collect();
        Ok((stored_text, list))
    }
}

fn abbreviate<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: Vec<_> = names.map(|name| format!("{name:?}")).collect();
    let more =
        names.len().checked_sub(NAMES_MAX).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
    (!names.is_empty()).then(|| names[..names.len().min(NAMES_MAX)].join(", ") + &more.unwrap_or_default())
}

fn refusal(problem: String) -> Rejected {
    let advice = "write `date: 2026-01-31`, and below `models:` lines like \
        `NAME: {input: 3, output: 15, cache_read: 0.3, cache_write: 3.75}`, in dollars per million tokens";
    let problem: String = problem.lines().next().unwrap_or_default().chars().take(300).collect();
    Rejected::bad_argument("text", format!("the price list cannot be used: {problem}"), advice)
}

impl PriceFile {
    fn read(text: &str) -> Result<Self, String> {
        if text.len() > LIST_BYTES_MAX {
            return Err(format!("it has more than {LIST_BYTES_MAX} bytes"));
        }
        serde_saphyr::from_str(text).map_err(|error| error.to_string())
    }

    fn with_built_in(mut self) -> Result<Self, String> {
        // An earlier release has accepted empty lists, under which no dollar budget would bind.
        let adds_models = std::mem::take(&mut self.extends_built_in) || self.models.is_empty();
        for (name, built_in) in Self::read(BUILT_IN_LIST)?.models {
            if let Some(own) = self.models.get_mut(&name) {
                own.web_search = own.web_search.or(built_in.web_search);
                own.tiers = own.tiers.take().or(built_in.tiers);
                own.long = own.long.or(built_in.long);
            } else if adds_models {
                self.models.insert(name, built_in);
            }
        }
        Ok(self)
    }

    fn into_list(self) -> Result<PriceList, String> {
        let date: jiff::civil::Date =
            self.date.parse().map_err(|_| format!("{:?} is not a date", self.date))?;
        let mut list = PriceList { date: date.to_string(), ..PriceList::default() };
        for (name, price) in self.models {
            let scale = |number: f64, unit: f64| match (0.0..=NUMBER_MAX).contains(&number) {
                true => Ok((number * unit).round() as u64),
                false => Err(format!("{number} for {name:?} is not between 0 and {NUMBER_MAX}")),
            };
            let (micro_usd, thousandths) = (|dollars| scale(dollars, 1e6), |factor| scale(factor, 1e3));
            let cache_write = price.cache_write.unwrap_or(price.input);
            let standard = Price {
                input: micro_usd(price.input)?,
                output: micro_usd(price.output)?,
                cache_read: micro_usd(price.cache_read.unwrap_or(price.input))?,
                cache_write: micro_usd(cache_write)?,
                cache_write_1h: micro_usd(price.cache_write_1h.unwrap_or(cache_write))?,
            };
            let long = price.long.unwrap_or(LongPrompt { above: 0, input: 0.0, output: 0.0 });
            let tiers =
                price.tiers.into_iter().flatten().map(|(tier, factor)| Ok((tier, thousandths(factor)?)));
            let surcharges = Surcharges {
                tiers: tiers.collect::<Result<_, String>>()?,
                long_above: long.above,
                long_input: thousandths(long.input)?,
                long_output: thousandths(long.output)?,
                web_search: micro_usd(price.web_search.unwrap_or(0.0))?,
            };
            if surcharges != Surcharges::default() {
                list.surcharges.insert(name.clone(), surcharges);
            }
            list.models.insert(name, standard);
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "date: 2027-01-02\nmodels:\n  own: {input: 1, output: 2}\n";

    #[test]
    fn a_list_replaces_the_current_one_and_says_what_is_gone_or_adds_to_it() {
        let current = Current { text: None, is_finalized: true };
        let (_, replaced) = current.change(OWN, false).unwrap();
        assert_eq!(Vec::from_iter(replaced.models.keys()), ["own"]);
        assert!(replaced.notices[0].contains("no longer listed") && replaced.notices[1].contains("\"own\""));
        let (text, _) = current.change(OWN, true).unwrap();
        assert!(!text.contains("claude"), "a later release's prices apply: {text}");
        let (_, added) =
            Current { text: Some(text), ..current }.change(&OWN.replace("own", "next"), true).unwrap();
        assert!(["own", "next", "claude-opus-5-5"].iter().all(|name| added.models.contains_key(*name)));
        assert_eq!(added.notices.len(), 1);
    }

    #[test]
    fn before_finalize_the_stored_list_has_only_the_keys_of_the_last_release() {
        let current = Current { text: None, is_finalized: false };
        for (text, add) in [(BUILT_IN_LIST, false), (OWN, true)] {
            let (stored, list) = current.change(text, add).unwrap();
            assert!(["tiers", "long", "web_search", "extends"].iter().all(|key| !stored.contains(key)));
            assert_eq!(list.surcharges["claude-opus-5-5"].tiers["fast"], 2000);
        }
        assert!(current.change(&OWN.replace("2}", "2, tiers: {fast: 3}}"), true).is_err());
    }
}
