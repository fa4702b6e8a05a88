//! A kept node runs no program for days, and then needs those of the new version or of the old one.

use super::programs_of;
use crate::disk::disk;
use crate::member::LocalMember;
use std::time::{Duration, Instant};

const WARNING: &str = "kept";

/// Each search runs `postgres --version`.
const SEARCH_AGAIN: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct KeptPrograms {
    searched: Option<Instant>,
    /// The major versions that were not found.
    pub(super) lacks: Vec<u32>,
}

impl KeptPrograms {
    pub(super) fn update(&mut self, local: &LocalMember) {
        let versions = local.persisted().map(|it| &it.assignment.versions);
        let Some(upgrade) =
            versions.filter(|it| it.keeps(local.id())).and_then(|it| it.upgrade.as_ref())
        else {
            *self = Self::default();
            return local.notices().clear(WARNING);
        };
        if self.searched.is_some_and(|at| at.elapsed() < SEARCH_AGAIN) {
            return;
        }
        let bin_dir = local.config().bin_dir.as_deref();
        let why_not = |major| Some((major, disk(|| programs_of(major, bin_dir)).err()?.in_full()));
        let (lacks, texts): (Vec<_>, Vec<_>) =
            [upgrade.from, upgrade.options.to].into_iter().filter_map(why_not).unzip();
        if lacks.is_empty() {
            local.notices().clear(WARNING);
        } else {
            local.notices().warn(WARNING, texts.join("; "));
        }
        *self = Self { searched: Some(Instant::now()), lacks };
    }
}
