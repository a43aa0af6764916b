//! Tests of logins during password-guessing attacks, and of caller identities that one node forwards to another.

use super::caller::{Caller, Requirement};
use super::layer::AuthLayer;
use super::password::hash;
use super::view::ViewChanges;
use super::{AccessControl, CALLER_HEADER, LastLogin, Login, LoginCredentials};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quorate_machine::{Declare, PasswordHash, UserRecord};
use quorate_topology::Declaration;
use quorate_types::{Clock, Entropy, Millis, Permission, Reason, Refusal};
use quorate_wire::ConnectionInfo;
use std::convert::Infallible;
use std::sync::Arc;
use tonic::codegen::http;
use tower::{Layer, ServiceExt, service_fn};

pub(super) struct FixedClockAndEntropy;

impl Clock for FixedClockAndEntropy {
    fn now(&self) -> Millis {
        Millis::new(1)
    }
}

impl Entropy for FixedClockAndEntropy {
    fn next_u64(&self) -> u64 {
        1
    }
}

/// A node with the user `admin`.
pub(super) fn node() -> AccessControl {
    let access = AccessControl::new(None, Arc::new(FixedClockAndEntropy), Arc::new(FixedClockAndEntropy));
    set_password(&access, "correct horse");
    access
}

fn set_password(access: &AccessControl, password: &str) {
    store_admin(access, password, 0);
}

fn store_admin(access: &AccessControl, password: &str, oldest_open_epoch: u64) {
    let hashed = hash(password.as_bytes(), [7; 16], &mut Vec::new());
    let user =
        UserRecord::new("admin".parse().unwrap(), hashed.map(PasswordHash), vec!["admin".parse().unwrap()]);

    // The passwords of these tests differ in length.
    let user = Arc::new(UserRecord { password_epoch: password.len() as u64, oldest_open_epoch, ..user });
    access.update(&ViewChanges { stored: vec![user], ..ViewChanges::default() });
}

fn request(host: u8, user_and_password: String) -> http::Request<()> {
    let connection = ConnectionInfo { remote: ([10, 0, 0, host], 1).into(), certified: None };
    let header = format!("Basic {}", STANDARD.encode(user_and_password));
    let request = http::Request::builder().header("authorization", header);
    request.extension(connection).extension(LastLogin::default()).body(()).unwrap()
}

/// Logs in on a new connection.
async fn log_in(access: &AccessControl, host: u8, user_and_password: String) -> Result<Caller, Refusal> {
    let request = request(host, user_and_password);
    access.authenticate(request.headers(), request.extensions()).await
}

/// Queues 200 wrong logins from host 1, then logs in from `host`. Returns how many wrong logins were answered first.
async fn count_logins_ahead(access: &AccessControl, host: u8, wrong: fn(u32) -> String) -> usize {
    let attempts = (0..200).map(|number| (1, wrong(number))).chain([(host, "admin:correct horse".into())]);
    let logins: FuturesUnordered<_> = attempts.map(|(host, sent)| log_in(access, host, sent)).collect();
    logins.take_while(|login| std::future::ready(login.is_err())).count().await
}

#[tokio::test]
async fn flood_of_wrong_passwords_does_not_delay_other_logins() {
    let any_user = |number| format!("user{number}:wrong");
    assert!(count_logins_ahead(&node(), 2, any_user).await < 5, "from another address");
    assert!(count_logins_ahead(&node(), 1, |number| format!("bob:{number}")).await < 5, "as another user");
    let access = node();
    log_in(&access, 1, "admin:correct horse".into()).await.unwrap();
    assert!(count_logins_ahead(&access, 1, any_user).await < 5, "after an earlier login");
}

#[tokio::test]
async fn cache_does_not_speed_up_guessing() {
    let (access, logged_in) = (node(), request(1, "admin:correct horse".into()));
    access.authenticate(logged_in.headers(), logged_in.extensions()).await.unwrap();

    // That login was a guess too. On a fast machine, its hash ends before its interval.
    tokio::time::sleep(2 * super::password_logins::GUESS_INTERVAL).await;

    let is_answered_at_once = |host, sent: &str| log_in(&access, host, sent.into()).now_or_never().is_some();
    assert!(is_answered_at_once(3, "admin:correct horse"), "from a new address");
    assert!(!is_answered_at_once(1, "admin:wrong"));
    assert!(!is_answered_at_once(2, "admin:correct horse"), "from a new address, right after a guess");
    assert!(is_answered_at_once(3, "admin:correct horse"), "from a known address");
    assert!(!is_answered_at_once(1, "admin:correct horse"), "right after a cancelled guess");
    let again = access.authenticate(logged_in.headers(), logged_in.extensions()).now_or_never();
    assert!(again.is_some(), "a connection that has logged in does not wait");
}

#[tokio::test]
async fn huge_names_are_neither_cached_nor_quoted() {
    let caller = log_in(&node(), 1, "admin:correct horse".into()).await.unwrap();
    let name = "\n".repeat(1 << 20);
    let refusal = caller.with_cache().check(Permission::Publish, "", &name).unwrap_err();
    assert_eq!(refusal.reason, Reason::InvalidArgument);
    assert!(
        Requirement::OnName(Permission::Publish, &name, &name).to_string().len()
            < 2 * quorate_types::NAME_BYTES_MAX + 100
    );
}

