//! Creating, starting, adopting and stopping a server, and the behaviour after its death.

use crate::harness::{LIMIT, SUPERUSER, TestPlace, configure, connect, eventually, start, stop};
use postgres::control::ClusterState;
use postgres::datadir::DirectoryContents;
use postgres::pidfile::PidStatus;
use postgres::postmaster::{Postmaster, PostmasterError, ServerSignal, end_children};
use postgres::process::{self, ProcessHandle};
use postgres::programs::{PostgresProgram, ServerVersion};
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use postgres::{environment, hba};
use std::time::Duration;

#[tokio::test]
async fn a_server_is_created_started_adopted_reloaded_and_stopped() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let version = instance.programs.version().unwrap();
    assert_eq!(instance.data_dir.contents(), DirectoryContents::Cluster { major: version.major });
    assert!(Postmaster::adopt(&instance).await.unwrap().is_none());

    let server = start(&instance).await;
    assert_eq!(server.status().await.unwrap(), Some(PidStatus::Ready));
    let control = instance.control_data().await.unwrap();
    assert_eq!(control.state, ClusterState::InProduction);
    assert!(control.checksums);
    let adopted = Postmaster::adopt(&instance).await.unwrap().unwrap();
    assert_eq!(adopted.pid(), server.pid());

    let session = connect(&instance).await;
    assert_eq!(ServerVersion::parse(&session.server_version().await.unwrap()), Some(version));
    let before = session.setting("work_mem").await.unwrap().unwrap();
    assert!(before.source_file.is_none());
    configure(&instance, &[("work_mem", "5MB")]);
    adopted.signal(ServerSignal::Reload).unwrap();
    let after = eventually("the new value", async || {
        let setting = connect(&instance).await.setting("work_mem").await.unwrap().unwrap();
        if setting.value == "5120" { Ok(setting) } else { Err(setting.value) }
    })
    .await;
    assert!(after.source_file.unwrap().ends_with(postgres::config::FILE));

    drop(server);
    stop(&adopted, ServerSignal::FastStop).await;
    assert!(!adopted.is_alive());
    assert!(Postmaster::adopt(&instance).await.unwrap().is_none());
    assert_eq!(instance.control_data().await.unwrap().state, ClusterState::ShutDown);
    let refused =
        PostgresSession::connect(&SessionTarget::socket(&instance, SUPERUSER, "postgres"), LIMIT)
            .await;
    assert!(matches!(refused, Err(SessionError::Refused { .. })), "{refused:?}");
}

/// The signal for a reload ends a process that has no handler for it yet.
#[tokio::test]
async fn a_reload_does_not_end_a_starting_server() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let server = Postmaster::start(&instance).await.unwrap();
    while server.is_alive() && server.status().await.unwrap().is_none() {
        server.signal(ServerSignal::Reload).unwrap();
    }
    server.wait_ready(LIMIT).await.unwrap();
    stop(&server, ServerSignal::FastStop).await;
}

/// A preloaded library may need a variable, such as a key.
#[tokio::test]
async fn a_server_that_runs_briefly_has_the_adopted_variables_and_shows_none() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let needs_key = r#"COPY (SELECT WHERE false) TO PROGRAM 'test "$APP_KEY" = secret';"#;
    instance.single_user(needs_key, LIMIT).await.unwrap_err();
    environment::write(&instance, b"APP_KEY=secret\n").unwrap();
    instance.single_user(needs_key, LIMIT).await.unwrap();
    instance.check_start().await.unwrap();
    environment::write(&instance, b"APP_KEY=a secret\nPGDATESTYLE=never\n").unwrap();
    let refusal = instance.check_start().await.unwrap_err().to_string();
    assert!(refusal.contains("never") && !refusal.contains("secret"), "{refusal}");
}

