//! The tidegate binary.

use std::process::ExitCode;

/// mimalloc suits the many short-lived allocations that connections make across worker threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    tidegate::cli::main()
}
