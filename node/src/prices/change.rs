//! Decides what is stored when an admin sets, extends or imports a price list.

use stratavore_model::Rejected;
use stratavore_proto::v1::PriceList;

use super::file::{BUILT_IN_LIST, Imported, PriceFile, Record, Records, Unusable};

/// A notice names this many models.
const NAMES_MAX: usize = 5;
/// The median ratio of a public list's prices to the current ones. Outside this range, it has other units.
const PLAUSIBLE_RATIOS: std::ops::RangeInclusive<f64> = 0.125..=8.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Replace,
    Add,
    Import,
    /// An import that also wins over the admin's own prices.
    Overwrite,
}

impl Change {
    /// Returns the text to store in place of `stored`, and the list that results.
    pub(crate) fn apply(self, stored: Option<&str>, text: &str) -> Result<(String, PriceList), Rejected> {
        let given = PriceFile::read_given(text)?;
        if given.models.is_empty() {
            return Err(Unusable::Empty.into());
        }
        let names = Vec::from_iter(given.models.keys().cloned());
        let stored = match stored {
            Some(text) => PriceFile::read(text)?,
            None => PriceFile {
                extends_built_in: true,
                models: Records::new(),
                ..PriceFile::read(BUILT_IN_LIST)?
            },
        };
        let before = stored.resolve().unwrap_or_default().list;
        let file = match self {
            Self::Replace => given,
            Self::Add => add(stored, given)?,
            Self::Import => import(stored, given)?,
            Self::Overwrite => import(without_own_prices(stored, &names), given)?,
        };
        let wanted = file.resolve()?.list;
        check_aliases(&wanted, &names)?;
        let notices = notices(&file, &before, &wanted, &names, self);
        let stored_text =
            serde_json::to_string(&file).map_err(|error| Unusable::Syntax(error.to_string()))?;
        let list = super::parse(&stored_text)?.list;
        Ok((stored_text, PriceList { notices, ..list }))
    }
}

/// A record keeps the cache prices and the context window that are known, unless it names others.
fn add(mut stored: PriceFile, given: PriceFile) -> Result<PriceFile, Unusable> {
    let current = stored.records()?;
    let public = stored.public_records()?;
    let list = stored.resolve()?.list;
    for (name, mut record) in given.models {
        let own = stored.models.remove(&name).unwrap_or_default();
        let context_window = record.context_window.or(own.context_window);
        if record.same_as.is_none() && record.input.is_none() && record.output.is_none() {
            let Record { web_search, tiers, long, .. } = record;
            record = own;
            record.web_search = web_search.or(record.web_search);
            record.tiers = tiers.or_else(|| record.tiers.take());
            record.long = long.or(record.long);
        } else if record.same_as.is_none() {
            record.same_as = own.same_as;
            let related = list.listed_name(&name).or_else(|| list.predecessor(&name)).unwrap_or(&name);
            // A stored list can have the input price in place of a missing cache price.
            let known = [current.get(related), public.get(related)];
            if let Some(known) = known.into_iter().flatten().find(|known| known.has_cache_discount()) {
                record.take_cache_prices(known);
            }
        }
        record.context_window = context_window;
        stored.models.insert(name, record);
    }
    Ok(PriceFile {
        date: given.date,
        extends_built_in: stored.extends_built_in || given.extends_built_in,
        ..stored
    })
}

fn without_own_prices(mut stored: PriceFile, names: &[String]) -> PriceFile {
    names.iter().for_each(|name| drop(stored.models.remove(name)));
    stored
}

fn import(stored: PriceFile, given: PriceFile) -> Result<PriceFile, Unusable> {
    let built_in = PriceFile::read(BUILT_IN_LIST)?.models;
    let ratio = |(name, record): (&String, &Record)| {
        Some(record.input? / built_in.get(name)?.input.filter(|input| *input > 0.0)?)
    };
    let mut ratios = Vec::from_iter(given.models.iter().filter_map(ratio));
    ratios.sort_by(f64::total_cmp);
    if let Some(median) = ratios.get(ratios.len() / 2).filter(|median| !PLAUSIBLE_RATIOS.contains(median)) {
        return Err(Unusable::Units(*median));
    }
    let imported = Some(Imported { date: given.date.clone(), models: given.models });
    Ok(PriceFile { date: given.date, imported, ..stored })
}

fn check_aliases(list: &PriceList, names: &[String]) -> Result<(), Unusable> {
    let is_broken = |(alias, target): &(&String, &String)| {
        names.contains(alias) && (!list.models.contains_key(*alias) || list.aliases.contains_key(*target))
    };
    list.aliases.iter().find(is_broken).map_or(Ok(()), |(alias, target)| {
        Err(Unusable::UnknownTarget { alias: alias.clone(), target: target.clone() })
    })
}

/// `names` are the models that were given.
fn notices(
    file: &PriceFile,
    before: &PriceList,
    after: &PriceList,
    names: &[String],
    change: Change,
) -> Vec<String> {
    let dropped = abbreviate(before.models.keys().filter(|name| !after.models.contains_key(*name)));
    let advice = if change == Change::Replace { "; `--add` keeps the other models" } else { "" };
    let dropped = dropped.map(|names| {
        format!("no longer listed, and charged at an estimate or at their provider's highest price: {names}{advice}")
    });
    let own = || names.iter().filter_map(|name| Some((name, file.models.get(name)?)));
    let other = if change == Change::Import {
        let kept = own().filter(|(_, record)| record.input.is_some() || record.same_as.is_some());
        abbreviate(kept.map(|(name, _)| name))
            .map(|names| format!("your own prices stay in place for {names}; --overwrite replaces them"))
    } else {
        let lacks_cache_price = |record: &Record| {
            record.cache_read.is_none() && record.same_as.is_none() && record.input > Some(0.0)
        };
        abbreviate(own().filter(|(_, record)| lacks_cache_price(record)).map(|(name, _)| name)).map(|names| {
            format!("cache reads cost as much as input, for lack of `cache_read`: {names}; providers charge a tenth or less")
        })
    };
    dropped.into_iter().chain(other).collect()
}

fn abbreviate<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: Vec<_> = names.map(|name| format!("{name:?}")).collect();
    let more =
        names.len().checked_sub(NAMES_MAX).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
    (!names.is_empty()).then(|| names[..names.len().min(NAMES_MAX)].join(", ") + &more.unwrap_or_default())
}
