//! The outcome of each assumption, which is printed as soon as it is known.

use std::fmt::Debug;

use stratavore_forge::Result;

#[derive(Debug, Default)]
pub struct Report {
    pub held: Vec<String>,
    pub differences: Vec<String>,
    /// Each with the reason.
    pub not_tried: Vec<String>,
    /// The addresses of the pull requests that are left open.
    pub(super) pages: Vec<String>,
}

impl Report {
    pub(super) fn expect<T: Debug>(&mut self, what: &str, found: Result<T>, holds: impl Fn(&T) -> bool) {
        if found.as_ref().is_ok_and(holds) {
            println!("as assumed  {what}");
            self.held.push(what.into());
        } else {
            println!("DIFFERS     {what}: {:.1500}", format!("{found:?}"));
            self.differences.push(what.into());
        }
    }

    pub(super) fn skip(&mut self, what: &str, why: &str) {
        println!("not tried   {what}: {why}");
        self.not_tried.push(format!("{what}: {why}"));
    }

    pub(super) fn print_summary(&self) {
        let Self { held, differences, not_tried, pages } = self;
        println!("\n{} as assumed, {} differ, {} not tried.", held.len(), differences.len(), not_tried.len());
        if !pages.is_empty() {
            println!("Please close {}.", pages.join(" and "));
        }
    }
}
