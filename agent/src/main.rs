//! `stratavore-agent`: the supervisor of one host, and, as `stratavore-agent shim`, the owner of one runner.

use std::process::ExitCode;

use stratavore_agent::sessions::{entrypoint, proxy, worker};

fn main() -> ExitCode {
    // Before anything else: a shim has no runtime, no log, no argument parser, and one thread.
    let command = std::env::args_os().nth(1).unwrap_or_default();
    if command == "shim" {
        stratavore_agent::shim::main();
    }
    if command == stratavore_agent::shim::zygote::ARGUMENT {
        stratavore_agent::shim::zygote::main();
    }
    if command == entrypoint::SESSION {
        return entrypoint::session();
    }
    if command == stratavore_adapter::questions::HOOK {
        stratavore_adapter::questions::hook(&Vec::from_iter(std::env::args_os().skip(2)));
        return ExitCode::SUCCESS;
    }
    if command == proxy::ARGUMENT {
        return proxy::main();
    }
    if command == entrypoint::EXEC || command == entrypoint::EXEC_ISOLATED {
        return entrypoint::exec(command == entrypoint::EXEC_ISOLATED);
    }
    if command == worker::ARGUMENT {
        return worker::main();
    }
    stratavore_agent::main()
}