#[tokio::test]
async fn call_that_another_node_serves_outlives_its_password_until_it_is_closed() {
    let (first, second) = (node(), node());
    let header = log_in(&first, 1, "admin:correct horse".into()).await.unwrap().to_header().unwrap();
    let caller = second.caller_from_header(header.as_bytes()).with_cache();

    let password = "battery staple";
    set_password(&second, password);
    assert_eq!(caller.check_authenticated(), Ok(()));

    store_admin(&second, password, password.len() as u64);
    assert_eq!(caller.check_authenticated().unwrap_err().reason, Reason::Unauthenticated);
}

#[tokio::test]
async fn call_on_the_peer_port_without_an_identity_has_no_permissions() {
    for (header, is_permitted) in [(None, false), (Some("garbage"), false), (Some("node"), true)] {
        let service = service_fn(move |request: http::Request<()>| async move {
            let caller = request.extensions().get::<Caller>().unwrap();
            assert_eq!(caller.check(Requirement::Global(Permission::Administer)).is_ok(), is_permitted);
            assert_eq!(caller.with_cache().check_authenticated().is_ok(), is_permitted);
            Ok::<_, Infallible>(http::Response::new(tonic::body::Body::empty()))
        });
        let mut request = http::Request::new(());
        if let Some(header) = header {
            request.headers_mut().insert(CALLER_HEADER, http::HeaderValue::from_static(header));
        }
        AuthLayer::for_peers(Some(node())).layer(service).oneshot(request).await.unwrap();
    }
}

#[tokio::test]
async fn web_login_moves_to_other_connections_until_the_password_changes() {
    let access = node();
    let connection = ConnectionInfo { remote: ([10, 0, 0, 1], 1).into(), certified: None };
    let password = |password| LoginCredentials::Password { user: "admin", password };
    for wrong in [password("wrong"), LoginCredentials::Token("a\nb"), LoginCredentials::Connection] {
        let refusal = Login::new(Some(&access), wrong, &connection).await.unwrap_err();
        assert_eq!(refusal.reason, Reason::Unauthenticated);
    }
    let login = Login::new(Some(&access), password("correct horse"), &connection).await.unwrap();
    let elsewhere = ([10, 0, 0, 2], 2).into();
    let caller = login.caller_at(elsewhere).unwrap();
    assert_eq!((caller.user(), caller.remote(), login.is_valid()), (Some("admin"), Some(elsewhere), true));
    set_password(&access, "battery staple");
    assert!(!login.is_valid() && login.caller_at(elsewhere).is_err());
}

#[tokio::test]
async fn storm_with_an_old_and_a_new_password_overloads_nobody() {
    let access = node();
    let sent = ["admin:correct horse", "admin:old horse"];

    let attempts = (0..=u8::MAX)
        .cycle()
        .take(2_000)
        .flat_map(|host| sent.map(|sent| log_in(&access, host, sent.into())));
    for pair in futures::future::join_all(attempts).await.chunks(2) {
        assert!(pair[0].is_ok());
        assert_eq!(pair[1].as_ref().err().unwrap().reason, Reason::Unauthenticated);
    }
}

#[tokio::test]
async fn storm_of_devices_with_random_passwords_waits_for_no_slow_hash() {
    let access = node();
    let password = |device| format!("{device:032}");
    let record = |device| {
        let hash = access.passwords().hash_random_password(&password(device)).unwrap();
        Arc::new(UserRecord::new(format!("device-{device}").parse().unwrap(), Some(hash), Vec::new()))
    };
    access.update(&ViewChanges { stored: (0..10_000).map(record).collect(), ..ViewChanges::default() });

    for device in 0..10_000 {
        let login = log_in(&access, 1, format!("device-{device}:{}", password(device)));
        assert!(tokio::task::unconstrained(login).now_or_never().unwrap().is_ok());
    }
    assert!(log_in(&access, 1, format!("device-1:{}", password(2))).await.is_err());
    assert!(access.passwords().hash_random_password("too short for that").is_err());
}

#[tokio::test]
async fn outdated_users_log_in_only_for_the_status_and_have_no_permission() {
    let access = node();
    let request = request(1, "admin:correct horse".into());
    let call = async |path| access.authenticate_call(path, request.headers(), request.extensions()).await;
    let administer = Requirement::Global(Permission::Administer);

    access.update(&ViewChanges::default().outdated());
    let caller = call("/quorate.v1.Cluster/Status").await.unwrap();
    assert_eq!(caller.check(administer).unwrap_err().reason, Reason::NotReady);
    assert_eq!(caller.grants().unwrap_err().reason, Reason::NotReady);
    assert_eq!(call("/quorate.v1.Backup/ExportVhost").await.err().unwrap().reason, Reason::NotReady);

    access.update(&ViewChanges::default());
    assert_eq!(caller.check(administer), Ok(()));
}

#[test]
fn link_is_trusted_with_its_own_queue_also_on_another_node() {
    let access = node();
    let tenant = UserRecord::new("tenant".parse().unwrap(), None, Vec::new());
    access.update(&ViewChanges { stored: vec![Arc::new(tenant.clone())], ..ViewChanges::default() });

    let link = access.stored_user(&tenant.name);
    link.set_link_queue("quorate.link.own".to_owned());
    let relayed = access.caller_from_header(link.to_header().unwrap().as_bytes());

    let is_untrusted = |name: &str| {
        let mut declare = Declare::queue(name.parse().unwrap(), Declaration::NONE);
        relayed.mark_if_untrusted("/", &mut declare);
        declare.declaration.is_untrusted()
    };
    assert_eq!(["quorate.link.own", "quorate.link.other", "jobs"].map(is_untrusted), [false, true, false]);
}