/// Errors of the server itself are distinguished from errors in its data.
#[tokio::test]
async fn whether_a_server_would_start() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    instance.check_start().await.unwrap();
    let refusal = async || instance.check_start().await.unwrap_err().to_string();
    configure(&instance, &[("work_mem", "much")]);
    assert!(refusal().await.contains("work_mem"), "{}", refusal().await);
    configure(&instance, &[("shared_preload_libraries", "no_such_library")]);
    assert!(refusal().await.contains("no_such_library"), "{}", refusal().await);
    configure(&instance, &[]);
    let mode = std::os::unix::fs::PermissionsExt::from_mode;
    let path = instance.data_dir.path().to_owned();
    std::fs::set_permissions(&path, mode(0o777)).unwrap();
    assert!(refusal().await.contains("invalid permissions"), "{}", refusal().await);
    std::fs::set_permissions(&path, mode(0o700)).unwrap();
    // Only its data is damaged.
    std::fs::remove_dir_all(instance.data_dir.wal_dir()).unwrap();
    std::fs::create_dir(instance.data_dir.wal_dir()).unwrap();
    instance.owner.chown(&instance.data_dir.wal_dir()).unwrap();
    instance.check_start().await.unwrap();
    let server = Postmaster::start(&instance).await.unwrap();
    server.wait_ready(LIMIT).await.unwrap_err();
    let words = server.crash_cause(true).await.unwrap().words;
    assert!(words.contains("PANIC"), "{words}");
}

#[tokio::test]
async fn the_size_of_the_data() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let server = start(&instance).await;
    let session = connect(&instance).await;
    let data = session.data_size().await.unwrap().unwrap();
    let wal = session.wal_size().await.unwrap();
    assert!(data > 10 << 20 && wal >= 16 << 20, "{data} {wal}");
    postgres::storage::sync(&instance.data_dir).unwrap();
    stop(&server, ServerSignal::FastStop).await;
}

#[tokio::test]
async fn a_stale_pid_file_is_no_server() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    for pid in [std::process::id().to_string(), "4194303".to_owned(), "-1".to_owned()] {
        let content = format!("{pid}\n{}\n1\n5432\n", instance.data_dir.path().display());
        std::fs::write(instance.data_dir.join("postmaster.pid"), content).unwrap();
        assert!(Postmaster::adopt(&instance).await.unwrap().is_none(), "{pid}");
    }
}

/// Another program may have the process ID of the dead postmaster, and PostgreSQL would not start.
#[tokio::test]
async fn a_lock_with_the_number_of_another_program_is_no_obstacle() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let mut other =
        tokio::process::Command::new("sleep").arg("60").kill_on_drop(true).spawn().unwrap();
    let (pid, dir) = (other.id().unwrap(), instance.data_dir.path().display());
    let content = format!("{pid}\n{dir}\n1\n5432\n\n\n\nready   \n");
    std::fs::write(instance.data_dir.join("postmaster.pid"), content).unwrap();
    end_children(&instance).await.unwrap();
    let server = start(&instance).await;
    stop(&server, ServerSignal::FastStop).await;
    assert!(other.try_wait().unwrap().is_none(), "it was none of ours");
}

/// Another program may get the process ID before PostgreSQL checks it, especially soon after a boot.
#[tokio::test]
async fn a_lock_with_a_number_that_is_free_goes() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let lock = instance.data_dir.join("postmaster.pid");
    let content = format!("4194303\n{}\n1\n5432\n", instance.data_dir.path().display());
    std::fs::write(&lock, content).unwrap();
    end_children(&instance).await.unwrap();
    assert!(!lock.exists());
}

/// PostgreSQL treats a thread as a process. After a boot, a thread of the keeper may have this ID.
#[tokio::test]
async fn a_lock_with_the_number_of_a_thread_is_no_obstacle() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let (tell, receiver) = std::sync::mpsc::channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let thread = std::thread::spawn(move || {
        tell.send(rustix::thread::gettid().as_raw_nonzero()).unwrap();
        // Blocks until the test drops the sender.
        released.recv().unwrap_err();
    });
    let (number, dir) = (receiver.recv().unwrap(), instance.data_dir.path().display());
    let content = format!("{number}\n{dir}\n1\n5432\n\n\n\nready   \n");
    std::fs::write(instance.data_dir.join("postmaster.pid"), content).unwrap();
    assert!(Postmaster::adopt(&instance).await.unwrap().is_none());
    end_children(&instance).await.unwrap();
    let server = start(&instance).await;
    stop(&server, ServerSignal::FastStop).await;
    drop(release);
    thread.join().unwrap();
}

