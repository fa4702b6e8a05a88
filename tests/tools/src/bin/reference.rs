//! `make reference`: writes `docs/reference/commands.md` from the definitions of the programs.

use tests::reference;

fn main() -> std::io::Result<()> {
    std::fs::write(reference::PATH, reference::page())
}
