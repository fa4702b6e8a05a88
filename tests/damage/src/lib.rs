//! Damaged copies of real files, for the tests of all code that reads what another program has written.
//!
//! A *kind* is the name of a file, such as `postmaster.pid`. Its samples are the files in `tests/corpus/KIND/`, and the
//! files with this name that earlier releases have written (`tests/released/`). An input that fails a test is added to
//! the samples, so it is tested first from then on.
//!
//! `PROPTEST_CASES` sets the number of damaged files for each test, see `make test-fuzz`.
//!
//! To test a new parser, put real files into `tests/corpus/KIND/`, and call `check_text` or `check_json`. For short
//! texts such as sizes, use `near` in `proptest!`. The name of the test contains `damaged`, so that `make test-fuzz` finds
//! it.
//!
//! Commit a failed input with the correction. A line in `proptest-regressions/` is valid only as long as the samples
//! stay the same, so add its text to an ordinary test too.

mod edit;

use edit::{damaged, edit};
use proptest::collection::vec;
use proptest::sample::select;
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, TestError, TestRunner};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::FileExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::{io, process, thread};

/// The names of inputs that have failed a test begin with this.
const FOUND: &str = "found-";
/// The maximum number of changes of one file.
const MOST_EDITS: usize = 6;
/// How often a failing input is shortened. Each attempt prints the message of its panic.
const SHORTER: u32 = 500;

/// Passes files of this kind to `read`, which must not panic and returns whether it accepts the file: first the
/// samples, which must all be accepted, then damaged copies of them.
pub fn check(kind: &str, read: impl Fn(&[u8]) -> bool) {
    let running = RunningInput::new(kind).unwrap_or_else(|error| panic!("{error}"));
    let read = |content: &[u8]| {
        running.store(content).unwrap_or_else(|error| panic!("{error}"));
        read(content)
    };
    let paths = samples(kind);
    assert!(!paths.is_empty(), "there are no samples in tests/corpus/{kind}");
    let contents: Vec<_> = paths.iter().map(|path| checked_sample(path, &read)).collect();
    let inputs = (select(contents), vec(edit(), 1..=MOST_EDITS));
    let inputs = inputs.prop_map(|(content, edits)| damaged(content, &edits));
    let limits =
        Config { max_shrink_iters: SHORTER, failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(limits).run(&inputs, |content| {
        read(&content);
        Ok(())
    });
    match outcome {
        Ok(()) => {}
        Err(TestError::Abort(why)) => panic!("{why}"),
        Err(TestError::Fail(why, content)) => {
            let path = keep(kind, &content).unwrap_or_else(|error| panic!("{why}: {error}"));
            panic!("{why}; this input is now in {}", path.display());
        }
    }
}

/// The content of a sample that has passed the test.
fn checked_sample(path: &Path, read: &impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let shown = path.display();
    let content = fs::read(path).unwrap_or_else(|error| panic!("{shown}: {error}"));
    let is_accepted = catch_unwind(AssertUnwindSafe(|| read(&content)));
    let is_accepted = is_accepted.unwrap_or_else(|_| panic!("the test fails with {shown}"));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    assert!(is_accepted || name.starts_with(FOUND), "{shown} is not accepted");
    content
}

/// The input under test, as a file in `target/damage/`. It remains if the test does not end, or ends its process.
struct RunningInput {
    path: PathBuf,
    file: File,
}

impl RunningInput {
    fn new(kind: &str) -> io::Result<Self> {
        let dir = tests().join("../target/damage");
        fs::create_dir_all(&dir)?;
        let test = thread::current().name().unwrap_or_default().replace("::", "-");
        let path = dir.join(format!("{kind}-{test}-{}", process::id()));
        Ok(Self { file: File::create(&path)?, path })
    }

    /// Keeps the file open: to replace it each time would take longer than the test.
    fn store(&self, content: &[u8]) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.write_all_at(content, 0)
    }
}

impl Drop for RunningInput {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}

/// The same for text. Invalid UTF-8 is replaced.
pub fn check_text(kind: &str, read: impl Fn(&str) -> bool) {
    check(kind, |content| read(&String::from_utf8_lossy(content)));
}

/// The same for JSON: what is accepted must be equal after it was written and read again.
pub fn check_json<T: Debug + PartialEq + Serialize + DeserializeOwned>(kind: &str) {
    check(kind, |content| {
        let Ok(value) = serde_json::from_slice::<T>(content) else { return false };
        let again = serde_json::to_vec(&value).and_then(|text| serde_json::from_slice::<T>(&text));
        assert!(again.as_ref().is_ok_and(|again| *again == value), "{value:?} became {again:?}");
        true
    });
}

/// Short texts like these samples, some of them unchanged.
pub fn near(samples: &'static [&'static str]) -> impl Strategy<Value = String> {
    (select(samples), vec(edit(), 0..=MOST_EDITS)).prop_map(|(sample, edits)| {
        String::from_utf8_lossy(&damaged(sample.as_bytes().to_vec(), &edits)).into_owned()
    })
}

/// The samples of a kind, in order.
fn samples(kind: &str) -> Vec<PathBuf> {
    let releases = entries(&tests().join("released")).into_iter();
    let places = releases.flat_map(|release| entries(&release).into_iter().chain([release]));
    let released = places.map(|place| place.join(kind)).filter(|path| path.is_file());
    entries(&tests().join("corpus").join(kind)).into_iter().chain(released).collect()
}

/// Adds an input to the samples.
fn keep(kind: &str, content: &[u8]) -> io::Result<PathBuf> {
    let mut hash = DefaultHasher::new();
    content.hash(&mut hash);
    let dir = tests().join("corpus").join(kind);
    fs::create_dir_all(&dir)?;
    let path = dir.join(format!("{FOUND}{:016x}", hash.finish()));
    fs::write(&path, content)?;
    Ok(path)
}

/// The directory `tests`.
fn tests() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("")
}

/// The entries of a directory, in order; none if it is no directory.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
