//! What tokens cost.

use stratavore_proto::price_list::ESTIMATE_MARGIN_PERCENT;
use stratavore_proto::v1::{Price, PriceList, Surcharges, Usage};

use crate::usage::Tokens;

/// Factors are in thousandths.
const ONE: u128 = 1000;
/// The `speed` of fast mode.
pub(crate) const FAST: &str = "fast";
/// For a model whose record has no factor for fast mode. Public price lists lack it, and all recent models have this one.
const USUAL_FAST_FACTOR: u64 = 2000;

/// What a model costs.
#[derive(Debug, Default)]
pub(crate) struct Tariff {
    price: Price,
    surcharges: Surcharges,
    /// The list lacks the model, so these are the highest prices of its provider, or else they are extrapolated.
    pub(crate) is_unpriced: bool,
    /// They are those of an earlier version of the model, to which a margin is added.
    pub(crate) is_extrapolated: bool,
}

/// What an answer says about its price, besides its tokens.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Service {
    /// Its speed, its service tier and its region.
    pub(crate) tiers: [String; 3],
    pub(crate) web_searches: u64,
}

impl Tariff {
    /// `speaks_anthropic` tells whose API the request uses, which decides for a name that says nothing of its provider.
    pub(crate) fn of(list: &PriceList, model: &str, speaks_anthropic: bool) -> Self {
        let listed = list.listed_name(model);
        if let Some(name) = listed.or_else(|| list.predecessor(model)) {
            let surcharges = list.surcharges.get(name).cloned().unwrap_or_default();
            return Self {
                price: list.models[name],
                surcharges,
                is_unpriced: listed.is_none(),
                is_extrapolated: listed.is_none(),
            };
        }
        let family = ["claude", "gpt", "gemini"].into_iter().find(|family| model.contains(family));
        let family = family.unwrap_or(if speaks_anthropic { "claude" } else { "gpt" });
        let is_of_provider = |name: &String| name.contains(family);
        let lists_provider = list.models.keys().any(is_of_provider);
        let mut highest = Self { is_unpriced: true, ..Self::default() };
        for (name, price) in list.models.iter().filter(|(name, _)| !lists_provider || is_of_provider(name)) {
            highest.raise_to(price, &list.surcharges.get(name).cloned().unwrap_or_default());
        }
        highest
    }

    fn raise_to(&mut self, price: &Price, surcharges: &Surcharges) {
        for (own, other) in [
            (&mut self.price.input, price.input),
            (&mut self.price.output, price.output),
            (&mut self.price.cache_read, price.cache_read),
            (&mut self.price.cache_write, price.cache_write),
            (&mut self.price.cache_write_1h, price.cache_write_1h),
            (&mut self.surcharges.web_search, surcharges.web_search),
        ] {
            *own = other.max(*own);
        }
        for (tier, factor) in &surcharges.tiers {
            let own = self.surcharges.tiers.entry(tier.clone()).or_default();
            *own = (*own).max(*factor);
        }
    }

    /// The tariff for a sum over several requests, which does not tell whether any prompt was long.
    pub(crate) fn for_sums(mut self) -> Self {
        self.surcharges.long_above = 0;
        self
    }

