//! Prints the health of the cluster's components (the API, Postgres and RabbitMQ) as a table or as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1::{ComponentHealth, Health};

use super::fold::wrap_text;
use super::json::non_empty;
use super::style::{BAD, GOOD, QUIET};
use super::table::{Cell, Table, stdout_width};
use crate::args::Output;
use crate::errors::Result;

/// The JSON form of one component's health.
#[derive(Debug, Serialize)]
struct HealthJson {
    name: String,
    health: &'static str,
    message: String,
    /// What the user should do about a problem.
    next: Option<String>,
    details: BTreeMap<String, String>,
}

impl From<&ComponentHealth> for HealthJson {
    fn from(component: &ComponentHealth) -> Self {
        let details = component.details.iter().map(|detail| (detail.name.clone(), detail.value.clone()));
        Self {
            name: component.name.clone(),
            health: health_name(component.health()),
            message: component.message.clone(),
            next: non_empty(&component.next),
            details: details.collect(),
        }
    }
}

const fn health_name(health: Health) -> &'static str {
    match health {
        Health::Well => "ok",
        // The component is not configured.
        Health::Off => "off",
        Health::Bad => "bad",
        Health::Unspecified => "unknown",
    }
}

/// Prints the components. With `verbose` or the wide output format, the table includes their details.
pub(crate) fn print(output: Output, components: &[ComponentHealth], verbose: bool) -> Result<()> {
    super::print_list(output, "HealthList", components.iter().map(HealthJson::from).collect(), || {
        build_table(components, verbose || super::format::is_wide(), stdout_width())
    })
}

fn build_table(components: &[ComponentHealth], verbose: bool, terminal_width: Option<usize>) -> Table {
    // Messages are wrapped instead of truncated, because the user needs the whole cause and next step.
    // RabbitMQ is listed as `messaging`, the longest component name.
    let widest_first_two_columns = "messaging  unknown  ";
    let message_width = terminal_width.unwrap_or(usize::MAX).saturating_sub(widest_first_two_columns.len());
    let mut table = Table::new(&["PART", "HEALTH", "SAYS"]);
    for component in components {
        let style = match component.health() {
            Health::Well => GOOD,
            Health::Bad => BAD,
            Health::Off | Health::Unspecified => QUIET,
        };
        let health_cell = Cell::styled(style, health_name(component.health()));
        let mut texts = vec![component.message.clone()];
        texts.extend(non_empty(&component.next).map(|next| format!("next: {next}")));
        texts.extend(
            component
                .details
                .iter()
                .filter(|_| verbose)
                .map(|detail| format!("{}: {}", detail.name, detail.value)),
        );
        // Only the first line of a component shows its name and health.
        let mut first_cells = Some(((&component.name).into(), health_cell));
        let (first_line_width, other_lines_width) = (message_width, message_width);
        for line in texts.iter().flat_map(|text| wrap_text(text, first_line_width, other_lines_width)) {
            let (name_cell, health_cell) = first_cells.take().unwrap_or_else(|| ("".into(), "".into()));
            table.add_row(vec![name_cell, health_cell, line.into()]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn component() -> ComponentHealth {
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
    fn a_bad_component_shows_its_next_step() {
        let text = build_table(&[component()], false, None).render(None);
        insta::assert_snapshot!("bad_component", anstream::adapter::strip_str(&text).to_string());
    }

    #[test]
    fn a_component_as_json() {
        assert_eq!(
            super::super::json::tests::to_compact_json(&HealthJson::from(&component())),
            r#"{"name":"database","health":"bad","message":"no Postgres server","next":"start it","details":{}}"#
        );
    }
}
