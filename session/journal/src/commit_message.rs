//! Commit messages for work that the model has not described.

const SUBJECT_CHARS_MAX: usize = 72;
const NAMES_MAX: usize = 20;

/// The subject for a commit that has nothing but [`crate::Strays::scratch`], which must not get the title of the task.
#[must_use]
pub fn for_strays(uncommitted: &[String], strays: &[String]) -> Option<String> {
    let has_only_strays = !uncommitted.is_empty() && uncommitted.iter().all(|path| strays.contains(path));
    has_only_strays.then(|| for_files("Add", uncommitted))
}

/// A subject that names the files, or counts them if the names are too long.
#[must_use]
pub fn for_files(verb: &str, paths: &[String]) -> String {
    let subject = format!("{verb} {}", list(paths));
    match paths.len() {
        0 => format!("{verb} files"),
        _ if subject.chars().count() <= SUBJECT_CHARS_MAX => subject,
        1 => format!("{verb} 1 file"),
        count => format!("{verb} {count} files"),
    }
}

/// The first sentence of a session's title, if all of it fits a subject.
#[must_use]
pub fn for_title(title: &str) -> Option<String> {
    let mut ends = title.match_indices(". ").map(|(at, _)| at);
    let end = ends.find(|at| title[at + 2..].starts_with(char::is_uppercase));
    let sentence = title[..end.unwrap_or(title.len())].trim().trim_end_matches(['.', ':']);
    let fits = (1..=SUBJECT_CHARS_MAX).contains(&sentence.chars().count()) && !sentence.ends_with('…');
    fits.then(|| sentence.into())
}

/// Tells people that a branch has [`crate::Strays::scratch`].
#[must_use]
pub fn strays_note(strays: &[String]) -> Option<String> {
    (!strays.is_empty())
        .then(|| format!("the branch includes possible scratch files that the agent left: {}", list(strays)))
}

/// File names on one line of limited length.
#[must_use]
pub fn list(paths: &[String]) -> String {
    let named =
        paths.iter().take(NAMES_MAX).map(|path| format!("{path:.120}").replace(char::is_control, "?"));
    let rest = (paths.len() > NAMES_MAX).then(|| format!("and {} more", paths.len() - NAMES_MAX));
    Vec::from_iter(named.chain(rest)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_is_never_cut_off() {
        let long = "ü".repeat(73);
        for (title, subject) in [
            ("Wrap long names. One of them makes the left column wi…", Some("Wrap long names")),
            ("Accept units, e.g. kB.", Some("Accept units, e.g. kB")),
            ("It makes the left column wi…", None),
            (long.as_str(), None),
            ("", None),
        ] {
            assert_eq!(for_title(title).as_deref(), subject);
        }
        assert_eq!(for_files("Update", &["a".into(), "b\nc".into()]), "Update a, b?c");
        assert_eq!(for_files("Update", &["a".into(), long]), "Update 2 files");
    }
}
