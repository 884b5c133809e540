//! Health of the parts.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1::{ComponentHealth, Health};

use super::fold::fold;
use super::json::known;
use super::style::{BAD, GOOD, QUIET};
use super::table::{Cell, Table, stdout_columns};
use crate::args::Output;
use crate::errors::Result;

/// The JSON shape of a part.
#[derive(Debug, Serialize)]
struct HealthJson {
    name: String,
    health: &'static str,
    message: String,
    next: Option<String>,
    details: BTreeMap<String, String>,
}

impl From<&ComponentHealth> for HealthJson {
    fn from(part: &ComponentHealth) -> Self {
        let details = part.details.iter().map(|detail| (detail.name.clone(), detail.value.clone()));
        Self {
            name: part.name.clone(),
            health: word(part.health()),
            message: part.message.clone(),
            next: known(&part.next),
            details: details.collect(),
        }
    }
}

const fn word(health: Health) -> &'static str {
    match health {
        Health::Well => "ok",
        Health::Off => "off",
        Health::Bad => "bad",
        Health::Unspecified => "unknown",
    }
}

/// Prints the parts, with their details if they are wanted.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn print(output: Output, parts: &[ComponentHealth], verbose: bool) -> Result<()> {
    super::list(output, "HealthList", parts.iter().map(HealthJson::from).collect(), || {
        table(parts, verbose || super::format::is_wide(), stdout_columns())
    })
}

fn table(parts: &[ComponentHealth], verbose: bool, columns: Option<usize>) -> Table {
    // A cause or a next step is of no use when it is cut.
    let room = columns.unwrap_or(usize::MAX).saturating_sub("messaging  unknown  ".len());
    let mut table = Table::new(&["PART", "HEALTH", "SAYS"]);
    for part in parts {
        let style = match part.health() {
            Health::Well => GOOD,
            Health::Bad => BAD,
            Health::Off | Health::Unspecified => QUIET,
        };
        let word = Cell::styled(style, word(part.health()));
        let mut texts = vec![part.message.clone()];
        texts.extend(known(&part.next).map(|next| format!("next: {next}")));
        texts.extend(
            part.details
                .iter()
                .filter(|_| verbose)
                .map(|detail| format!("{}: {}", detail.name, detail.value)),
        );
        let mut head = Some(((&part.name).into(), word));
        for line in texts.iter().flat_map(|text| fold(text, room, room)) {
            let (name, word) = head.take().unwrap_or_else(|| ("".into(), "".into()));
            table.row(vec![name, word, line.into()]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part() -> ComponentHealth {
        let next = "start it".to_owned();
        let message = "no Postgres server".to_owned();
        ComponentHealth {
            name: "database".into(),
            health: Health::Bad as i32,
            message,
            next,
            details: Vec::new(),
        }
    }

    #[test]
    fn a_bad_part_says_what_to_do() {
        let text = table(&[part()], false, None).render(None);
        assert!(text.contains("no Postgres server") && text.contains("next: start it"), "{text}");
    }

    #[test]
    fn a_part_as_json() {
        assert_eq!(
            super::super::json::tests::compact(&HealthJson::from(&part())),
            r#"{"name":"database","health":"bad","message":"no Postgres server","next":"start it","details":{}}"#
        );
    }
}
