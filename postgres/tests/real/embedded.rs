//! Tests of the monitor's own server.

use crate::harness::{LIMIT, TestPlace, eventually};
use postgres::embedded::EmbeddedServer;
use postgres::process;
use postgres::programs::ProgramDirectory;
use postgres::session::PostgresSession;
use std::sync::Arc;

/// If a monitor is killed while it creates its cluster, the next start creates a new one.
#[tokio::test]
async fn a_cluster_that_was_not_completed() {
    let place = TestPlace::new();
    let (path, owner) = (place.path().to_owned(), place.owner.clone());
    let open = move || {
        let (path, owner) = (path.clone(), owner.clone());
        async move {
            EmbeddedServer::open(&path, ProgramDirectory::find(None).unwrap(), Some(owner)).await
        }
    };
    let first = tokio::spawn(open());
    eventually("a cluster that is being made", async || {
        let dirs = std::fs::read_dir(place.path()).map_err(|error| error.to_string())?;
        let has_begun = dirs.flatten().any(|dir| dir.path().join("PG_VERSION").exists());
        if has_begun { Ok(()) } else { Err("there is none".to_owned()) }
    })
    .await;
    first.abort();
    assert!(first.await.is_err(), "it was complete already");
    open().await.unwrap().stop(LIMIT).await.unwrap();
}

#[tokio::test]
async fn it_is_restarted_after_any_failure() {
    let place = TestPlace::new();
    // The cluster belongs to the test directory, so its processes end with it.
    let open = async || {
        EmbeddedServer::open(
            place.path(),
            ProgramDirectory::find(None).unwrap(),
            Some(place.owner.clone()),
        )
        .await
        .unwrap()
    };
    let embedded = Arc::new(open().await);
    assert!(embedded.url().starts_with("postgres://pgtandem@localhost:5432/pgtandem?host=/tmp/"));
    let session = PostgresSession::connect(&embedded.target(), LIMIT).await.unwrap();
    session.execute("CREATE TABLE public.t AS SELECT 1").await.unwrap();

    let supervised = Arc::clone(&embedded);
    let task = tokio::spawn(async move { supervised.supervise().await });
    for _ in 0..2 {
        let before = embedded.pid();
        let pid = rustix::process::Pid::from_raw(before).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        eventually("a server after the kill", async || {
            let pid = embedded.pid();
            if pid == before {
                return Err(format!("still {pid}"));
            }
            let session = PostgresSession::connect(&embedded.target(), LIMIT).await;
            let session = session.map_err(|error| error.to_string())?;
            session.execute("SELECT * FROM public.t").await.map_err(|error| error.to_string())
        })
        .await;
    }

    // A second start finds it running.
    let second = open().await;
    assert_eq!(second.pid(), embedded.pid());
    embedded.stop(LIMIT).await.unwrap();
    tokio::time::timeout(LIMIT, task).await.unwrap().unwrap();
    let data_dir = embedded.instance().data_dir.canonical();
    assert_eq!(process::postgres_in(&data_dir), Vec::<i32>::new());

    // The directory is used again.
    let third = open().await;
    PostgresSession::connect(&third.target(), LIMIT)
        .await
        .unwrap()
        .execute("TABLE public.t")
        .await
        .unwrap();
    third.stop(LIMIT).await.unwrap();
}

#[tokio::test]
async fn a_long_path_gets_a_short_socket_directory() {
    let place = TestPlace::new();
    let long = place.path().join("d".repeat(100));
    let programs = ProgramDirectory::find(None).unwrap();
    let embedded = EmbeddedServer::open(&long, programs, Some(place.owner.clone())).await.unwrap();
    PostgresSession::connect(&embedded.target(), LIMIT).await.unwrap();
    embedded.stop(LIMIT).await.unwrap();
    let socket_dir = &embedded.instance().socket_dir;
    assert!(!socket_dir.starts_with(place.path()));
    std::fs::remove_dir_all(socket_dir).unwrap();
}

#[tokio::test]
async fn another_directory_is_not_touched() {
    let place = TestPlace::new();
    std::fs::create_dir(place.path().join("pgdata")).unwrap();
    std::fs::write(place.path().join("pgdata/mine"), "").unwrap();
    let programs = ProgramDirectory::find(None).unwrap();
    let error = EmbeddedServer::open(place.path(), programs, Some(place.owner.clone())).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("pgdata"), "{error}");
}