    /// The usage of one request. Its cost is rounded to a millionth of a dollar.
    pub(crate) fn usage(&self, tokens: Tokens, service: &Service) -> Usage {
        let (Tokens { input, output, cache_read, cache_write, .. }, price) = (tokens, &self.price);
        let Surcharges { tiers, long_above, long_input, long_output, web_search } = &self.surcharges;
        let is_long =
            *long_above > 0 && input.saturating_add(cache_read).saturating_add(cache_write) > *long_above;
        let [input_factor, output_factor] =
            if is_long { [*long_input, *long_output].map(u128::from) } else { [ONE; 2] };
        let cache_write_1h = tokens.cache_write_1h.min(cache_write);
        let parts = [
            (input, price.input, input_factor),
            (output, price.output, output_factor),
            (cache_read, price.cache_read, input_factor),
            (cache_write - cache_write_1h, price.cache_write, input_factor),
            (cache_write_1h, price.cache_write_1h, input_factor),
        ];
        let sum = parts.map(|(tokens, price, factor)| {
            (u128::from(tokens) * u128::from(price)).saturating_mul(factor) / ONE
        });
        let factors = service
            .tiers
            .iter()
            .filter_map(|tier| tiers.get(tier).or_else(|| (tier == FAST).then_some(&USUAL_FAST_FACTOR)));
        let sum = sum.into_iter().fold(0, u128::saturating_add);
        // Prices are in millionths of a dollar for a million tokens.
        let sum = factors.fold(sum, |sum, factor| sum.saturating_mul((*factor).into()) / ONE);
        let for_tokens = u64::try_from(sum.saturating_add(500_000) / 1_000_000).unwrap_or(u64::MAX);
        let micro_usd = for_tokens.saturating_add(service.web_searches.saturating_mul(*web_search));
        let margin =
            if self.is_extrapolated { micro_usd.saturating_mul(ESTIMATE_MARGIN_PERCENT) / 100 } else { 0 };
        let micro_usd = micro_usd.saturating_add(margin);
        Usage { requests: 1, input, output, cache_read, cache_write, micro_usd }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKENS: Tokens = Tokens { input: 1, output: 2, cache_read: 3, cache_write: 9, cache_write_1h: 5 };

    fn price(dollars: [u64; 5]) -> Price {
        let [input, output, cache_read, cache_write, cache_write_1h] = dollars.map(|usd| usd * 1_000_000);
        Price { input, output, cache_read, cache_write, cache_write_1h }
    }

    #[test]
    fn fast_mode_costs_double_unless_the_record_says_otherwise() {
        for (listed, tier, expected) in [
            (None, "fast", 108_642),
            (None, "standard", 54_321),
            (Some(6000), "fast", 325_926),
            (Some(1000), "fast", 54_321),
        ] {
            let tiers = listed.map(|factor| (FAST.into(), factor)).into_iter().collect();
            let tariff = Tariff {
                price: price([1, 10, 100, 1000, 10_000]),
                surcharges: Surcharges { tiers, ..Default::default() },
                ..Default::default()
            };
            let service = Service { tiers: [tier, "", ""].map(Into::into), web_searches: 0 };
            assert_eq!(tariff.usage(TOKENS, &service).micro_usd, expected, "{listed:?} {tier}");
        }
    }

    #[test]
    fn a_model_has_its_own_prices_or_the_highest_of_its_provider() {
        let models = [
            ("claude-4", [1, 10, 100, 1000, 10_000]),
            ("claude-3", [2, 0, 0, 0, 0]),
            ("gpt-1", [7, 0, 0, 0, 0]),
        ];
        let list = PriceList {
            models: models.map(|(name, usd)| (name.into(), price(usd))).into(),
            extrapolates: true,
            ..Default::default()
        };
        for (model, speaks_anthropic, expected) in [
            ("claude-4", true, (54_321, false)),
            ("claude-4-20250101", true, (54_321, false)),
            ("claude-4-2025-01-01", true, (54_321, false)),
            ("us.anthropic.claude-4-20250101-v1:0", true, (54_321, false)),
            ("global.anthropic.claude-4", true, (54_321, false)),
            ("claude-4-5", false, (67_901, true)),
            ("claude-3-5", false, (54_322, true)),
            ("other", true, (54_322, true)),
            ("other", false, (7, true)),
        ] {
            let tariff = Tariff::of(&list, model, speaks_anthropic);
            assert_eq!(
                (tariff.usage(TOKENS, &Service::default()).micro_usd, tariff.is_unpriced),
                expected,
                "{model}"
            );
        }
    }

    #[test]
    fn tiers_and_a_long_prompt_multiply_and_searches_add() {
        let tiers = [("fast".into(), 2000), ("us".into(), 1100)].into();
        let surcharges =
            Surcharges { tiers, long_above: 12, long_input: 3000, long_output: 5000, web_search: 7 };
        let tariff = Tariff { price: price([100; 5]), surcharges, ..Tariff::default() };
        let service = Service { tiers: ["fast", "standard", "us"].map(Into::into), web_searches: 2 };
        assert_eq!(tariff.usage(TOKENS, &service).micro_usd, (13 * 3 + 2 * 5) * 220 + 14);
        assert_eq!(tariff.usage(Tokens { input: 0, ..TOKENS }, &Service::default()).micro_usd, 1400);
    }
}
