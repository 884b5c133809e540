//! Reduces the memory use of a *shim*, the process that owns one runner's terminal, once it is idle. A host may run thousands of them.

use super::fork::release_pages;

/// Releases the code pages that are mapped now, most of them from startup. They are file-backed, and each is faulted back in, in about a
/// microsecond, when it is needed.
pub(super) fn release_code_pages() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    for line in maps.lines().filter(|line| line.contains(" r-xp ") && line.contains('/')) {
        let range = line.split_once(' ').and_then(|(range, _)| range.split_once('-'));
        let Some((from, to)) = range else { continue };
        let number = |text| usize::from_str_radix(text, 16).unwrap_or(0);
        let (from, to) = (number(from), number(to));
        release_pages(from, to.saturating_sub(from));
    }
}
