//! Deliveries to real commands.

use super::super::facts::ClientRole;
use super::*;
use std::collections::BTreeSet;

fn facts(role: ClientRole) -> RunnerMessage {
    RunnerMessage::Facts(Box::new(HookFacts { role, ..HookFacts::default() }))
}

/// A runner whose last event has number 100.
fn runner(
    dir: &Path,
    hooks: &[String],
) -> (HookRunner, mpsc::Sender<RunnerMessage>, watch::Sender<u64>) {
    let hooks =
        hooks.iter().map(|text| Hook::parse(text, &crate::options::hook_events::EVENTS).unwrap());
    let path = dir.join(FILE);
    if !path.exists() {
        std::fs::write(path, r#"{"number":100}"#).unwrap();
    }
    let (sender, messages) = mpsc::channel(8);
    let fences = watch::Sender::new(0);
    let runner = HookRunner {
        hooks: hooks.collect(),
        web: WebSender::new(&[], None).unwrap(),
        limit: Duration::from_secs(20),
        formation: "f".to_owned(),
        id: NodeId(3),
        place: (dir.to_owned(), SystemUser::current()),
        messages,
        fences: fences.subscribe(),
        warnings: watch::Sender::default(),
    };
    (runner, sender, fences)
}

#[test]
fn damaged_journals_are_rejected_or_continue() {
    damage::check_json::<HookJournal>(FILE);
    let dir = tempfile::tempdir().unwrap();
    let (runner, _sender, _fences) = runner(dir.path(), &[]);
    damage::check(FILE, |content| {
        let Ok(mut journal) = serde_json::from_slice::<HookJournal>(content) else {
            return false;
        };
        let before = journal.number;
        runner.push(&mut journal, ON_FENCE, &HookFacts::default(), Map::new());
        assert!(journal.number > before, "an ID is reused");
        true
    });
}

async fn flush(sender: &mpsc::Sender<RunnerMessage>) {
    let (done, notified) = oneshot::channel();
    sender.send(RunnerMessage::Flush(done)).await.unwrap();
    tokio::time::timeout(Duration::from_mins(1), notified).await.unwrap().unwrap();
}

fn lines(path: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn writes(event: &str, path: &Path) -> String {
    let line = r#"echo "$PGTANDEM_EVENT_ID $PGTANDEM_OLD_ROLE-$PGTANDEM_ROLE""#;
    format!("{event}=sh -c '{line} >> {}'", path.display())
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_delivered_in_order_and_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("told");
    let hooks = [writes(ON_ROLE_CHANGE, &path), writes(ON_FENCE, &path)];
    let (first, sender, fences) = runner(dir.path(), &hooks);
    let task = tokio::spawn(first.run());
    for role in [ClientRole::Standby, ClientRole::Primary] {
        sender.send(facts(role)).await.unwrap();
    }
    flush(&sender).await;
    fences.send_replace(1);
    sender.send(facts(ClientRole::None)).await.unwrap();
    flush(&sender).await;
    drop(sender);
    task.await.unwrap();
    let notified = lines(&path);
    assert_eq!(notified[..2], ["f-3-101 none-standby", "f-3-102 standby-primary"]);
    // Hooks for two events do not wait for each other.
    let ids: BTreeSet<_> = notified.iter().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(ids.into_iter().collect::<Vec<_>>(), ["f-3-101", "f-3-102", "f-3-103", "f-3-104"]);
    // A new process continues from the stored state.
    let (second, sender, _fences) = runner(dir.path(), &hooks);
    let task = tokio::spawn(second.run());
    sender.send(facts(ClientRole::None)).await.unwrap();
    sender.send(facts(ClientRole::Standby)).await.unwrap();
    flush(&sender).await;
    task.abort();
    assert_eq!(lines(&path).last().unwrap(), "f-3-105 none-standby");
    assert_eq!(lines(&path).len(), 5);
}

/// After a kill between an event and its delivery, the next process delivers it with the same ID.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_delivery_is_repeated_and_delays_no_other_hook() {
    let dir = tempfile::tempdir().unwrap();
    let (hangs, works) = (dir.path().join("hangs"), dir.path().join("works"));
    let gate = dir.path().join("gate");
    let script = format!(
        "echo $PGTANDEM_EVENT_ID >> {}; test -e {} || sleep 1000",
        hangs.display(),
        gate.display()
    );
    let hooks = [format!("{ON_ROLE_CHANGE}=sh -c '{script}'"), writes(ON_ROLE_CHANGE, &works)];
    let (first, sender, _fences) = runner(dir.path(), &hooks);
    let task = tokio::spawn(first.run());
    sender.send(facts(ClientRole::Standby)).await.unwrap();
    sender.send(facts(ClientRole::Primary)).await.unwrap();
    while lines(&works).len() < 2 || lines(&hangs).is_empty() {
        tokio::task::yield_now().await;
    }
    task.abort();
    drop(task.await);
    std::fs::write(&gate, "").unwrap();
    let (second, sender, _fences) = runner(dir.path(), &hooks);
    let task = tokio::spawn(second.run());
    flush(&sender).await;
    task.abort();
    assert_eq!(lines(&hangs), ["f-3-101", "f-3-101", "f-3-102"]);
    // At least once: the process may have ended before it stored the last delivery.
    let mut notified = lines(&works);
    notified.dedup();
    assert_eq!(notified, ["f-3-101 none-standby", "f-3-102 standby-primary"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_latest_role_waits_for_no_event_that_hangs_or_fails() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("told");
    let script = format!(
        "case $PGTANDEM_ROLE in standby) sleep 1000;; none) false;; *) echo up > {};; esac",
        path.display()
    );
    let hooks = [format!("{ON_LATEST_ROLE}=sh -c '{script}'")];
    let (runner, sender, _fences) = runner(dir.path(), &hooks);
    let mut warnings = runner.warnings.subscribe();
    let task = tokio::spawn(HookRunner { limit: Duration::from_mins(10), ..runner }.run());
    sender.send(facts(ClientRole::Standby)).await.unwrap();
    sender.send(facts(ClientRole::None)).await.unwrap();
    warnings.wait_for(|all| !all.is_empty()).await.unwrap();
    assert!(warnings.borrow()[&0].contains("failed for event f-3-102"));
    sender.send(facts(ClientRole::Primary)).await.unwrap();
    flush(&sender).await;
    task.abort();
    assert_eq!(lines(&path), ["up"]);
    assert!(warnings.borrow().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_that_fails_is_run_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("told");
    let script = format!(
        "echo $PGTANDEM_EVENT_ID.$PGTANDEM_ATTEMPT $PGTANDEM_ROLE_NOW >> {}; test $PGTANDEM_ATTEMPT = 2",
        path.display()
    );
    let hooks = [format!("{ON_ROLE_CHANGE}=sh -c '{script}'")];
    let (runner, sender, _fences) = runner(dir.path(), &hooks);
    let task = tokio::spawn(runner.run());
    sender.send(facts(ClientRole::Standby)).await.unwrap();
    flush(&sender).await;
    task.abort();
    assert_eq!(lines(&path), ["f-3-101.1 standby", "f-3-101.2 standby"]);
}

/// After a loss of the file, no ID is reused.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_is_kept_and_no_id_is_reused() {
    let dir = tempfile::tempdir().unwrap();
    let (path, notified) = (dir.path().join(FILE), dir.path().join("told"));
    let hooks = [writes(ON_ROLE_CHANGE, &notified)];
    let mut last = 0;
    for text in [Some("{\"number\": 7"), None] {
        match text {
            Some(text) => std::fs::write(&path, text).unwrap(),
            None => std::fs::remove_file(&path).unwrap(),
        }
        let (mut runner, sender, _fences) = runner(dir.path(), &hooks);
        // The helper creates a file for every test.
        if text.is_none() {
            std::fs::remove_file(&path).unwrap();
        }
        runner.limit = Duration::from_secs(10);
        let task = tokio::spawn(runner.run());
        sender.send(facts(ClientRole::Standby)).await.unwrap();
        flush(&sender).await;
        task.abort();
        drop(task.await);
        let line = lines(&notified).last().unwrap().clone();
        let number = line.strip_prefix("f-3-").unwrap().split(' ').next().unwrap();
        let number: u64 = number.parse().unwrap();
        assert!(number > last && number > 1_700_000_000_000, "{line}");
        last = number;
    }
    let kept = std::fs::read_to_string(path.with_extension("damaged")).unwrap();
    assert_eq!(kept, "{\"number\": 7");
}

/// Events in a file that is temporarily unreadable are delivered later.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_cannot_be_read_is_not_lost() {
    let dir = tempfile::tempdir().unwrap();
    let (path, notified) = (dir.path().join(FILE), dir.path().join("told"));
    let hooks = [writes(ON_ROLE_CHANGE, &notified)];
    let mut journal = HookJournal { number: 100, ..HookJournal::default() };
    let (runner, sender, _fences) = runner(dir.path(), &hooks);
    runner.push(&mut journal, ON_ROLE_CHANGE, &HookFacts::default(), Map::new());
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    let mut warnings = runner.warnings.subscribe();
    let task = tokio::spawn(runner.run());
    warnings.wait_for(|warnings| !warnings.is_empty()).await.unwrap();
    std::fs::remove_dir(&path).unwrap();
    save_json(&path, &journal, &SystemUser::current()).unwrap();
    flush(&sender).await;
    task.abort();
    assert_eq!(lines(&notified), ["f-3-101 -none"]);
    assert_eq!(*warnings.borrow(), BTreeMap::new());
}

/// No hook runs before its event is on disk, and a warning says why.
#[tokio::test(flavor = "multi_thread")]
async fn hooks_wait_for_a_disk_that_rejects_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (state, notified) = (dir.path().join("state"), dir.path().join("told"));
    std::fs::create_dir(&state).unwrap();
    let (runner, sender, _fences) = runner(&state, &[writes(ON_ROLE_CHANGE, &notified)]);
    std::fs::remove_dir_all(&state).unwrap();
    let mut warnings = runner.warnings.subscribe();
    let task = tokio::spawn(runner.run());
    sender.send(facts(ClientRole::Standby)).await.unwrap();
    let warned = |warnings: &BTreeMap<usize, String>| {
        warnings.values().any(|text| text.contains("cannot store events"))
    };
    warnings.wait_for(warned).await.unwrap();
    assert_eq!(lines(&notified), [""; 0]);
    std::fs::create_dir(&state).unwrap();
    flush(&sender).await;
    task.abort();
    assert_eq!((lines(&notified).len(), warnings.borrow().len()), (1, 0));
}