#[tokio::test]
async fn single_user_mode_does_not_wait_for_standbys_and_tells_errors() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let blocked = "x".repeat(75);
    configure(&instance, &[("synchronous_standby_names", &blocked)]);
    let sql = "CREATE ROLE one LOGIN\n PASSWORD 'secret';\n\nCREATE ROLE two; -- a comment\n";
    instance.single_user(sql, LIMIT).await.unwrap();
    let error = instance.single_user("CREATE ROLE one PASSWORD 'secret';", LIMIT).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("already exists") && !error.contains("secret"), "{error}");
    instance.data_dir.set_standby(&instance.owner).unwrap();
    let error = instance.single_user("", LIMIT).await.unwrap_err().to_string();
    assert!(error.contains("standby mode"), "{error}");
}

#[tokio::test]
async fn a_server_that_cannot_start_tells_why() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    configure(&instance, &[("shared_buffers", "many")]);
    let server = Postmaster::start(&instance).await.unwrap();
    let error = server.wait_ready(LIMIT).await.unwrap_err();
    assert!(matches!(error, PostmasterError::Ended { .. }), "{error}");
    assert!(error.to_string().contains("shared_buffers"), "{error}");
}

#[tokio::test]
async fn a_killed_postmaster_is_detected_and_can_be_restarted() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let server = start(&instance).await;
    let session = connect(&instance).await;
    session.execute("CREATE TABLE public.t AS SELECT 1").await.unwrap();
    // A backend that cannot detect the death of the postmaster.
    let backend = ProcessHandle::open(session.backend_pid().await.unwrap()).unwrap().unwrap();
    backend.signal(rustix::process::Signal::STOP).unwrap();
    let adopted = Postmaster::adopt(&instance).await.unwrap().unwrap();

    server.signal(ServerSignal::Kill).unwrap();
    let status = tokio::time::timeout(LIMIT, server.exited()).await.unwrap().unwrap();
    assert!(!status.success());
    assert_eq!(tokio::time::timeout(LIMIT, adopted.exited()).await.unwrap(), None);
    assert!(Postmaster::adopt(&instance).await.unwrap().is_none());

    let too_early = Postmaster::start(&instance).await.unwrap();
    let error = too_early.wait_ready(LIMIT).await.unwrap_err().to_string();
    assert!(error.contains("shared memory"), "{error}");
    end_children(&instance).await.unwrap();
    assert_eq!(process::postgres_in(&instance.data_dir.canonical()), Vec::<i32>::new());
    let again = start(&instance).await;
    connect(&instance).await.execute("SELECT * FROM public.t").await.unwrap();

    // A stop by SIGKILL also ends the children.
    let session = connect(&instance).await;
    let backend = ProcessHandle::open(session.backend_pid().await.unwrap()).unwrap().unwrap();
    backend.signal(rustix::process::Signal::STOP).unwrap();
    let stages =
        [(ServerSignal::FastStop, Duration::from_millis(300)), (ServerSignal::Kill, LIMIT)];
    assert_eq!(again.stop(&stages).await.unwrap(), Some(ServerSignal::Kill));
    assert_eq!(process::postgres_in(&instance.data_dir.canonical()), Vec::<i32>::new());
}

