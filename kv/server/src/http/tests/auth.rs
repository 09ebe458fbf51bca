//! Users and roles.

use std::sync::atomic::Ordering;

use consensus_api::StateMachine;
use http_body_util::BodyExt;
use kv_api::Credentials;
use kv_api::{Compare, Operation, Txn};
use kv_core::auth::Caller;
use kv_machine::AuthChange;
use serde_json::json;
use transport_quic::CertificateName;

use super::*;

/// A client, with the value of its `Authorization` header.
struct User<'a>(&'a HttpFixture, String);

impl<'a> User<'a> {
    async fn ask(&self, line: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let (method, path) = line.split_once(' ').unwrap();
        let mut headers = headers.to_vec();
        headers.extend((!self.1.is_empty()).then_some(("authorization", &*self.1)));
        self.0.ask_with(method.parse().unwrap(), path, &headers, body.to_owned()).await
    }

    async fn status(&self, line: &str) -> u16 {
        self.ask(line, &[], "").await.status.as_u16()
    }

    async fn change(&self, request: Value) -> Response {
        self.ask("POST /v1/auth", &[], &request.to_string()).await
    }

    async fn change_role(&self, action: &str, user: &str, role: &str, prefix: &str) -> Response {
        let prefix = consensus_api::Data::from(prefix.to_owned());
        self.change(json!({"action": action, "user": user, "roles": [role], "prefix": prefix})).await
    }

    /// Adds a user with these roles and a token.
    async fn add(&self, user: &str, grants: &[(&str, &str)]) -> User<'a> {
        self.change(json!({"action": "add_user", "user": user})).await.ok();
        for (role, prefix) in grants {
            self.change_role("grant", user, role, prefix).await.ok();
        }
        let created = self.change(json!({"action": "create_token", "user": user, "label": "a"})).await.ok();
        User(self.0, format!("Bearer {}", created.json()["token"].as_str().unwrap()))
    }
}

impl HttpFixture {
    fn anonymous(&self) -> User<'_> {
        User(self, String::new())
    }

    /// Enables authentication, and returns the admin.
    async fn enable_auth(&self) -> User<'_> {
        let root = self.anonymous().add("root", &[("admin", "")]).await;
        root.change(json!({"action": "enable"})).await.ok();
        root
    }

    /// Commits a change that this node has not applied yet.
    fn commit_elsewhere(&self, change: AuthChange) {
        self.log.unapplied.lock().push(self.log.kv.auth().encode_change(&change).unwrap());
    }

    /// Returns the status of a GET request over HTTPS, with a client certificate of this name if one is given.
    async fn get_with_certificate(&self, name: Option<&str>, path: &str) -> u16 {
        let certificate = name.map(|name| format!("{name}.test.quorate").parse::<CertificateName>().unwrap().into());
        let caller = Caller {
            address: [10, 0, 0, 1].into(),
            port: 0,
            api: kv_core::auth::Api::Http,
            certificate,
            is_encrypted: true,
        };
        self.send(Request::get(path).extension(caller).body(Body::empty()).unwrap()).await.status.as_u16()
    }
}

#[tokio::test]
async fn a_revocation_that_the_read_barrier_applies_denies_the_list_of_sessions() {
    let node = HttpFixture::new();
    node.commit_elsewhere(AuthChange::SetEnabled(true));
    // The node has just received its first users, so the client must retry.
    assert_eq!(node.anonymous().status("GET /v1/sessions").await, 503);
    assert_eq!(node.anonymous().status("GET /v1/sessions").await, 401);
}

