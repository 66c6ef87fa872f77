//! The `wharfie` program: the command line and the agent in one binary, or the command line alone.

use std::process::ExitCode;

/// musl's allocator has one lock for all threads, and returns memory to the kernel at once. That of glibc is slower too.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(feature = "node")]
    return wharfie_cli::main(Some(wharfie_agent::run));
    #[cfg(not(feature = "node"))]
    wharfie_cli::main(None)
}
