//! The `screen` command, which prints the current content of a runner's terminal as text.

use std::process::ExitCode;

use serde::Serialize;
use stratavore_proto::v1::{GetScreenRequest, GetScreenResponse};

use super::describe::RunnerArg;
use crate::app::App;
use crate::args::Output;
use crate::client;
use crate::errors::{OK, Result};
use crate::filter;
use crate::view;
use crate::view::json::{self, Object, non_empty};

#[derive(Debug, Serialize)]
struct ScreenJson {
    /// The text of each row.
    rows: Vec<String>,
    height: u32,
    width: u32,
    cursor_row: u32,
    cursor_col: u32,
    cursor_hidden: bool,
    /// Whether the terminal shows its alternate screen, which full-screen programs use.
    alternate: bool,
    title: Option<String>,
}

/// Prints the screen.
///
/// # Errors
/// Fails when the runner has no terminal, or when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: RunnerArg) -> Result<ExitCode> {
    let operation = format!("read the screen of {}", args.runner);
    let screen = app
        .client()?
        .read(&operation, async |channel| {
            client::terminal(channel).get_screen(GetScreenRequest { runner: args.runner.clone() }).await
        })
        .await?;
    match app.output() {
        Output::Json => json::print(&Object::new("Screen", to_json(screen)))?,
        Output::Table => view::print(&format_rows(&screen))?,
    }
    OK
}

/// Joins the rows into text, without the blank rows at the bottom. `filter::one_line` removes control characters and trailing
/// spaces from a row.
fn format_rows(screen: &GetScreenResponse) -> String {
    let used_rows = screen.rows.iter().rposition(|row| !row.trim_end().is_empty()).map_or(0, |last| last + 1);
    let rows = screen.rows.iter().take(used_rows);
    rows.map(|row| filter::one_line(row) + "\n").collect()
}

fn to_json(screen: GetScreenResponse) -> ScreenJson {
    let size = screen.size.unwrap_or_default();
    ScreenJson {
        rows: screen.rows,
        height: size.rows,
        width: size.cols,
        cursor_row: screen.cursor_row,
        cursor_col: screen.cursor_col,
        cursor_hidden: screen.cursor_hidden,
        alternate: screen.alternate,
        title: non_empty(&screen.title),
    }
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::WindowSize;

    use super::*;

    #[test]
    fn trailing_blank_rows_are_removed_and_other_blank_rows_are_kept() {
        let rows = ["a", "", "b  ", "", ""].map(str::to_owned).to_vec();
        assert_eq!(format_rows(&GetScreenResponse { rows, ..Default::default() }), "a\n\nb\n");
    }

    #[test]
    fn a_screen_as_json() {
        let screen = GetScreenResponse {
            rows: vec!["x".to_owned()],
            size: Some(WindowSize { rows: 40, cols: 120 }),
            cursor_col: 1,
            ..Default::default()
        };
        assert_eq!(
            serde_json::to_string(&Object::new("Screen", to_json(screen))).unwrap(),
            r#"{"apiVersion":"stratavore.v1","kind":"Screen","rows":["x"],"height":40,"width":120,"cursor_row":0,"cursor_col":1,"cursor_hidden":false,"alternate":false,"title":null}"#
        );
    }
}
