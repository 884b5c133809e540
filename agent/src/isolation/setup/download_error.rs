//! Finds a failed download in a setup's output. Package managers exit with the same code for every error, so their output is
//! the only evidence.

use stratavore_adapter::failure::Symptom;

/// What stands before an HTTP status in the output of npm, pnpm, Yarn, pip, uv, cargo, curl, git, wget, Maven and Gradle.
const BEFORE_STATUS: [&str; 16] = [
    "finalized, status: ",
    "/: ",
    "tunnel connection failed: ",
    "code e",
    "err_pnpm_fetch_",
    "request failed \"",
    "response code: ",
    "too many ",
    "http error ",
    "server error (",
    "client error (",
    ", got ",
    "returned error: ",
    "status code ",
    "status code: ",
    "bad response code ",
];
const STATUS_LINES: [&str; 9] = [
    "401 unauthorized",
    "403 forbidden",
    "404 not found",
    "429 too many requests",
    "500 internal server error",
    "502 bad gateway",
    "503 service unavailable",
    "503 service temporarily",
    "504 gateway time",
];
const BROKEN_CONNECTION: [&str; 19] = [
    "timeout was reached",
    "incompleteread",
    "econnreset",
    "etimedout",
    "esockettimedout",
    "err_socket_timeout",
    "eai_again",
    "socket hang up",
    "connection reset",
    "connection timed out",
    "operation timed out",
    "read timed out",
    "i/o timeout",
    "tls handshake timeout",
    "temporary failure in name resolution",
    "temporary failure resolving",
    "empty reply from server",
    "remote end closed connection",
    "unexpected disconnect",
];
const NO_CONNECTION: [&str; 3] = ["econnrefused", "connection refused", "failed to connect"];
/// Warnings about attempts that the tool has repeated say nothing of how it ended.
const WARNINGS: [&str; 5] = ["warn", "npm warn", "npm http", "w: ", "info "];
/// A line about a database or another local service has none of these.
const DOWNLOAD_WORDS: [&str; 8] = ["http", "curl", "npm", "yarn", "fetch", "download", "caused by", "resolv"];

/// Returns the last download error, and its line.
pub(super) fn find(output: &str) -> Option<(Symptom, &str)> {
    output.lines().rev().map(str::trim).find_map(|line| {
        let text = Vec::from_iter(line.split_whitespace()).join(" ").to_lowercase();
        let is_warning = WARNINGS.iter().any(|word| text.starts_with(word));
        symptom_of(&text).filter(|_| !is_warning).map(|symptom| (symptom, line))
    })
}

/// pip prints this both for a misspelt package and for an index that is down. Only its log says which it was.
pub(super) fn needs_pip_log(output: &str) -> bool {
    output.contains("(from versions: none)")
}

/// The line of pip's log that says why an index failed, unless the indexes only lack the package.
pub(super) fn cause_in_pip_log(log: impl Iterator<Item = String>) -> Option<String> {
    let failures = log.filter_map(|line| Some(line[line.find("Could not fetch URL ")?..].to_owned()));
    failures.filter(|line| !line.contains(": 404 ")).last()
}

fn symptom_of(line: &str) -> Option<Symptom> {
    let has = |words: &[&str]| words.iter().any(|word| line.contains(word));
    let leading_status = |text: &str| {
        text.split(|c: char| !c.is_ascii_digit())
            .next()?
            .parse()
            .ok()
            .filter(|status| (400..600).contains(status))
    };
    // A server on this machine is the setup's own. pip also names the sandbox's proxy, after the URL that it wanted.
    let subject =
        line.strip_prefix("could not fetch url ").and_then(|rest| rest.split(' ').next()).unwrap_or(line);
    if ["localhost", "127.0.0.1", "::1"].iter().any(|host| subject.contains(host)) {
        return has(&NO_CONNECTION).then_some(Symptom::Other);
    }
    let named = STATUS_LINES.into_iter().filter(|status| line.replace(':', "").contains(status));
    let numbered = BEFORE_STATUS.iter().filter_map(|before| Some(line.split_once(before)?.1));
    let is_download =
        has(&DOWNLOAD_WORDS) || has(&["urllib3", "connection broken", "response code", "request failed"]);
    let status = named
        .map(leading_status)
        .chain(numbered.filter(|_| is_download).map(leading_status))
        .flatten()
        .next();
    let has_no_response = is_download && (has(&BROKEN_CONNECTION) || has(&NO_CONNECTION));
    status.map(Symptom::Status).or_else(|| has_no_response.then_some(Symptom::NoResponse))
}

#[cfg(test)]
mod tests {
    use stratavore_adapter::failure::Class;

    #[test]
    fn only_a_failed_download_that_may_pass_is_transient() {
        for (output, is_transient) in [
            ("npm error code E503\nnpm error A complete log is in /x", true),
            ("npm error network read ECONNRESET", true),
            (
                "Transfer finalized, status: 503 [https://conda.test/conda-forge/noarch/repodata.json] 0 bytes",
                true,
            ),
            (
                "error: HTTP status server error (503 Service Unavailable) for url (https://conda.test/a)",
                true,
            ),
            (" ERR_PNPM_FETCH_502  GET https://npm.test/a: Bad Gateway - 502", true),
            ("curl: (22) The requested URL returned error: 429", true),
            ("curl: (7) Failed to connect to npm.test port 443", true),
            (
                "  Caused by: HTTP status server error (503 Service Unavailable) for url (https://pypi.test)",
                true,
            ),
            ("failed to get successful HTTP response from `https://crates.test`, got 500", true),
            ("E: Failed to fetch http://apt.test/a.deb  503  Service Unavailable", true),
            ("go: a@v1: Get \"https://go.test\": dial tcp: i/o timeout", true),
            ("Could not fetch URL https://pypi.test/a/: 502 Server Error", true),
            ("WARNING: Retrying after ReadTimeoutError: Read timed out.\nerror: gcc failed", false),
            ("npm error code E503\nnpm error code E404", false),
            ("npm error code EJSONPARSE", false),
            ("curl: (22) The requested URL returned error: 403", false),
            ("curl: (6) Could not resolve host: nmp.test", false),
            ("npm error code ECONNREFUSED\nnpm error connect ECONNREFUSED 127.0.0.1:5432", false),
            ("psql: connection to server at \"db\" failed: Connection refused", false),
            ("expected 200, got 500", false),
            ("added 503 packages", false),
        ] {
            let class = super::find(output).map(|(symptom, _)| symptom.classify());
            assert_eq!(class == Some(Class::Transient), is_transient, "{output}");
        }
    }
}
