//! Tests a node's HTTP interface: the REST API, its streams, the web page's files and authentication. Roles are tested
//! in `roles`.

mod access;
mod calls;
mod fuzz;
mod python;
mod streams;
mod ui;

use std::time::Instant;

use stratavore_chaos::eventually::SOON;
use stratavore_chaos::rest::Events;

/// Text with markup, a formula, line ends that could begin an event or a header, escapes, and characters that are
/// special in URLs.
const HOSTILE: &str =
    "<script>x</script>\"'\\ =1+1\r\n\r\nevent: end\nSet-Cookie: a=b\u{1b}[2J %41&x=/../?#ü";

/// Reads until the server ends the stream. Heartbeats come as long as it is open.
#[track_caller]
fn is_cut(events: Events) {
    let began = Instant::now();
    for (name, _) in events {
        assert!(
            name != "end" && began.elapsed() < SOON,
            "the stream goes on, or ended as if it were complete"
        );
    }
}
