//! Shows the price list, and the changes to it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;
use stratavore_proto::v1::{Price, PriceList, Surcharges};
use stratavore_settings::amount::format_dollars;

use super::json::{self, Object};
use super::table::Table;
use crate::args::Output;
use crate::errors::Result;
use crate::filter::one_line;

#[derive(Debug, Serialize)]
struct PriceListJson {
    date: String,
    micro_usd_per_million_tokens: BTreeMap<String, Value>,
    surcharges: BTreeMap<String, SurchargesJson>,
    context_windows: BTreeMap<String, u64>,
    aliases: BTreeMap<String, String>,
}

/// The keys of a price list's line that follow the prices of tokens.
#[derive(Debug, Serialize)]
struct SurchargesJson {
    /// Dollars for one search.
    #[serde(skip_serializing_if = "Option::is_none")]
    web_search: Option<f64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tiers: BTreeMap<String, f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    long: Option<LongRequestJson>,
}

/// The factors on the prices of a request whose prompt has more than `above` tokens.
#[derive(Debug, Serialize)]
struct LongRequestJson {
    above: u64,
    input: f64,
    output: f64,
}

impl From<&Surcharges> for SurchargesJson {
    fn from(all: &Surcharges) -> Self {
        let factor = |thousandths: u64| thousandths as f64 / 1e3;
        let long = LongRequestJson {
            above: all.long_above,
            input: factor(all.long_input),
            output: factor(all.long_output),
        };
        Self {
            web_search: (all.web_search > 0).then_some(all.web_search as f64 / 1e6),
            tiers: all.tiers.iter().map(|(tier, thousandths)| (tier.clone(), factor(*thousandths))).collect(),
            long: (all.long_above > 0).then_some(long),
        }
    }
}

#[derive(Debug, Serialize)]
struct ChangeJson {
    model: String,
    /// `new`, `changed` or `removed`.
    change: &'static str,
    /// The keys of the price list that differ.
    before: BTreeMap<String, String>,
    after: BTreeMap<String, String>,
}

const fn price_per_token_kind(price: &Price) -> [(&'static str, u64); 5] {
    [
        ("input", price.input),
        ("output", price.output),
        ("cache_read", price.cache_read),
        ("cache_write", price.cache_write),
        ("cache_write_1h", price.cache_write_1h),
    ]
}

/// The keys and values of a model's line, as YAML.
fn fields(list: &PriceList, name: &str) -> Vec<(String, String)> {
    let prices = list.models.get(name).into_iter().flat_map(price_per_token_kind);
    let mut fields = Vec::from_iter(prices.map(|(kind, micro)| (kind.to_owned(), format_dollars(micro))));
    let surcharges = serde_json::json!(list.surcharges.get(name).map(SurchargesJson::from));
    fields.extend(
        surcharges.as_object().into_iter().flatten().map(|(key, value)| (key.clone(), value.to_string())),
    );
    fields.extend(list.context_windows.get(name).map(|tokens| ("context_window".into(), tokens.to_string())));
    fields
}

fn join(fields: impl IntoIterator<Item = (String, String)>) -> String {
    Vec::from_iter(fields.into_iter().map(|(key, value)| format!("{key}: {value}"))).join(", ")
}

/// All that is stored about a model.
pub(crate) fn describe(list: &PriceList, name: &str) -> String {
    let target = list.aliases.get(name).map(|target| ("same_as".into(), target.clone()));
    one_line(&join(target.into_iter().chain(fields(list, name))))
}

fn names(list: &PriceList) -> BTreeSet<&String> {
    list.models.keys().chain(list.context_windows.keys()).chain(list.aliases.keys()).collect()
}

pub(crate) fn print(output: Output, list: &PriceList) -> Result<()> {
    if output == Output::Json {
        let models = list
            .models
            .iter()
            .map(|(name, price)| (name.clone(), Value::from_iter(price_per_token_kind(price))));
        let surcharges = list.surcharges.iter().map(|(name, all)| (name.clone(), SurchargesJson::from(all)));
        let prices = PriceListJson {
            date: list.date.clone(),
            micro_usd_per_million_tokens: models.collect(),
            surcharges: surcharges.collect(),
            context_windows: list.context_windows.clone(),
            aliases: list.aliases.clone(),
        };
        return json::print(&Object::new("Prices", prices));
    }
    let quoted = |name: &str| Value::from(name.replace(char::is_control, " ")).to_string();
    let mut text = format!("# US dollars for a million tokens\ndate: {}\nmodels:\n", list.date);
    for name in names(list) {
        let mut own = fields(list, name);
        // An alias must still follow its model after this text is set again.
        if let Some(target) = list.aliases.get(name) {
            let shared = fields(list, target);
            own.retain(|field| !shared.contains(field));
            own.insert(0, ("same_as".into(), quoted(target)));
        }
        text += &format!("  {}: {{{}}}\n", quoted(name), join(own));
    }
    super::print(&text)
}

fn change_of(before: &PriceList, after: &PriceList, model: &str) -> Option<ChangeJson> {
    let [old, new] = [before, after].map(|list| fields(list, model));
    let only_in = |own: &[(String, String)], other: &[(String, String)]| {
        BTreeMap::from_iter(own.iter().filter(|field| !other.contains(field)).cloned())
    };
    let change = match (old.is_empty(), new.is_empty()) {
        _ if old == new => return None,
        (true, _) => "new",
        (_, true) => "removed",
        _ => "changed",
    };
    Some(ChangeJson { model: model.into(), change, before: only_in(&old, &new), after: only_in(&new, &old) })
}

impl ChangeJson {
    fn details(&self) -> String {
        let keys = BTreeSet::from_iter(self.before.keys().chain(self.after.keys()));
        let describe = |key: &String| {
            let [old, new] =
                [&self.before, &self.after].map(|side| side.get(key).map_or("none", String::as_str));
            match self.change {
                "new" => ["input", "output"].contains(&key.as_str()).then(|| format!("{key}: {new}")),
                "removed" => None,
                _ => Some(format!("{key}: {old} -> {new}")),
            }
        };
        Vec::from_iter(keys.into_iter().filter_map(describe)).join(", ")
    }
}

/// Returns how many models differ. Changed prices matter most, so they come last, next to the question.
pub(crate) fn print_changes(output: Output, before: &PriceList, after: &PriceList) -> Result<usize> {
    let all = &names(before) | &names(after);
    let mut changes = Vec::from_iter(all.into_iter().filter_map(|name| change_of(before, after, name)));
    changes.sort_by_key(|change| change.change != "new");
    super::print_list(output, "PriceChangeList", changes.iter().collect(), || {
        let mut table = Table::new(&["MODEL", "CHANGE", "USD PER MILLION TOKENS"]);
        for change in &changes {
            table.add_row(vec![
                one_line(&change.model).into(),
                change.change.into(),
                one_line(&change.details()).into(),
            ]);
        }
        table
    })?;
    Ok(changes.len())
}
