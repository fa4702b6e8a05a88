//! Checks that a hook's program exists, so that a wrong path is noticed before a failover.
//!
//! A missing program is only a warning, since it may be installed later. The check runs nothing. It blocks on the
//! disk.

use crate::hook::{Hook, HookTarget};
use rustix::fs::{Access, access};
use std::path::Path;

/// The default search path, if PATH is not set.
const USUAL_PLACES: &str = "/usr/local/bin:/usr/bin:/bin";

/// The warning if the hook's program does not exist.
pub fn missing(hook: &Hook) -> Option<String> {
    let HookTarget::Command { program, arguments } = &hook.target else { return None };
    let is_env = Path::new(program).file_name().is_some_and(|name| name == "env");
    let is_word = |word: &&String| !word.contains('=') && !word.starts_with('-');
    let behind = if is_env { arguments.iter().find(is_word) } else { None };
    let what = match (is_there(program), behind) {
        (false, _) => "its program",
        (true, Some(behind)) if !is_there(behind) => "the program that env runs",
        (true, _) => return None,
    };
    Some(format!(
        "the hook {hook} cannot run: {what} does not exist, or this user may not execute it"
    ))
}

/// Hooks run in `/`.
fn is_there(program: &str) -> bool {
    let is_program = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        return is_program(&Path::new("/").join(program));
    }
    let places = std::env::var_os("PATH").unwrap_or_else(|| USUAL_PLACES.into());
    std::env::split_paths(&places).any(|place| is_program(&place.join(program)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_reported() {
        let found =
            |line: &str| missing(&Hook::parse(&format!("on_fence={line}"), &["on_fence"]).unwrap());
        for line in ["sh -c x", "/bin/sh", "bin/sh", "env A=/no/such sh", "env", "http://nowhere"] {
            assert_eq!(found(line), None, "{line}");
        }
        for line in
            ["/no/such secret", "no-such-program", "/etc/passwd", "/usr", "env A=b -i /no/secret"]
        {
            let warning = found(line).unwrap();
            assert!(warning.contains("on_fence (") && !warning.contains("secret"), "{warning}");
        }
    }
}
