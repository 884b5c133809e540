//! Amounts of memory, CPU, tokens and dollars, as people type and read them.

/// Bytes: `512M`, `2G`, `1.5GiB`; K, M, G, T are powers of 1024.
///
/// # Errors
/// A message that shows the accepted forms.
pub fn parse_size(text: &str) -> Result<u64, String> {
    const HELP: &str = "write it like 512M, 2G or 1.5GiB";
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let number: f64 = number.parse().map_err(|_| HELP.to_owned())?;
    let power = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "ki" | "kib" => 1,
        "m" | "mb" | "mi" | "mib" => 2,
        "g" | "gb" | "gi" | "gib" => 3,
        "t" | "tb" | "ti" | "tib" => 4,
        _ => return Err(HELP.to_owned()),
    };
    let bytes = number * 1024f64.powi(power);
    // Above 2^53 a float cannot represent every integer, and no machine has that much memory.
    if !(1.0..=9_007_199_254_740_992.0).contains(&bytes) {
        return Err(HELP.to_owned());
    }
    Ok(bytes as u64)
}

/// CPU in thousandths of a core: `2`, `0.5`, `500m`.
///
/// # Errors
/// A message that shows the accepted forms.
pub fn parse_cpu_milli(text: &str) -> Result<u32, String> {
    const HELP: &str = "write it like 2, 0.5 or 500m (thousandths of a core)";
    let milli = match text.strip_suffix('m') {
        Some(milli) => milli.parse::<f64>(),
        None => text.parse::<f64>().map(|cores| cores * 1000.0),
    }
    .map_err(|_| HELP.to_owned())?;
    if !(1.0..=f64::from(u32::MAX)).contains(&milli) {
        return Err(HELP.to_owned());
    }
    Ok(milli.round() as u32)
}

/// Parses `17` or `2.5M` into units with this many `decimals`. Moves the decimal point, so nothing is rounded.
#[must_use]
pub fn parse_scaled(text: &str, decimals: usize) -> Option<u64> {
    let suffixes = [(['k', 'K'], 3), (['m', 'M'], 6), (['g', 'G'], 9)];
    let scaled = suffixes.into_iter().find_map(|(suffix, places)| Some((text.strip_suffix(suffix)?, places)));
    let (number, places) = scaled.unwrap_or((text, 0));
    let places = places + decimals;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let is_exact = number.ends_with(|last: char| last.is_ascii_digit()) && fraction.len() <= places;
    format!("{whole}{fraction:0<places$}").parse().ok().filter(|_| is_exact)
}

/// Parses dollars, such as `25` or `$2.50`, into millionths of a dollar.
///
/// # Errors
/// Advice on how to write the amount.
pub fn parse_cost_limit(text: &str) -> Result<u64, &'static str> {
    parse_scaled(text.trim().trim_matches('$'), 6)
        .filter(|amount| *amount > 0)
        .ok_or("write dollars above zero, like 25 or 2.50")
}

/// Formats millionths of a dollar exactly, with at least two decimals and without a currency sign.
#[must_use]
pub fn format_dollars(micro_usd: u64) -> String {
    let fraction = format!("{:06}", micro_usd % 1_000_000);
    format!("{}.{:0<2}", micro_usd / 1_000_000, fraction.trim_end_matches('0'))
}

/// Rounds millionths of a dollar up to whole cents, so that a small cost is not shown as zero.
#[must_use]
pub const fn round_up_to_cents(micro_usd: u64) -> u64 {
    micro_usd.div_ceil(10_000).saturating_mul(10_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nothing_is_shown_as_zero_dollars() {
        for (micro_usd, exact, rounded) in [
            (0, "0.00", "0.00"),
            (1, "0.000001", "0.01"),
            (2_500_000, "2.50", "2.50"),
            (9_991_000, "9.991", "10.00"),
        ] {
            assert_eq!(format_dollars(micro_usd), exact);
            assert_eq!(format_dollars(round_up_to_cents(micro_usd)), rounded);
        }
    }
}
