//! The tidegate binary.

#![forbid(unsafe_code)]

mod manual;

use std::process::ExitCode;

use tidegate_net::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const COMMIT: Option<&str> = tidegate_commit::commit!();

fn main() -> ExitCode {
    if let Some(commit) = COMMIT {
        tidegate_base::common::version::set_commit(commit);
    }
    tidegate_base::common::manual::set_manual_pages(manual::PAGES);
    tidegate_cli::main()
}
