//! Converts LiteLLM's `model_prices_and_context_window.json` into the records of a price list.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

pub(super) const BYTES_MAX: usize = 32 << 20;
/// The providers whose APIs the coding agents use. A reseller's entry for the same model has another name.
const PROVIDERS: [&str; 3] = ["anthropic", "openai", "gemini"];
const MODES: [&str; 3] = ["chat", "responses", "embedding"];
/// In dollars per token. It is three times the price of the dearest model.
const PRICE_MAX: f64 = 0.002;
const INPUT: &str = "input_cost_per_token";
const OUTPUT: &str = "output_cost_per_token";
/// Our key for each price, and LiteLLM's spellings of it.
const PRICES: [(&str, &[&str]); 5] = [
    ("input", &[INPUT]),
    ("output", &[OUTPUT]),
    ("cache_read", &["cache_read_input_token_cost"]),
    ("cache_write", &["cache_creation_input_token_cost"]),
    (
        "cache_write_1h",
        &["cache_creation_input_token_cost_above_1hr", "cache_creation_input_token_cost_above_12hr"],
    ),
];
const TIERS: [&str; 3] = ["flex", "priority", "ultrafast"];

#[derive(Debug, thiserror::Error)]
pub(super) enum Unusable {
    #[error("it is larger than {} MiB", BYTES_MAX >> 20)]
    TooLarge,
    #[error("it is cut off at line {0}")]
    Truncated(usize),
    #[error("it is not a JSON object of models: {0}")]
    Syntax(serde_json::Error),
    #[error("it has no model of Anthropic, OpenAI or Gemini with `{INPUT}`")]
    NoModels,
    #[error("`{key}` of {model:?} is {value:.40}, which is not a price")]
    NotPrice { model: String, key: &'static str, value: String },
    #[error("`{key}` of {model:?} is {value}, which is too much for one token, so the list has other units")]
    Units { model: String, key: &'static str, value: f64 },
}

pub(super) fn convert(text: &str) -> Result<BTreeMap<String, Value>, Unusable> {
    let entries: Map<String, Value> = serde_json::from_str(text).map_err(|error| {
        if error.is_eof() { Unusable::Truncated(error.line()) } else { Unusable::Syntax(error) }
    })?;
    let mut records = BTreeMap::new();
    for (name, entry) in &entries {
        let is_one_of =
            |key: &str, words: [&str; 3]| entry[key].as_str().is_some_and(|word| words.contains(&word));
        let name = name.trim_start_matches("gemini/");
        // The others are fine-tuned models and aliases for LiteLLM's own routing.
        let is_plain = !name.contains(['/', ':']);
        if is_plain
            && is_one_of("litellm_provider", PROVIDERS)
            && is_one_of("mode", MODES)
            && !entry[INPUT].is_null()
        {
            records.insert(name.to_owned(), record(name, entry)?);
        }
    }
    if records.is_empty() { Err(Unusable::NoModels) } else { Ok(records) }
}

fn rounded(number: f64) -> f64 {
    (number * 1e6).round() / 1e6
}

fn record(model: &str, entry: &Value) -> Result<Value, Unusable> {
    let mut record = json!({"output": 0});
    for (own_key, keys) in PRICES {
        let Some(key) = keys.iter().copied().find(|key| !entry[*key].is_null()) else { continue };
        let model = model.to_owned();
        record[own_key] = match entry[key].as_f64().filter(|value| *value >= 0.0) {
            None => return Err(Unusable::NotPrice { model, key, value: entry[key].to_string() }),
            Some(value) if value > PRICE_MAX => return Err(Unusable::Units { model, key, value }),
            Some(value) => rounded(value * 1e6).into(),
        };
    }
    let factor = |key: &str, suffix: &str| {
        Some(rounded(
            entry[format!("{key}_{suffix}")].as_f64()? / entry[key].as_f64().filter(|base| *base > 0.0)?,
        ))
    };
    let speeds = entry["provider_specific_entry"].as_object().into_iter().flatten();
    let speeds = speeds.filter_map(|(tier, factor)| Some((tier.as_str(), factor.as_f64()?)));
    let tiers = BTreeMap::from_iter(
        TIERS.into_iter().filter_map(|tier| Some((tier, factor(INPUT, tier)?))).chain(speeds),
    );
    let long = entry.as_object().into_iter().flat_map(Map::keys).find_map(|key| {
        let suffix = key.strip_prefix(INPUT)?.strip_prefix('_')?;
        let thousands: u32 = suffix.strip_prefix("above_")?.strip_suffix("k_tokens")?.parse().ok()?;
        let output = factor(OUTPUT, suffix).unwrap_or(1.0);
        Some(json!({"above": u64::from(thousands) * 1000, "input": factor(INPUT, suffix)?, "output": output}))
    });
    let window = entry["max_input_tokens"].as_f64().filter(|tokens| *tokens >= 1000.0);
    let optional = [
        ("tiers", (!tiers.is_empty()).then(|| json!(tiers))),
        ("long", long),
        (
            "web_search",
            entry["search_context_cost_per_query"]["search_context_size_medium"].as_f64().map(Value::from),
        ),
        ("context_window", window.map(|tokens| (tokens as u64).into())),
    ];
    optional
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .for_each(|(key, value)| record[key] = value);
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_with(fields: &str) -> String {
        format!(
            r#"{{"gemini/m": {{"litellm_provider": "gemini", "mode": "chat", {fields}}}, "sample_spec": {{"{INPUT}": "text"}}}}"#
        )
    }

    #[test]
    fn prices_per_token_become_a_record() {
        let text = list_with(
            r#""input_cost_per_token": 2e-6, "output_cost_per_token": 1e-5, "cache_read_input_token_cost": 1e-7,
            "input_cost_per_token_flex": 1e-6, "provider_specific_entry": {"us": 1.1}, "max_input_tokens": 922000.0,
            "input_cost_per_token_above_272k_tokens": 4e-6, "output_cost_per_token_above_272k_tokens": 1.5e-5"#,
        );
        let expected = json!({"m": {
            "input": 2.0, "output": 10.0, "cache_read": 0.1, "tiers": {"flex": 0.5, "us": 1.1},
            "long": {"above": 272_000, "input": 2.0, "output": 1.5}, "context_window": 922_000,
        }});
        assert_eq!(json!(convert(&text).unwrap()), expected);
    }

    #[test]
    fn a_wrong_list_is_refused_with_its_cause() {
        let good = list_with(r#""input_cost_per_token": 2e-6"#);
        for (text, cause) in [
            (good[..good.len() / 2].to_owned(), "cut off"),
            (String::new(), "cut off"),
            ("<html>".into(), "not a JSON object"),
            ("[1]".into(), "not a JSON object"),
            (r#"{"m": 3, "date": "2027"}"#.into(), "no model"),
            (good.replace("2e-6", "-2e-6"), "not a price"),
            (good.replace("2e-6", "\"2\""), "not a price"),
            (good.replace("2e-6", "2"), "other units"),
            (good.replace("2e-6", "0.003"), "other units"),
        ] {
            let error = convert(&text).unwrap_err().to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
