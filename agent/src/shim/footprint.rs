//! Reduces the memory use of an idle shim. A host can have thousands of shims.

use super::fork::release_pages;

/// Releases this process's code pages from memory. Most of them were needed only during startup. They are backed by files, so a
/// page that is needed again is faulted back in, which takes about a microsecond.
pub(super) fn release_code_pages() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    // Select the executable mappings that have a file path.
    for line in maps.lines().filter(|line| line.contains(" r-xp ") && line.contains('/')) {
        let range = line.split_once(' ').and_then(|(range, _)| range.split_once('-'));
        let Some((start, end)) = range else { continue };
        let parse_hex = |text| usize::from_str_radix(text, 16).unwrap_or(0);
        let (start, end) = (parse_hex(start), parse_hex(end));
        release_pages(start, end.saturating_sub(start));
    }
}
