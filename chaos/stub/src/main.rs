//! Runs the stub, a stand-in for a model provider's API, as a program. It prints its URL and serves until it is killed.

use std::fs::File;
use std::io;
use std::process::ExitCode;

use stratavore_stub::Stub;

fn main() -> ExitCode {
    let Err(error) = serve();
    eprintln!("stratavore-stub: {error}\nusage: stratavore-stub [--requests FILE] [--environment FILE]");
    ExitCode::from(2)
}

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
            ("--environment", Some(path)) => environment = Some(path),
            _ => return Err(io::Error::other(format!("{flag} is unknown or lacks its file"))),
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
