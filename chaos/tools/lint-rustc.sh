#!/usr/bin/env bash
# Cargo's RUSTC_WORKSPACE_WRAPPER for the development build. It runs clippy while it compiles, so that linting needs no build of its own.
# Lints are only warnings here, so a stray `dbg!` does not stop a test. deny-warnings.sh turns them into a failure.
# It needs bash, because sh drops variables like CARGO_BIN_EXE_stratavore-probe.
case " $* " in
  # Libraries and the command line are compiled a second time with their unit tests, and are linted then.
  *" --crate-type lib "* | *" --crate-name stratavore "*" --crate-type bin "*) exec "$@" --cap-lints=warn ;;
  *) exec clippy-driver "$@" --cap-lints=warn ;;
esac
