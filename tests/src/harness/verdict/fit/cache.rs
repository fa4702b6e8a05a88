//! The model that the tests of one build have learnt so far. Each test is a process, and would otherwise repeat the same
//! walks, which take longer than most tests. The verdict is the same without this file.

use anyhow::{Context as _, Result};
use sim::fit::LearntModel;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

/// Beside this program, and named by the time of its build.
fn path() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    let built = fs::metadata(&program)?.modified()?.duration_since(UNIX_EPOCH)?;
    Ok(program.with_extension(format!("{}.model", built.as_nanos())))
}

pub(super) fn load() -> Result<LearntModel> {
    Ok(LearntModel::from_json(&fs::read(path()?)?)?)
}

/// Keeps the model, unless another test has learnt more meanwhile.
pub(super) fn save(model: &LearntModel) -> Result<()> {
    if load().is_ok_and(|known| known.walks() >= model.walks()) {
        return Ok(());
    }
    let path = path()?;
    let mut file = tempfile::NamedTempFile::new_in(path.parent().context("no directory")?)?;
    file.write_all(&model.to_json()?)?;
    file.persist(path)?;
    Ok(())
}
