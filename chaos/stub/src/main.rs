//! Runs the stub, a stand-in for a model provider's API, as a program. It prints its URL and serves until it is killed.

use std::fs::File;
use std::io;
use std::process::ExitCode;

use stratavore_stub::Stub;

fn main() -> ExitCode {
    let Err(error) = serve();
    eprintln!("stratavore-stub: {error}\n\n{USAGE}");
    ExitCode::from(2)
}

const USAGE: &str = "\
Usage: stratavore-stub [--requests FILE] [--environment FILE]

Serves a fake model API on a loopback port, and prints its URL. It understands prompts such as `say: TEXT` and `run: COMMAND`.

  --requests FILE     Append each request to this file
  --environment FILE  Write the variables that point a coding agent at the stub to this file";

fn serve() -> io::Result<std::convert::Infallible> {
    let (mut log, mut environment) = (None, None);
    let mut arguments = std::env::args().skip(1);
    let write_error = |path: &str, error| io::Error::other(format!("cannot write {path}: {error}"));
    while let Some(flag) = arguments.next() {
        match (flag.as_str(), arguments.next()) {
            ("--requests", Some(path)) => {
                log = Some(
                    File::options()
                        .append(true)
                        .create(true)
                        .open(&path)
                        .map_err(|e| write_error(&path, e))?,
                );
            }
            ("-h" | "--help", _) => {
                println!("{USAGE}");
                std::process::exit(0);
            }
            ("--environment", Some(path)) => environment = Some(path),
            _ => return Err(io::Error::other(format!("unknown option, or missing file: {flag}"))),
        }
    }
    let stub = Stub::with_log(log)?;
    if let Some(path) = environment {
        let lines: String =
            stub.environment().iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        std::fs::write(&path, lines).map_err(|error| write_error(&path, error))?;
    }
    println!("{}", stub.url());
    loop {
        std::thread::park();
    }
}
