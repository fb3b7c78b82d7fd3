//! The binary's entry point. All code is in the library, so that tests and the simulator can use it.

use std::process::ExitCode;

fn main() -> ExitCode {
    dohle::cli::main()
}
