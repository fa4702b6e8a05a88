//! `pgtandem-monitor`.

use std::process::ExitCode;

/// With thousands of nodes, the allocator of the system takes a quarter of the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    monitor::report_interval::use_huge_pages(false);
    monitor::cli::main(shared::PROTOCOL, std::env::args_os())
}