#[tokio::test]
async fn rules_passwords_and_addresses_over_tcp() {
    let place = TestPlace::new();
    let mut instance = place.cluster("a").await;
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    instance.port = free.local_addr().unwrap().port();
    drop(free);
    let limit = Duration::from_secs(5);
    let target =
        SessionTarget::tcp("127.0.0.1", instance.port, "one", "postgres").password("secret");
    let refused = PostgresSession::connect(&target, limit).await;
    assert!(matches!(refused, Err(SessionError::Refused { .. })), "{refused:?}");

    "127.0.0.1".clone_into(&mut instance.listen_addresses);
    configure(&instance, &[]);
    let sql = "CREATE ROLE one LOGIN REPLICATION PASSWORD 'secret';";
    instance.single_user(sql, LIMIT).await.unwrap();
    let rules = ["host postgres one 127.0.0.1/32 scram-sha-256".to_owned()];
    hba::apply(&instance.data_dir, &rules, &instance.owner).unwrap();
    start(&instance).await;
    let session = PostgresSession::connect(&target, limit).await.unwrap();
    // The role for admission slots is not a superuser.
    session.create_slot("pgtandem_2_1", false).await.unwrap();
    let wrong = SessionTarget::tcp("127.0.0.1", instance.port, "one", "postgres").password("other");
    let error = PostgresSession::connect(&wrong, limit).await.unwrap_err();
    assert!(matches!(error, SessionError::Connect { .. }), "{error}");
    assert!(!format!("{error} {error:?} {wrong:?}").contains("other"));
}

/// If the adopted server is not reaped, its process ID stays in use, and PostgreSQL would not start with a lock file
/// that contains it.
#[tokio::test]
async fn an_unreaped_postmaster_does_not_prevent_a_start() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let program = instance.programs.path(PostgresProgram::Postgres);
    let script = format!(
        "{} -D {} >/dev/null 2>&1 & exec sleep 600",
        program.display(),
        instance.data_dir.path().display()
    );
    let mut parent = instance.owner.command("sh");
    let mut parent = parent.arg("-c").arg(script).kill_on_drop(true).spawn().unwrap();
    let adopted = eventually("the server of another", async || {
        let found = Postmaster::adopt(&instance).await.unwrap();
        found.ok_or("no server yet".to_owned())
    })
    .await;
    adopted.wait_ready(LIMIT).await.unwrap();
    adopted.signal(ServerSignal::Kill).unwrap();
    tokio::time::timeout(LIMIT, adopted.exited()).await.unwrap();
    end_children(&instance).await.unwrap();
    start(&instance).await;
    parent.kill().await.unwrap();
}

/// As after a power failure: PostgreSQL never starts with such a file.
#[tokio::test]
async fn a_torn_lock_file_is_no_obstacle() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    for torn in [b"".as_slice(), &[0; 64], &[0xff, 0xfe]] {
        std::fs::write(instance.data_dir.join("postmaster.pid"), torn).unwrap();
        end_children(&instance).await.unwrap();
        let server = start(&instance).await;
        server.stop(&[(ServerSignal::FastStop, LIMIT)]).await.unwrap();
    }
}

/// As with `pg_ctl restart`, after the keeper has found no server and before it starts one.
#[tokio::test]
async fn a_server_started_by_another_tool_is_not_killed() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let server = start(&instance).await;
    let session = connect(&instance).await;
    let ended = end_children(&instance).await;
    assert!(matches!(ended, Err(PostmasterError::Another { pid, .. }) if pid == server.pid()));
    assert!(server.is_alive());
    session.execute("SELECT 1").await.unwrap();
    // Its remaining processes do not count as a postmaster.
    let dir = instance.data_dir.canonical();
    assert_eq!(process::postmaster_in(&dir), Some(server.pid()));
    let backend = ProcessHandle::open(session.backend_pid().await.unwrap()).unwrap().unwrap();
    backend.signal(rustix::process::Signal::STOP).unwrap();
    server.signal(ServerSignal::Kill).unwrap();
    tokio::time::timeout(LIMIT, server.exited()).await.unwrap();
    assert_eq!(process::postmaster_in(&dir), None);
    end_children(&instance).await.unwrap();
    assert_eq!(process::postgres_in(&dir), Vec::<i32>::new());
}

/// The lock file of a killed server contains its start time in seconds, and the next server may start in the same
/// second.
#[tokio::test]
async fn a_server_that_is_started_again_within_a_second_gets_ready() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    for _ in 0..5 {
        let server = start(&instance).await;
        server.signal(ServerSignal::Kill).unwrap();
        tokio::time::timeout(LIMIT, server.exited()).await.unwrap();
        end_children(&instance).await.unwrap();
    }
}