#[tokio::test]
async fn every_route_is_denied_unless_it_is_listed() {
    const PUBLIC: [&str; 6] = ["/", "/v1/overview", "/v1/openapi.json", "/metrics", "/health/live", "/health/ready"];
    const OF_USERS: [&str; 5] =
        ["GET /v1/status", "GET /v1/members", "GET /v1/engine", "GET /v1/auth", "POST /v1/sessions"];
    let node = HttpFixture::new();
    let without_roles = node.enable_auth().await.add("ada", &[]).await;
    for operation in routes::operations() {
        let line = format!("{} {}", format!("{:?}", operation.method).to_uppercase(), document::filled(operation.path));
        let line = if line == "DELETE /v1/kv" { line + "?prefix=k" } else { line };
        let body = match &*line {
            "POST /v1/txn" => r#"{"then":[{"op":"get","key":"aw=="}]}"#,
            "POST /v1/auth" => r#"{"action":"disable"}"#,
            _ => "",
        };
        let found = (node.anonymous().status(&line).await, without_roles.ask(&line, &[], body).await.status.as_u16());
        match found {
            _ if PUBLIC.contains(&operation.path) => assert_eq!(found, (200, 200), "{line}"),
            (401, 200 | 201) => assert!(OF_USERS.contains(&&*line), "{line}"),
            _ => assert_eq!(found, (401, if line.ends_with("keep-alive") { 409 } else { 403 }), "{line}"),
        }
    }
    assert!(node.get("/v1/status").await.header("www-authenticate").starts_with("Bearer"));
}

#[tokio::test]
async fn deleting_a_prefix_needs_the_role_to_write_all_of_it_and_a_session_of_the_user() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    let ada = root.add("ada", &[("write", "app/")]).await;
    assert_eq!(ada.status("PUT /v1/kv/app/k").await, 200);
    assert_eq!(ada.status("DELETE /v1/kv?prefix=app").await, 403);
    for (owner, status) in [(&root, 409), (&ada, 200)] {
        assert_eq!(root.status("GET /v1/kv/app/k").await, 200);
        let opened = owner.ask("POST /v1/sessions", &[], "").await.json();
        let session = [("quorate-session", opened["session"].as_str().unwrap()), ("quorate-request", "1")];
        assert_eq!(ada.ask("DELETE /v1/kv?prefix=app/", &session, "").await.status, status);
    }
    assert_eq!(root.status("GET /v1/kv/app/k").await, 404);
}

#[tokio::test]
async fn a_certificate_is_a_user_and_https_needs_one_until_authentication_is_enabled() {
    let node = HttpFixture::new();
    let statuses = async |path| {
        let mut found = Vec::new();
        for name in [None, Some("client-eve"), Some("client-ada"), Some("client-admin"), Some("node-2")] {
            found.push(node.get_with_certificate(name, path).await);
        }
        found
    };
    assert_eq!(statuses("/v1/users").await, [401, 200, 200, 200, 200]);
    node.enable_auth().await.add("ada", &[("read", "")]).await;
    assert_eq!(statuses("/v1/kv").await, [401, 403, 200, 200, 200]);
    assert_eq!(statuses("/v1/users").await, [401, 403, 403, 200, 200]);
}

#[tokio::test]
async fn a_token_overrides_the_certificate_and_is_checked_once_a_user_exists() {
    let node = HttpFixture::new();
    let with_admin_certificate = async |header: &str| {
        let certificate = Some(CertificateName::client("admin", "test").unwrap().into());
        let caller = Caller {
            address: [10, 0, 0, 1].into(),
            port: 0,
            api: kv_core::auth::Api::Http,
            certificate,
            is_encrypted: true,
        };
        let request = Request::get("/v1/users").header("authorization", header).extension(caller);
        node.send(request.body(Body::empty()).unwrap()).await.status.as_u16()
    };
    assert_eq!(with_admin_certificate("Bearer ada.wrong").await, 200);
    let ada = node.anonymous().add("ada", &[]).await;
    assert_eq!(with_admin_certificate("Bearer ada.wrong").await, 401);
    node.enable_auth().await;
    assert_eq!(with_admin_certificate(&ada.1).await, 403);
}

#[tokio::test]
async fn the_public_routes_show_no_key_and_no_value() {
    let node = HttpFixture::new();
    node.put("/v1/kv/zebra", "zebra").await.ok();
    node.enable_auth().await;
    node.service.add_to_history();
    for path in ["/", "/v1/overview", "/v1/openapi.json", "/metrics", "/health/live", "/health/ready"] {
        let text = String::from_utf8_lossy(&node.get(path).await.ok().body).into_owned();
        // The second form is base64.
        assert!(!text.contains("zebra") && !text.contains("emVicmE"), "{path}");
    }
}

