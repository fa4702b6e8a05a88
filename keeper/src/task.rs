//! Work in the background, which ends with its owner.
//!
//! A plain `JoinHandle` is for work that must outlive it: the checkpoint after a promotion, the repair of the roles, and
//! the checks of health. Loops that run as long as the keeper use `program::tasks::spawn_lasting`.

/// Aborts its task when it is dropped.
pub type OwnedTask<T> = tokio_util::task::AbortOnDropHandle<T>;

pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> OwnedTask<T> {
    OwnedTask::new(tokio::spawn(work))
}
