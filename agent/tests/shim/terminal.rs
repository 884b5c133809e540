//! Tests the terminal that the shim provides: its size, its replies to queries, and that a viewer (an attached client) gets
//! the same screen whenever it attaches.

use stratavore_needs as needs;
use stratavore_proto::v1;
use stratavore_proto::v1::attach_request::Message as RequestMessage;

use super::support::*;

fn grid(bytes: &[&[u8]], rows: u16, cols: u16) -> vt100::Parser {
    let nonzero = |side: u16| std::num::NonZeroU16::new(side).unwrap();
    let mut parser = vt100::Parser::new(nonzero(rows), nonzero(cols), 0);
    for part in bytes {
        parser.process(part);
    }
    parser
}

#[tokio::test]
async fn the_size_set_by_the_driver_remains_after_it_detaches() {
    let fixture = Fixture::new();
    let client =
        fixture.start(shell("trap 'stty size' WINCH; stty size; while :; do sleep 0.02; done", true)).await;
    let mut viewer = Viewer::open(&client, raw_from(0)).await;
    viewer.until_text("40 120").await;
    let driver = Viewer::open(&client, sized(33, 77)).await;
    viewer.until_text("33 77").await;
    driver.send(RequestMessage::Resize(v1::WindowSize { rows: 20, cols: 50 })).await;
    viewer.until_text("20 50").await;
    drop(driver);
    viewer
        .until("there is no driver", |viewer| {
            viewer.driver.as_ref().is_some_and(|driver| driver.driver_name.is_empty())
        })
        .await;
    assert_eq!(client.screen().await.unwrap().size, Some(v1::WindowSize { rows: 20, cols: 50 }));
}

#[tokio::test]
async fn terminal_queries_are_answered_with_nobody_attached() {
    let fixture = Fixture::new();
    // Asks for the device attributes, a colour and the cursor, and shows the answers without their escapes.
    let script = "stty raw -echo; printf '\\033[c\\033]11;?\\007\\033[6n'; dd bs=1 count=39 2>/dev/null | tr '\\033\\007' 'EB'; stty sane; echo; echo over";
    let client = fixture.start(shell(script, true)).await;
    let mut viewer = Viewer::open(&client, raw_from(0)).await;
    viewer.until_text("over").await;
    let text = viewer.text();
    for answer in ["E[?62;22c", "E]11;rgb:0000/0000/0000B", "E[1;1R"] {
        assert!(text.contains(answer), "{answer} in {text:?}");
    }
}

#[tokio::test]
async fn a_late_viewer_sees_what_an_early_one_sees() {
    let fixture = Fixture::new();
    let script = "printf '\\033[?1049h\\033[?2004h\\033[2J\\033[5;10H\\033[1;31mred\\033[m\\033[10;3Hplain \\342\\224\\200'; \
        printf '\\033[3;8r\\033[8;1Hscroll\\n\\n\\033[?25l\\033[12;1H'; read x; printf 'after'; read y";
    let client = fixture.start(shell(script, true)).await;
    let mut early = Viewer::open(&client, raw_from(0)).await;
    early.until("the last escape sequence", |viewer| viewer.text().contains("[12;1H")).await;
    let mut late = Viewer::open(&client, sized(40, 120)).await;
    late.until("a snapshot", |viewer| viewer.snapshots == 1).await;
    late.type_in("\n").await;
    late.until_text("after").await;
    early.until_text("after").await;
    let (early_grid, late_grid) =
        (grid(&[&early.output], 40, 120), grid(&[&late.screen, &late.output], 40, 120));
    for (row, col) in (0..40).flat_map(|row| (0..120).map(move |col| (row, col))) {
        let [late_cell, early_cell] = [&late_grid, &early_grid].map(|terminal| {
            let cell = terminal.screen().cell(row, col).unwrap();
            (cell.contents().trim(), cell.fgcolor(), cell.bgcolor(), cell.bold())
        });
        assert_eq!(late_cell, early_cell, "row {row}, column {col}");
    }
    assert_eq!(late_grid.screen().cursor_position(), early_grid.screen().cursor_position());
    assert!(late_grid.screen().alternate_screen() && late_grid.screen().bracketed_paste());
    assert!(late_grid.screen().hide_cursor());
    let text = client.screen().await.unwrap();
    assert!(text.alternate && text.cursor_hidden);
    assert!(
        text.rows[2].ends_with("red"),
        "the text should have moved up two rows in the scroll region: {:?}",
        text.rows
    );
}