#[tokio::test]
async fn a_token_with_another_label_leaves_the_first_token_valid() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    let first = root.add("ada", &[]).await;
    let created = root.change(json!({"action": "create_token", "user": "ada", "label": "b"})).await.ok().json();
    let second = User(&node, format!("Bearer {}", created["token"].as_str().unwrap()));
    assert_eq!([first.status("GET /v1/auth").await, second.status("GET /v1/auth").await], [200, 200]);
    root.change(json!({"action": "revoke_token", "user": "ada", "label": "a"})).await.ok();
    assert_eq!([first.status("GET /v1/auth").await, second.status("GET /v1/auth").await], [401, 200]);
}

#[tokio::test]
async fn a_password_is_stored_as_a_salted_hash_of_600_000_iterations() {
    let node = HttpFixture::new();
    for user in ["ada", "eve"] {
        node.anonymous().change(json!({"action": "add_user", "user": user, "password": "p".repeat(256)})).await.ok();
    }
    let [ada, eve] = ["ada", "eve"].map(|user| node.log.kv.auth().users[user].password.unwrap());
    assert_eq!([ada.iterations.get(), eve.iterations.get()], [600_000; 2]);
    assert!(ada.salt != eve.salt && ada.hash != eve.hash);
}

#[tokio::test]
async fn a_token_has_256_bits_and_is_stored_as_its_sha_256() {
    const SHA_256_OF_ADA_DOT_KNOWN: &str = "47e35c46e962654484d37c0bfcec3ca9cb7d080b0c05d2dcaf2933e36f5dad96";
    let node = HttpFixture::new();
    let created = node.enable_auth().await.add("ada", &[]).await;
    let secret = created.1.strip_prefix("Bearer ada.").unwrap();
    assert!(secret.len() == 64 && secret.bytes().all(|byte| byte.is_ascii_hexdigit()), "{secret}");

    let byte = |at: usize| u8::from_str_radix(&SHA_256_OF_ADA_DOT_KNOWN[2 * at..2 * at + 2], 16).unwrap();
    let mut user = kv_machine::User::clone(&node.log.kv.auth().users["ada"]);
    user.tokens.insert("known".to_owned(), std::array::from_fn(byte));
    node.log.change_users(&AuthChange::PutUser { name: "ada".to_owned(), user });
    assert_eq!(User(&node, "Bearer ada.known".to_owned()).status("GET /v1/auth").await, 200);
}

#[tokio::test]
async fn users_tokens_prefixes_and_passwords_have_limits() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    for number in 2..1024 {
        node.log.change_users(&AuthChange::PutUser { name: format!("user-{number}"), user: Default::default() });
    }
    for (user, expected) in [("number-1024", 200), ("number-1025", 409)] {
        assert_eq!(root.change(json!({"action": "add_user", "user": user})).await.status, expected, "{user}");
    }
    for number in 2..=17 {
        let request = json!({"action": "create_token", "user": "root", "label": format!("label-{number}")});
        assert_eq!(root.change(request).await.status.as_u16(), if number <= 16 { 200 } else { 409 }, "{number}");
    }
    for (bytes, expected) in [(255, 200), (256, 400)] {
        assert_eq!(root.change_role("grant", "root", "read", &"p".repeat(bytes)).await.status, expected, "{bytes}");
    }
    for characters in [7, 257] {
        let request = json!({"action": "set_password", "user": "root", "password": "p".repeat(characters)});
        assert_eq!(root.change(request).await.status.as_u16(), 400, "{characters}");
    }
}

#[tokio::test]
async fn a_prefix_need_not_end_at_a_slash() {
    let node = HttpFixture::new();
    let ada = node.enable_auth().await.add("ada", &[("write", "shop")]).await;
    assert_eq!([ada.status("PUT /v1/kv/shopping").await, ada.status("PUT /v1/kv/Shop").await], [200, 403]);
}

