//! The YAML form of a price list. An admin's own records lie over an imported public list, which lies over the built-in one.

use std::collections::BTreeMap;

use serde::de::{Error, Unexpected};
use serde::{Deserialize, Deserializer, Serialize};
use stratavore_model::Rejected;
use stratavore_proto::v1::{Price, PriceList, Surcharges};
use stratavore_settings::amount;
use stratavore_settings::user_file::{self, Mistake};

use super::Prices;

pub(super) const BUILT_IN_LIST: &str = include_str!("../../../deploy/prices.yaml");
const LIST_BYTES_MAX: usize = 256 * 1024;
const NUMBER_MAX: f64 = 1_000_000.0;
const WINDOWS: std::ops::RangeInclusive<u64> = 100..=1_000_000_000;

pub(super) type Records = BTreeMap<String, Record>;

/// Why a price list cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unusable {
    #[error("it is larger than {} KiB", LIST_BYTES_MAX / 1024)]
    TooLarge,
    #[error(transparent)]
    Mistake(#[from] Mistake),
    #[error("{0}")]
    Syntax(String),
    #[error("it names no model")]
    Empty,
    #[error("{0:?} is not a date")]
    Date(String),
    #[error("{number} for {model:?} is not between 0 and {NUMBER_MAX}")]
    Number { number: f64, model: String },
    #[error("the context window of {0:?} is not between {min} and {max} tokens", min = WINDOWS.start(), max = WINDOWS.end())]
    Window(String),
    #[error("{0:?} needs both `input` and `output`, or `same_as`")]
    NoPrice(String),
    #[error("{alias:?} refers to {target:?}, which has no price or is itself an alias")]
    UnknownTarget { alias: String, target: String },
    #[error("its prices are typically {0:.4} times the current ones, so it probably has other units")]
    Units(f64),
}

impl From<Unusable> for Rejected {
    fn from(why: Unusable) -> Self {
        let advice = match why {
            Unusable::UnknownTarget { .. } => "choose a model from `stratavore prices`",
            Unusable::Units(_) => "import a list whose prices are in dollars per token",
            _ => {
                "write `date: 2026-01-31`, and below `models:` lines like \
                 `NAME: {input: 3, output: 15, cache_read: 0.3, cache_write: 3.75}`, in dollars per million tokens"
            }
        };
        let text = why.to_string();
        let problem = text.lines().next().unwrap_or_default();
        Self::bad_argument("text", format!("the price list cannot be used: {problem:.300}"), advice)
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PriceFile {
    /// The date of the list, such as `2026-01-31`.
    pub(super) date: String,
    /// The list adds to the built-in one, and so gains the models of later releases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) extends_built_in: bool,
    pub(super) models: Records,
    /// The public list that was imported last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) imported: Option<Imported>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Imported {
    pub(super) date: String,
    pub(super) models: Records,
}

/// One model. Its prices are in dollars per million tokens.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Record {
    /// The model from which an alias takes whatever it does not set itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) same_as: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) input: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) output: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cache_read: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cache_write: Option<f64>,
    /// The price of writing to the provider's prompt cache if the entry is kept for an hour or longer.
    #[serde(skip_serializing_if = "Option::is_none")]
    cache_write_1h: Option<f64>,
    /// In dollars for one search. This and the next three default to those of the model in the lists below.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) web_search: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tiers: Option<BTreeMap<String, f64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) long: Option<LongPrompt>,
    /// In tokens.
    #[serde(default, deserialize_with = "optional_tokens", skip_serializing_if = "Option::is_none")]
    pub(super) context_window: Option<u64>,
}

/// The factors for a request whose prompt has more than `above` tokens.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LongPrompt {
    #[serde(deserialize_with = "tokens")]
    above: u64,
    input: f64,
    output: f64,
}

/// Reads `200000` or `200k`.
fn tokens<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    parse_tokens(&String::deserialize(deserializer)?)
}

fn optional_tokens<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Option::<String>::deserialize(deserializer)?.as_deref().map(parse_tokens).transpose()
}

fn parse_tokens<E: Error>(text: &str) -> Result<u64, E> {
    amount::parse_scaled(&text.replace('_', ""), 0)
        .ok_or_else(|| E::invalid_value(Unexpected::Other(text), &"tokens, such as 200000 or 200k"))
}

impl Record {
    pub(super) fn has_cache_discount(&self) -> bool {
        self.cache_read.zip(self.input).is_some_and(|(cached, input)| cached < input)
    }

    /// Fills in the missing cache prices, in the proportion to the input price that `known` has.
    pub(super) fn take_cache_prices(&mut self, known: &Self) {
        let Some((own, other)) = self.input.zip(known.input.filter(|input| *input > 0.0)) else { return };
        let scaled = |price: Option<f64>| price.map(|price| (price * own / other * 1e6).round() / 1e6);
        self.cache_read = self.cache_read.or_else(|| scaled(known.cache_read));
        self.cache_write = self.cache_write.or_else(|| scaled(known.cache_write));
        self.cache_write_1h = self.cache_write_1h.or_else(|| scaled(known.cache_write_1h));
    }

    /// Completes it from a record that it replaces or refers to.
    fn over(mut self, below: &Self) -> Self {
        let shares_prices = self.same_as.is_some() || (self.input.is_none() && self.output.is_none());
        if shares_prices {
            self.input = self.input.or(below.input);
            self.output = self.output.or(below.output);
            self.take_cache_prices(below);
        }
        Self {
            web_search: self.web_search.or(below.web_search),
            tiers: self.tiers.or_else(|| below.tiers.clone()),
            long: self.long.or(below.long),
            context_window: self.context_window.or(below.context_window),
            ..self
        }
    }

