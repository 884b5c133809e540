//! Decides whether a preview works, for `init` and for tasks alike.

/// Whether the server at this `place` among a preview's servers works, if it answers `/` with `status` after its own redirects.
///
/// The browser opens the first, which must show a page, redirect to a login or ask for one. The others serve that page's requests,
/// and need not have anything at `/`.
#[must_use]
pub const fn server_works(place: usize, status: u16) -> bool {
    match status {
        200..400 | 401 => true,
        400..500 => place > 0,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_server_needs_a_page_or_a_login_and_none_may_be_broken() {
        for (statuses, as_first, as_other) in [
            (&[200, 204, 302, 307, 401][..], true, true),
            (&[400, 403, 404, 405, 410, 421, 426], false, true),
            (&[0, 101, 500, 502, 503, 999], false, false),
        ] {
            for &status in statuses {
                assert_eq!(
                    (server_works(0, status), server_works(1, status)),
                    (as_first, as_other),
                    "{status}"
                );
            }
        }
    }
}