#[tokio::test]
async fn a_session_without_a_user_looks_expired_once_authentication_is_enabled() {
    let node = HttpFixture::new();
    let id = node.post("/v1/sessions", Body::empty()).await.json()["session"].as_str().unwrap().to_owned();
    let ada = node.enable_auth().await.add("ada", &[("write", "")]).await;
    let tag = [("quorate-session", &*id), ("quorate-request", "1")];
    ada.ask("PUT /v1/kv/k", &tag, "").await.is_error(409, ErrorCode::SessionExpired);
    assert_eq!(ada.status(&format!("POST /v1/sessions/{id}/keep-alive")).await, 409);
}

#[tokio::test]
async fn each_key_of_a_request_needs_its_role() {
    let node = HttpFixture::new();
    let ada = node.enable_auth().await.add("ada", &[("read", "r/"), ("write", "w/"), ("admin", "a/")]).await;
    for (line, expected) in [
        ("PUT /v1/kv/w/k", 200),
        ("PUT /v1/kv/r/k", 403),
        ("PUT /v1/kv/w", 403),
        ("GET /v1/kv/r/k", 404),
        ("GET /v1/kv/w/k", 403),
        ("HEAD /v1/kv/w/absent?consistency=stale", 403),
        ("PUT /v1/kv/w/k?expect_version=1", 403),
        ("POST /v1/kv/w/k/append", 403),
        ("POST /v1/kv/a/k/append?expect_version=0", 200),
        ("DELETE /v1/kv/w/k", 200),
        ("GET /v1/kv?prefix=r/&start=r/k", 200),
        ("GET /v1/kv?start=r/", 403),
        ("GET /v1/watch?prefix=r", 403),
    ] {
        assert_eq!(ada.status(line).await, expected, "{line}");
    }
    let allowed = || Txn::new().when(Compare::absent("r/k")).then(Operation::put("w/k", "v"));
    for (txn, expected) in [
        (allowed().otherwise(Operation::get("r/k")), 200),
        (allowed().when(Compare::value("w/k", "guess")), 403),
        (allowed().then(Operation::get("w/k")), 403),
        (allowed().otherwise(Operation::delete("r/k")), 403),
        (allowed().otherwise(Operation::append("w/k", "")), 403),
        (allowed().otherwise(Operation::Scan { start: "r/".into(), end: None, limit: 1 }), 403),
    ] {
        assert_eq!(ada.ask("POST /v1/txn", &[], &json!(txn).to_string()).await.status, expected, "{txn:?}");
    }
    ada.change_role("grant", "root", "read", "a/b").await.ok();
    ada.change_role("grant", "ada", "read", "a").await.is_error(403, ErrorCode::Forbidden);
    ada.change_role("revoke", "root", "admin", "").await.is_error(403, ErrorCode::Forbidden);
}

#[tokio::test]
async fn the_admin_of_a_prefix_cannot_use_up_the_roles_of_a_user() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    let ada = root.add("ada", &[("admin", "a/")]).await;
    root.add("bob", &[]).await;
    for (admin, numbers) in [(&ada, 0..16), (&root, 16..32)] {
        for number in numbers {
            admin.change_role("grant", "bob", "read", &format!("a/{number}")).await.ok();
        }
        admin.change_role("grant", "bob", "read", "a/more").await.is_error(409, ErrorCode::AuthConflict);
    }
}

#[tokio::test]
async fn a_changed_password_or_token_fails_although_it_was_remembered() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    let with_token = root.add("ada", &[]).await;
    let log_in =
        async |password| User(&node, Credentials::password("ada", password).to_header()).status("GET /v1/auth").await;
    root.change(json!({"action": "set_password", "user": "ada", "password": "password 1"})).await.ok();
    assert_eq!([log_in("password 1").await, log_in("password 2").await], [200, 401]);
    root.change(json!({"action": "set_password", "user": "ada", "password": "password 2"})).await.ok();
    assert_eq!([log_in("password 1").await, log_in("password 2").await], [401, 200]);

    assert_eq!(with_token.status("GET /v1/auth").await, 200);
    assert_eq!(User(&node, with_token.1.replace("ada.", "root.")).status("GET /v1/auth").await, 401);
    root.change(json!({"action": "create_token", "user": "ada", "label": "a"})).await.ok();
    assert_eq!(with_token.status("GET /v1/auth").await, 401);
}