    fn add_to(&self, list: &mut PriceList, name: &str) -> Result<(), Unusable> {
        if let Some(tokens) = self.context_window {
            WINDOWS.contains(&tokens).then_some(()).ok_or_else(|| Unusable::Window(name.into()))?;
            list.context_windows.insert(name.into(), tokens);
        }
        list.aliases.extend(self.same_as.clone().map(|target| (name.into(), target)));
        let (input, output) = match (self.input, self.output) {
            (Some(input), Some(output)) => (input, output),
            // A later release may no longer list the model that an alias refers to.
            _ if self.same_as.is_some() => return Ok(()),
            (None, None) if self.context_window.is_some() => return Ok(()),
            _ => return Err(Unusable::NoPrice(name.into())),
        };
        let scale = |number: f64, unit: f64| match (0.0..=NUMBER_MAX).contains(&number) {
            true => Ok((number * unit).round() as u64),
            false => Err(Unusable::Number { number, model: name.into() }),
        };
        let micro_usd = |dollars| scale(dollars, 1e6);
        let thousandths = |factor| scale(factor, 1e3);
        let cache_write = self.cache_write.unwrap_or(input);
        let standard = Price {
            input: micro_usd(input)?,
            output: micro_usd(output)?,
            cache_read: micro_usd(self.cache_read.unwrap_or(input))?,
            cache_write: micro_usd(cache_write)?,
            cache_write_1h: micro_usd(self.cache_write_1h.unwrap_or(cache_write))?,
        };
        let long = self.long.unwrap_or(LongPrompt { above: 0, input: 0.0, output: 0.0 });
        let tiers =
            self.tiers.iter().flatten().map(|(tier, factor)| Ok((tier.clone(), thousandths(*factor)?)));
        let surcharges = Surcharges {
            tiers: tiers.collect::<Result<_, Unusable>>()?,
            long_above: long.above,
            long_input: thousandths(long.input)?,
            long_output: thousandths(long.output)?,
            web_search: micro_usd(self.web_search.unwrap_or(0.0))?,
        };
        if surcharges != Surcharges::default() {
            list.surcharges.insert(name.into(), surcharges);
        }
        list.models.insert(name.into(), standard);
        Ok(())
    }
}

fn check_size(text: &str) -> Result<(), Unusable> {
    (text.len() <= LIST_BYTES_MAX).then_some(()).ok_or(Unusable::TooLarge)
}

fn parse_date(text: &str) -> Result<jiff::civil::Date, Unusable> {
    text.parse().map_err(|_| Unusable::Date(text.into()))
}

impl PriceFile {
    /// Reads the list that a person sends.
    pub(super) fn read_given(text: &str) -> Result<Self, Unusable> {
        check_size(text)?;
        user_file::read(text)?.ok_or(Unusable::Empty)
    }

    /// Reads the stored list or the built-in one.
    pub(super) fn read(text: &str) -> Result<Self, Unusable> {
        check_size(text)?;
        user_file::read_stored(text)?.ok_or(Unusable::Empty)
    }

    /// The built-in and the imported records. Where both have a model, the newer list wins.
    pub(super) fn public_records(&self) -> Result<Records, Unusable> {
        let Self { date, mut models, .. } = Self::read(BUILT_IN_LIST)?;
        let Some(imported) = &self.imported else { return Ok(models) };
        let is_newer = parse_date(&imported.date)? >= parse_date(&date)?;
        for (name, record) in &imported.models {
            let mut record = record.clone();
            match models.get(name) {
                Some(_) if !is_newer => continue,
                Some(built_in) => {
                    // Public lists lack some tiers, such as fast mode.
                    let tiers = [&built_in.tiers, &record.tiers].into_iter().flatten().flatten();
                    record.tiers = Some(tiers.map(|(tier, factor)| (tier.clone(), *factor)).collect());
                    record.take_cache_prices(built_in);
                    record = record.over(built_in);
                }
                None => {}
            }
            models.insert(name.clone(), record);
        }
        Ok(models)
    }

    /// Every model of the list, completed from the lists below.
    pub(super) fn records(&self) -> Result<Records, Unusable> {
        let mut known = self.public_records()?;
        for (name, own) in self.models.iter().filter(|(_, own)| own.same_as.is_none()) {
            let record = known.get(name).map_or_else(|| own.clone(), |below| own.clone().over(below));
            known.insert(name.clone(), record);
        }
        let aliases = Vec::from_iter(self.models.iter().filter_map(|(name, own)| {
            let target = known.get(own.same_as.as_ref()?);
            Some((name.clone(), target.map_or_else(|| own.clone(), |target| own.clone().over(target))))
        }));
        known.extend(aliases);
        // A stored list can be empty, and no dollar budget would bind under it.
        let is_whole = self.extends_built_in || self.models.is_empty();
        let is_imported = |name: &String| self.imported.iter().any(|list| list.models.contains_key(name));
        known.retain(|name, _| is_whole || self.models.contains_key(name) || is_imported(name));
        Ok(known)
    }

    pub(super) fn resolve(&self) -> Result<Prices, Unusable> {
        let mut list = PriceList { date: parse_date(&self.date)?.to_string(), ..PriceList::default() };
        for (name, record) in self.records()? {
            record.add_to(&mut list, &name)?;
        }
        let public = self.public_records()?;
        let mut own_windows = list.context_windows.clone();
        own_windows
            .retain(|name, tokens| public.get(name).and_then(|known| known.context_window) != Some(*tokens));
        Ok(Prices { list, own_windows })
    }
}
