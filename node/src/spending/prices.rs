//! Parses the YAML price list of language models, and converts its prices from dollars to whole microdollars per
//! million tokens.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use stratavore_model::{Rejected, State, canonical, spending};
use stratavore_proto::v1::{Price, PriceList};

const BUILT_IN_LIST: &str = include_str!("../../../deploy/prices.yaml");
const LIST_BYTES_MAX: usize = 64 * 1024;
const PRICE_DOLLARS_MAX: f64 = 1_000_000.0;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PriceFile {
    /// The date of the list, such as `2026-01-31`.
    date: String,
    models: BTreeMap<String, DollarPrices>,
}

/// The prices of one model, in dollars per million tokens.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DollarPrices {
    input: f64,
    output: f64,
    cache_read: Option<f64>,
    cache_write: Option<f64>,
    /// The price of writing to the provider's prompt cache if the entry is kept for an hour.
    cache_write_1h: Option<f64>,
}

/// The YAML text of the current price list: the list that an administrator has set, or else the built-in list.
pub(crate) fn current_text(state: &State) -> String {
    spending::prices(state).unwrap_or(BUILT_IN_LIST).to_owned()
}

/// The version of a price list, which is the hash of its text.
pub(crate) fn version(text: &str) -> Bytes {
    Bytes::copy_from_slice(&canonical::hash(&text))
}

/// Parses a price list. The error tells the user what is wrong and what the list should look like.
pub(crate) fn parse(text: &str) -> Result<PriceList, Rejected> {
    parse_yaml(text).map_err(|problem| {
        let advice = "write `date: 2026-01-31`, and below `models:` lines like `NAME: {input: 3, output: 15}`, \
                      in dollars per million tokens";
        let problem: String = problem.lines().next().unwrap_or_default().chars().take(300).collect();
        Rejected::bad_argument("text", format!("the price list cannot be used: {problem}"), advice)
    })
}

fn parse_yaml(text: &str) -> Result<PriceList, String> {
    if text.len() > LIST_BYTES_MAX {
        return Err(format!("it has more than {LIST_BYTES_MAX} bytes"));
    }
    let file: PriceFile = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    let date: jiff::civil::Date = file.date.parse().map_err(|_| format!("{:?} is not a date", file.date))?;
    let mut models = BTreeMap::new();
    for (name, price) in file.models {
        let to_microdollars = |dollars: f64| match (0.0..=PRICE_DOLLARS_MAX).contains(&dollars) {
            true => Ok((dollars * 1e6).round() as u64),
            false => Err(format!("{dollars} for {name:?} is not between 0 and {PRICE_DOLLARS_MAX}")),
        };
        let cache_write = price.cache_write.unwrap_or(price.input);
        let price = Price {
            input: to_microdollars(price.input)?,
            output: to_microdollars(price.output)?,
            cache_read: to_microdollars(price.cache_read.unwrap_or(price.input))?,
            cache_write: to_microdollars(cache_write)?,
            cache_write_1h: to_microdollars(price.cache_write_1h.unwrap_or(cache_write))?,
        };
        models.insert(name, price);
    }
    Ok(PriceList { date: date.to_string(), models, version: version(text) })
}