#[tokio::test]
async fn a_session_serves_only_its_user_and_admins() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    let (ada, eve) = (root.add("ada", &[("write", "")]).await, root.add("eve", &[("write", "")]).await);
    let id = ada.ask("POST /v1/sessions", &[], "").await.json()["session"].as_str().unwrap().to_owned();
    let tag = [("quorate-session", &*id), ("quorate-request", "1")];
    ada.ask("PUT /v1/kv/lock?ephemeral=1", &tag, "").await.ok();
    let of_eve = eve.ask("POST /v1/sessions", &[], "").await.json()["session"].as_str().unwrap().to_owned();
    eve.ask("PUT /v1/kv/k", &tag, "").await.is_error(409, ErrorCode::SessionExpired);
    assert_eq!(eve.status(&format!("POST /v1/sessions/{id}/keep-alive")).await, 409);
    root.change(json!({"action": "remove_user", "user": "ada"})).await.ok();
    assert_eq!(root.status("GET /v1/kv/lock").await, 404, "the removal has ended the session");
    for other in [eve, root.add("ada", &[("write", "")]).await] {
        other.ask("PUT /v1/kv/k", &tag, "").await.is_error(409, ErrorCode::SessionExpired);
        assert_eq!(other.status(&format!("POST /v1/sessions/{id}/keep-alive")).await, 409);
        assert_eq!(other.status(&format!("DELETE /v1/sessions/{id}")).await, 403);
    }
    assert_eq!(root.ask(&format!("DELETE /v1/sessions/{of_eve}"), &[], "").await.ok().json()["ended"], true);
}

#[tokio::test]
async fn a_watch_gets_no_change_after_a_revocation() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    let ada = root.add("ada", &[("read", "k")]).await;
    let request = Request::get("/v1/watch?prefix=k").header("authorization", &ada.1).body(Body::empty()).unwrap();
    let events = node.router.clone().oneshot(request).await.unwrap().into_body();
    root.change_role("revoke", "ada", "read", "k").await.ok();
    assert_eq!(root.status("PUT /v1/kv/k").await, 200);
    let events = runtime::time::timeout(Duration::from_secs(20), events.collect()).await.unwrap().unwrap().to_bytes();
    let events = String::from_utf8_lossy(&events);
    assert!(
        events.contains("event: ended") && events.contains("forbidden") && !events.contains("event: put"),
        "{events}"
    );
}

#[tokio::test]
async fn a_lagging_node_decides_by_the_current_users() {
    for line in ["PUT /v1/kv/k", "GET /v1/kv/k", "GET /v1/kv", "GET /v1/users", "DELETE /v1/members/1"] {
        let node = HttpFixture::new();
        node.commit_elsewhere(AuthChange::SetEnabled(true));
        assert_eq!((node.anonymous().status(line).await, node.log.kv.revision()), (401, 0), "{line}");
    }
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    let ada = root.add("ada", &[("write", "")]).await;
    let (name, user) = (|| "ada".to_owned(), kv_machine::User::clone(&node.log.kv.auth().users["ada"]));
    node.commit_elsewhere(AuthChange::RemoveUser { name: name() });
    assert_eq!(ada.status("PUT /v1/kv/k").await, 401);
    node.commit_elsewhere(AuthChange::PutUser { name: name(), user });
    assert_eq!(ada.status("PUT /v1/kv/k").await, 200);
    node.commit_elsewhere(AuthChange::RemoveUser { name: name() });
    assert_eq!((root.status("PUT /v1/kv/k").await, node.log.kv.revision()), (200, 2), "it is applied once");
}

#[tokio::test]
async fn a_joining_or_restarted_node_is_not_open_before_it_has_caught_up() {
    let joining = HttpFixture::new();
    joining.log.users_version.store(1, Ordering::Relaxed);
    let log = FakeLog::alone();
    log.change_users(&AuthChange::SetEnabled(false));
    let restarted = HttpFixture::over(log, |_| {});
    for node in [joining, restarted] {
        node.commit_elsewhere(AuthChange::SetEnabled(true));
        for (leader, expected) in [(None, 503), (Some(NodeId(1)), 401)] {
            node.change_status(|status| status.engine.leader = leader);
            for line in ["GET /v1/kv?consistency=stale", "GET /v1/snapshot", "GET /v1/watch?from_revision=1"] {
                assert_eq!(node.anonymous().status(line).await, expected, "{line}");
            }
        }
    }
}

