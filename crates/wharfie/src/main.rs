//! The `wharfie` program: the command line and the agent in one binary.

use std::process::ExitCode;

/// musl's allocator has one lock for all threads, and returns memory to the kernel at once.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    wharfie_cli::main(wharfie_agent::run)
}
