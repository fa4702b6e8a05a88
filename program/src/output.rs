//! Standard output that gets a secret.

use rustix::fs::{FileType, Mode, fchmod, fstat};

/// Makes the file behind standard output private. The shell has created it, usually readable by all.
pub fn protect() {
    let output = std::io::stdout();
    if fstat(&output).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file())
        && let Err(error) = fchmod(&output, Mode::RUSR | Mode::WUSR)
    {
        tracing::warn!("the output has a secret, and cannot be made private: {error}");
    }
}