#[tokio::test]
async fn only_users_close_a_node_that_has_not_caught_up() {
    for (version, expected) in [(0, 200), (1, 503)] {
        let node = HttpFixture::new();
        node.log.users_version.store(version, Ordering::Relaxed);
        node.change_status(|status| status.engine.leader = None);
        assert_eq!(node.anonymous().status("GET /v1/kv?consistency=stale").await, expected);
    }
}

#[tokio::test]
async fn a_node_that_knows_of_later_users_serves_nobody_by_its_own() {
    let node = HttpFixture::new();
    let token = node.enable_auth().await.1;
    let (restarted, version) = (HttpFixture::over(node.log.clone(), |_| {}), node.log.kv.auth().version);
    restarted.change_status(|status| status.engine.leader = None);
    for (known, expected) in [(version, 200), (version + 1, 503)] {
        restarted.log.users_version.store(known, Ordering::Relaxed);
        for line in ["GET /v1/kv?consistency=stale", "GET /v1/status"] {
            assert_eq!(User(&restarted, token.clone()).status(line).await, expected, "{line}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_change_that_takes_access_away_waits_for_every_member() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    node.log.unconfirmed.lock().insert(NodeId(1));
    root.add("ada", &[("read", "a"), ("write", "a")]).await;
    root.change(json!({"action": "create_token", "user": "ada", "label": "b"})).await.ok();
    root.change_role("revoke", "ada", "write", "a").await.is_error(504, ErrorCode::UnknownOutcome);
    for request in [
        json!({"action": "create_token", "user": "ada", "label": "b"}),
        json!({"action": "revoke_token", "user": "ada", "label": "a"}),
        json!({"action": "remove_user", "user": "ada"}),
        json!({"action": "enable"}),
    ] {
        root.change(request).await.is_error(504, ErrorCode::UnknownOutcome);
    }
    root.change(json!({"action": "disable"})).await.ok();
}

#[tokio::test]
async fn no_change_locks_out_the_admins() {
    let node = HttpFixture::new();
    node.anonymous().change(json!({"action": "enable"})).await.is_error(409, ErrorCode::AuthConflict);
    let root = node.enable_auth().await;
    root.change(json!({"action": "add_user", "user": "without-token"})).await.ok();
    root.change_role("grant", "without-token", "admin", "").await.ok();
    for request in [
        json!({"action": "remove_user", "user": "root"}),
        json!({"action": "revoke_token", "user": "root", "label": "a"}),
        json!({"action": "revoke", "user": "root", "roles": ["admin"], "prefix": ""}),
    ] {
        root.change(request).await.is_error(409, ErrorCode::AuthConflict);
    }
    root.add("second", &[("admin", "")]).await;
    root.change(json!({"action": "remove_user", "user": "root"})).await.ok();
}

#[tokio::test]
async fn the_admin_of_ranges_grants_within_their_union_and_never_becomes_an_admin_of_the_cluster() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    let (ada, bob) = (root.add("ada", &[]).await, root.add("Bob: b.c", &[]).await);
    let grant = |user: &str, role: &str, start: &'static str, end: Option<&'static str>| {
        let range = kv_api::KeyRange { start: start.into(), end: end.map(Into::into) };
        json!({"action": "grant", "user": user, "roles": [role], "range": range})
    };
    root.change(grant("ada", "admin", "", Some("d"))).await.ok();
    root.change(grant("ada", "admin", "d", Some("m"))).await.ok();
    for (end, expected) in [(Some("m\0"), 403), (None, 403), (Some("m"), 200)] {
        assert_eq!(ada.change(grant("Bob: b.c", "read", "c", end)).await.status, expected, "{end:?}");
    }
    assert_eq!(bob.status("GET /v1/kv?start=c&end=m").await, 200);
    assert_eq!(bob.status("GET /v1/kv?start=c&end=m%00").await, 403);
    assert_eq!(ada.status("GET /v1/users").await, 403);

    root.change(grant("ada", "admin", "m", None)).await.ok();
    assert_eq!([ada.status("GET /v1/kv").await, ada.status("GET /v1/users").await], [200, 403]);
    assert_eq!(ada.change(grant("ada", "admin", "", None)).await.status, 403);
    ada.change(grant("ada", "admin", "\0", None)).await.ok();
    assert_eq!(ada.status("GET /v1/users").await, 403);
}

#[tokio::test]
async fn invalid_changes_are_rejected() {
    let node = HttpFixture::new();
    let root = node.enable_auth().await;
    for number in 1..32 {
        root.change_role("grant", "root", "read", &number.to_string()).await.ok();
    }
    for (request, expected) in [
        (json!({"action": "grant", "user": "root", "roles": ["write"], "prefix": ""}), 409),
        (json!({"action": "revoke", "user": "root", "roles": ["write"], "prefix": ""}), 404),
        (json!({"action": "add_user", "user": "root"}), 409),
        (json!({"action": "add_user", "user": "admin"}), 409),
        (json!({"action": "add_user", "user": ""}), 400),
        (json!({"action": "grant", "user": "root", "roles": ["read"]}), 400),
        (json!({"action": "grant", "user": "root", "roles": ["read"], "key": ""}), 400),
        (json!({"action": "grant", "user": "root", "roles": ["read"], "key": "YQ==", "prefix": "YQ=="}), 400),
        (json!({"action": "grant", "user": "root", "roles": ["read"], "prefix": "YQ==", "end": "Yg=="}), 400),
        (json!({"action": "grant", "user": "root", "roles": ["read"], "range": {"start": "", "ned": "Yg=="}}), 400),
        (json!({"action": "grant", "user": "root", "roles": ["read"], "range": {"start": "Yg==", "end": "YQ=="}}), 400),
        (json!({"action": "add_user", "user": "ada", "password": "short"}), 400),
        (json!({"action": "remove_user", "user": "ada"}), 404),
        (json!({"action": "disable", "user": "root"}), 400),
    ] {
        assert_eq!(root.change(request.clone()).await.status, expected, "{request}");
    }
}

#[tokio::test]
async fn the_first_user_is_added_while_a_member_is_down() {
    let member =
        |id: u64| (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(u128::from(id) + 6), priority: 0 });
    let node = HttpFixture::among(KvLimits::default(), Membership::of_voters([1, 2].map(member)));
    let add = async || node.anonymous().change(json!({"action": "add_user", "user": "ada"})).await;
    node.anonymous().change(json!({"action": "disable"})).await.ok();
    assert_eq!(node.log.machine.lock().applied().unwrap().position.index, LogIndex::ZERO);
    add().await.ok();
}

#[tokio::test]
async fn a_value_that_looks_like_a_change_is_only_a_value() {
    let node = HttpFixture::new();
    let entry = node.log.kv.auth().encode_change(&AuthChange::SetEnabled(true)).unwrap();
    assert!(kv_api::Batch::decode(&entry).is_err(), "no requests encode to this entry");
    node.put("/v1/kv/auth", entry).await.ok();
    assert_eq!(node.log.kv.auth().version, 0);
}

#[tokio::test]
async fn the_unread_responses_of_one_user_leave_memory_for_other_users() {
    let node = HttpFixture::over(FakeLog::alone(), |parts| {
        parts.settings.memory = kv_core::memory::MemoryBudget::from_mb(256, 1024);
    });
    let root = node.enable_auth().await;
    root.ask("PUT /v1/kv/k", &[], &"v".repeat(1 << 20)).await.ok();
    let (ada, mut unread) = (root.add("ada", &[("read", "")]).await, Vec::new());
    for _ in 0..16 {
        let request = Request::get("/v1/kv/k").header("authorization", &ada.1).body(Body::empty()).unwrap();
        unread.push(node.router.clone().oneshot(request).await.unwrap());
    }
    assert_eq!(unread.iter().filter(|response| response.status() == StatusCode::OK).count(), 8);
    assert_eq!(root.status("GET /v1/kv/k").await, 200);
}
