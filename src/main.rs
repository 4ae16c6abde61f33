//! The tidegate binary.

#![forbid(unsafe_code)]

mod manual;

use std::process::ExitCode;

/// mimalloc suits the many short-lived allocations that connections make across worker threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const COMMIT: Option<&str> = tidegate_commit::commit!();

fn main() -> ExitCode {
    if let Some(commit) = COMMIT {
        tidegate::base::version::set_commit(commit);
    }
    tidegate::base::manual::set_manual_pages(manual::PAGES);
    tidegate::cli::main()
}