#[tokio::test]
async fn full_screen_programs_redraw_at_another_size() {
    for (argv, marker) in
        [(&["vim", "-u", "NONE", "-N", "-n", "/etc/passwd"][..], "root:"), (&["top", "-d", "60"][..], "PID")]
    {
        if !std::path::Path::new("/usr/bin").join(argv[0]).exists() {
            needs::not_tested(&format!("no {} here", argv[0]));
            continue;
        }
        let fixture = Fixture::new();
        let client = fixture.start(command(argv, true)).await;
        let mut first = Viewer::open(&client, sized(24, 80)).await;
        first
            .until(marker, |viewer| {
                viewer.text().contains(marker) || String::from_utf8_lossy(&viewer.screen).contains(marker)
            })
            .await;
        drop(first);
        within(async {
            while client.observation().viewers > 0 {
                tokio::task::yield_now().await;
            }
        })
        .await;
        let (rows, cols) = (31, 97);
        let mut second = Viewer::open(&client, sized(rows, cols)).await;
        second.until("a snapshot", |viewer| viewer.snapshots == 1).await;
        // A quick program has redrawn before the snapshot is taken, and then no output follows.
        second
            .until("the redraw", |viewer| {
                let shown = grid(&[&viewer.screen, &viewer.output], 31, 97);
                let is_drawn = |(row, col)| {
                    shown.screen().cell(row, col).is_some_and(|cell| cell.has_contents() || cell.inverse())
                };
                (0..31)
                    .flat_map(|row| [(row, 0), (row, 90)])
                    .filter(|&(row, col)| row >= 24 || col >= 80)
                    .any(is_drawn)
            })
            .await;
        // Wait until the viewer's terminal matches the shim's screen.
        for attempt in 0.. {
            let shown = grid(&[&second.screen, &second.output], 31, 97);
            let text = client.screen().await.unwrap();
            let viewed: Vec<String> =
                shown.screen().rows(0, 97).map(|row| row.trim_end().to_owned()).collect();
            if viewed == text.rows && viewed.iter().any(|row| row.contains(marker)) {
                assert_eq!(text.size, Some(v1::WindowSize { rows, cols }));
                break;
            }
            assert!(attempt < 200 && second.step().await, "{}: the two screens never matched", argv[0]);
        }
        client.stop(true, "").await.unwrap();
        end(&client).await;
    }
}

#[tokio::test]
async fn output_to_a_reopened_terminal_is_captured() {
    let fixture = Fixture::new();
    let client = fixture
        .start(shell("exec </dev/null >/dev/null 2>&1; sleep 0.1; echo back >/dev/tty; exit 4", true))
        .await;
    let mut viewer = Viewer::open(&client, raw_from(0)).await;
    assert_eq!(viewer.until_exit().await.code, Some(4));
    assert!(viewer.text().contains("back"));
}

#[tokio::test]
async fn the_last_output_of_a_program_is_never_truncated() {
    for _ in 0..20 {
        let fixture = Fixture::new();
        let client = fixture.start(shell("stty -opost; seq 1 3000; exit 0", true)).await;
        let mut viewer = Viewer::open(&client, raw_from(0)).await;
        viewer.until_exit().await;
        assert!(viewer.text().ends_with("2999\n3000\n"), "{:?}", viewer.text().lines().last());
    }
}
