//! The pull requests that a plan proposes. They are read from its text, so a person approves exactly what they have read.

const STEPS_MAX: usize = 8;
/// For the model.
pub(in crate::sessions) const OFFER: &str = "Small pull requests are easier to review. If the work is too large for one, you may split it into two to \
    eight that build on each other and each pass the checks. Then begin the plan's section for each with a line of the form \
    `Pull request NUMBER: TITLE`, numbered from 1. Another session will do each later one, knowing only the request, the plan and \
    the reports on the earlier ones.";

/// The number and the title, if the line begins a step. It may be a heading, a list item or bold.
fn heading(line: &str) -> Option<(usize, &str)> {
    const WORDS: &str = "pull request ";
    let line = line.trim_start_matches(|c: char| "#*_`-.) ".contains(c) || c.is_ascii_digit());
    let (words, rest) = line.split_at_checked(WORDS.len())?;
    let (number, title) = rest.split_once(':').filter(|_| words.eq_ignore_ascii_case(WORDS))?;
    let number = number.trim_end_matches(['*', '_']).parse().ok()?;
    let title = title.trim_matches(['*', '_', ' ', '\r']);
    (!title.is_empty()).then_some((number, title))
}

/// Their titles, if there are several. The error is for the person.
pub(super) fn of_plan(plan: &str) -> Result<Vec<String>, String> {
    let mut titles = Vec::new();
    let mut is_code = false;
    for line in plan.lines() {
        is_code ^= line.trim_start().starts_with("```");
        match heading(line).filter(|_| !is_code) {
            Some((number, title)) if number == titles.len() + 1 => {
                titles.push(title.replace(char::is_control, " "))
            }
            Some((number, _)) if !titles.is_empty() && (titles.len() + 1..=STEPS_MAX).contains(&number) => {
                return Err(format!(
                    "its plan lacks pull request {}; ask for the plan again",
                    titles.len() + 1
                ));
            }
            _ => {}
        }
    }
    match titles.len() {
        0 | 1 => Ok(Vec::new()),
        2..=STEPS_MAX => Ok(titles),
        count => Err(format!("its plan has {count} pull requests; ask for one with at most {STEPS_MAX}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g12_the_steps_are_the_numbered_pull_requests_of_the_text() {
        let numbered = |count| String::from_iter((1..=count).map(|n| format!("Pull request {n}: x\n")));
        for (plan, expected) in [
            ("1. Add a table.\n2. Use it.", Ok("")),
            ("Pull request 1: A", Ok("")),
            ("Pull request 1: A\ntext\nPull request 2: B: c", Ok("A|B: c")),
            ("## Pull Request 1: A\r\n**Pull request 2: B**\n3. **Pull request 3**: `c`", Ok("A|B|`c`")),
            ("- Pull request 1: A\n- Pull request 2: B\n# Pull request 1: a\n# Pull request 2: b", Ok("A|B")),
            ("Pull request 41: old\nPull request 1: A\nPull request 42: old\nPull request 2: B", Ok("A|B")),
            ("> Pull request 1: A\n> Pull request 2: B", Ok("")),
            ("```\nPull request 1: A\nPull request 2: B\n```", Ok("")),
            ("Pull requesté 1: A", Ok("")),
            ("Pull request 1: A\nPull request 3: C", Err("lacks pull request 2")),
            (&numbered(8), Ok("x|x|x|x|x|x|x|x")),
            (&numbered(9), Err("has 9 pull requests")),
        ] {
            match (of_plan(plan), expected) {
                (Ok(titles), Ok(expected)) => assert_eq!(titles.join("|"), expected, "{plan}"),
                (Err(problem), Err(expected)) => assert!(problem.contains(expected), "{problem}"),
                (found, _) => panic!("{plan}: {found:?}"),
            }
        }
    }
}
