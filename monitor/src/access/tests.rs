use super::*;

fn control(needs_tokens: bool) -> AccessControl {
    let policy = AccessPolicy {
        plain_http: None,
        needs_tokens,
        is_secure: needs_tokens,
        open_metrics: false,
        is_reachable: true,
    };
    AccessControl::new(policy)
}

fn formation() -> FormationId {
    "default".parse().unwrap()
}

fn add(control: &AccessControl, text: &str, role: TokenRole, expires_at: Option<Timestamp>) {
    control.lock().push(StoredToken {
        id: text.to_owned(),
        formation: (role == TokenRole::Join).then(formation),
        role,
        hash: hash(text),
        created_at: clock::wall(),
        created_by: None,
        expires_at,
        last_used_at: None,
        revoked_at: None,
    });
}

fn asked(token: Option<&str>) -> RequestOrigin<'_> {
    RequestOrigin { connection: None, token, by: Some("ann") }
}

#[test]
fn the_api_is_open_until_there_is_a_token_for_operators() {
    let control = control(false);
    let open = control.requester(asked(None)).unwrap();
    assert_eq!((open.role, open.by.as_deref()), (TokenRole::Admin, Some("ann")));
    for role in [TokenRole::Join, TokenRole::Viewer] {
        add(&control, role.as_str(), role, None);
        assert!(control.is_open() && control.warning().is_some());
    }
    add(&control, "operator", TokenRole::Operator, None);
    assert!(!control.is_open() && control.warning().is_none());
    assert!(control.requester(asked(None)).unwrap_err().is(ErrorReason::LoginRequired));
    control.lock().last_mut().unwrap().revoked_at = Some(clock::wall());
    assert!(!control.is_open(), "it does not open again");
    assert!(control.requester(asked(Some("operator"))).unwrap_err().is(ErrorReason::BadToken));
}

#[test]
fn a_token_has_its_role_until_it_expires() {
    let control = control(true);
    let now = clock::wall();
    add(&control, "reads", TokenRole::Viewer, Some(now + chrono::TimeDelta::minutes(1)));
    add(&control, "old", TokenRole::Admin, Some(now - chrono::TimeDelta::minutes(1)));
    add(&control, "joins", TokenRole::Join, None);
    let reader = control.requester(asked(Some(" reads\n"))).unwrap();
    assert_eq!((reader.role, reader.via.as_deref()), (TokenRole::Viewer, Some("token reads")));
    let refused = |token| control.requester(asked(Some(token))).unwrap_err();
    assert!(refused("old").is(ErrorReason::ExpiredToken));
    assert!(refused("joins").is(ErrorReason::BadToken), "it is for keepers");
    assert!(refused("other").is(ErrorReason::BadToken));
}

#[test]
fn keepers_need_a_token_of_their_formation() {
    let open = control(false);
    assert!(open.admit(&formation(), None).is_ok());
    add(&open, "joins", TokenRole::Join, Some(clock::wall() - chrono::TimeDelta::minutes(1)));
    assert!(open.admit(&formation(), Some("joins")).unwrap_err().is(ErrorReason::ExpiredToken));
    assert!(
        open.admit(&formation(), None).is_err(),
        "an expired token does not open the formation"
    );
    assert!(open.admit(&"other".parse().unwrap(), None).is_ok());

    let closed = control(true);
    assert!(closed.admit(&formation(), None).unwrap_err().is(ErrorReason::BadToken));
    add(&closed, "joins", TokenRole::Join, None);
    assert!(closed.admit(&formation(), Some("joins")).is_ok());
    assert!(closed.admit(&formation(), Some("else")).is_err());
    assert!(closed.list(&formation())[0].last_used_at.is_some());
}

#[test]
fn only_root_and_the_monitors_user_need_no_token() {
    let own = rustix::process::geteuid().as_raw();
    assert_eq!(local(own, None).unwrap().role, TokenRole::Admin);
    assert_eq!(local(0, None).unwrap().role, TokenRole::Admin);
    assert!(local(own + 12_345, None).unwrap_err().is(ErrorReason::LoginRequired));
}

#[test]
fn a_token_can_expire_after_years_but_not_after_ages() {
    let now = clock::wall();
    assert!(after(now, 86_400 * 3650).unwrap() > now);
    for seconds in [0, u64::MAX, 1 << 60] {
        assert!(after(now, seconds).is_err(), "{seconds}");
    }
}

/// The answers to failed logins of one address follow each other with pauses.
#[test]
fn failed_logins_are_slowed_by_address() {
    let control = control(true);
    let now = Instant::now();
    let delay = |last| control.next_answer(IpAddr::from([10, 0, 0, last]), now) - now;
    assert_eq!([delay(1), delay(1), delay(1)], [1, 2, 3].map(|number| LOGIN_PAUSE * number));
    assert_eq!(delay(2), LOGIN_PAUSE, "another address");
    for _ in 0..100 {
        delay(1);
    }
    assert_eq!(delay(1), LONGEST_PAUSE);
}
