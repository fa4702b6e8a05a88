//! Compiles the crate `hold` as a shared library, for `src/hold.rs`. Cargo cannot depend on such a file.

use std::env;
use std::error::Error;
use std::io::Write as _;
use std::process::Command;

const SOURCE: &str = "../hold/src";

/// The options are the same in each profile, so that tests run what users get.
const OPTIONS: &str = "--edition=2024 --crate-type=cdylib --crate-name=hold -Cpanic=abort -Copt-level=s -Clto \
    -Cstrip=symbols -Ctarget-feature=-crt-static";

fn main() -> Result<(), Box<dyn Error>> {
    writeln!(std::io::stdout(), "cargo:rerun-if-changed={SOURCE}")?;
    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc.args(OPTIONS.split_whitespace()).arg(format!("{SOURCE}/lib.rs"));
    rustc.args(["--target", &env::var("TARGET")?, "--out-dir", &env::var("OUT_DIR")?]);
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    if rustc.status()?.success() { Ok(()) } else { Err("cannot compile the crate hold".into()) }
}
