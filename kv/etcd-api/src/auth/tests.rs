#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;
use etcd_proto::permission::Type;
use kv_api::{KeyRange, Scope, UserRole};
use kv_core::auth::{Caller, CredentialRules, Principal};
use tonic::Code;
use transport_quic::CertificateName;

use super::*;
use crate::Client;
use crate::test_node::TestNode;

/// A node with the users `root`, `ada` and `bob`. `root` is an admin, and the others have the empty role `app`.
struct AuthFixture {
    test: TestNode,
    service: AuthService,
}

fn failure<R: std::fmt::Debug>(outcome: Result<R>) -> (Code, String) {
    let status = outcome.unwrap_err();
    (status.code(), status.message().to_owned())
}

fn precondition(text: &str) -> (Code, String) {
    (Code::FailedPrecondition, format!("etcdserver: {text}"))
}

fn permission(granted: Type, key: &'static [u8], range_end: &'static [u8]) -> pb::Permission {
    pb::Permission { perm_type: granted.into(), key: Bytes::from(key), range_end: Bytes::from(range_end) }
}

impl AuthFixture {
    fn blank() -> AuthFixture {
        let test = TestNode::new();
        AuthFixture { service: AuthService::new(test.store.clone()), test }
    }

    async fn enabled() -> AuthFixture {
        let node = AuthFixture::blank();
        node.add_role("app").await.unwrap();
        for (user, role) in [("root", "root"), ("ada", "app"), ("bob", "app")] {
            node.add_user(user).await.unwrap();
            node.grant_role(user, role).await.unwrap();
        }
        node.enable("root").await.unwrap();
        node
    }

    /// Returns a client with the user's certificate.
    fn client(&self, user: &str) -> Arc<Client> {
        let certificate = Some(CertificateName::client(user, "test").unwrap().into());
        let caller = Caller {
            address: [127, 0, 0, 1].into(),
            port: 0,
            api: kv_core::auth::Api::Etcd,
            certificate,
            is_encrypted: true,
        };
        Arc::new(Client { store: self.test.store.clone(), principal: Principal::new(caller, None) })
    }

    fn request<M>(&self, user: &str, message: M) -> Request<M> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.client(user));
        request
    }

    async fn enable(&self, caller: &str) -> Result<()> {
        self.service.auth_enable(self.request(caller, pb::AuthEnableRequest {})).await.map(drop)
    }

    async fn add_user(&self, name: &str) -> Result<()> {
        let options = Some(pb::UserAddOptions { no_password: true });
        let message = pb::AuthUserAddRequest { name: name.into(), password: String::new(), options };
        self.service.user_add(self.request("root", message)).await.map(drop)
    }

    async fn add_role(&self, name: &str) -> Result<()> {
        self.service.role_add(self.request("root", pb::AuthRoleAddRequest { name: name.into() })).await.map(drop)
    }

    async fn grant_role(&self, user: &str, role: &str) -> Result<()> {
        let message = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        self.service.user_grant_role(self.request("root", message)).await.map(drop)
    }

    async fn revoke_role(&self, user: &str, role: &str) -> Result<()> {
        let message = pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() };
        self.service.user_revoke_role(self.request("root", message)).await.map(drop)
    }

    async fn permit(&self, caller: &str, permission: pb::Permission) -> Result<()> {
        let message = pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm: Some(permission) };
        self.service.role_grant_permission(self.request(caller, message)).await.map(drop)
    }

    async fn roles(&self, caller: &str, user: &str) -> Result<Vec<String>> {
        let request = self.request(caller, pb::AuthUserGetRequest { name: user.into() });
        Ok(self.service.user_get(request).await?.into_inner().roles)
    }

    async fn permissions(&self, caller: &str, role: &str) -> Result<Vec<pb::Permission>> {
        let request = self.request(caller, pb::AuthRoleGetRequest { role: role.into() });
        Ok(self.service.role_get(request).await?.into_inner().perm)
    }

    async fn change_natively(&self, request: AuthRequest) -> Result<(), kv_core::Error> {
        let (auth, root) = (self.test.store.service.auth(), self.client("root"));
        auth.change(&root.principal, &request, CredentialRules::Strict, Duration::from_secs(5)).await.map(drop)
    }

    /// Returns whether the user may read the key, and whether it may write the key, over HTTP and QUIC.
    async fn rights(&self, user: &str, key: &'static str) -> (bool, bool) {
        let client = self.client(user);
        let delete: kv_api::Request = kv_api::Command::Delete { key: key.into(), expect: kv_api::Expect::Any }.into();
        let may_read = client.authorize(Need::Get(key.as_bytes())).await.is_ok();
        let may_write = client.authorize(Need::Write(&delete)).await.is_ok();
        (may_read, may_write)
    }
}

#[tokio::test]
async fn a_change_of_a_role_gives_all_its_users_exactly_its_rights_in_one_entry() {
    let node = AuthFixture::enabled().await;
    for (granted, rights) in
        [(Type::Readwrite, (true, true)), (Type::Write, (false, true)), (Type::Read, (true, false))]
    {
        let version = node.test.log.kv.auth().version;
        node.permit("root", permission(granted, b"a/", b"a0")).await.unwrap();
        assert_eq!(node.test.log.kv.auth().version, version + 1);
        assert_eq!([node.rights("ada", "a/k").await, node.rights("bob", "a/k").await], [rights; 2]);
        assert_eq!(node.rights("ada", "a0").await, (false, false));
        assert_eq!(node.permissions("root", "app").await.unwrap(), [permission(granted, b"a/", b"a0")]);
    }
    let revoke = pb::AuthRoleRevokePermissionRequest { role: "app".into(), key: "a/".into(), range_end: "a0".into() };
    node.service.role_revoke_permission(node.request("root", revoke.clone())).await.unwrap();
    assert_eq!(node.rights("ada", "a/k").await, (false, false));
    let again = node.service.role_revoke_permission(node.request("root", revoke)).await;
    assert_eq!(failure(again), precondition("permission is not granted to the role"));
}

#[tokio::test]
async fn permissions_are_returned_as_given_in_the_order_of_their_keys_and_revoked_exactly() {
    let node = AuthFixture::enabled().await;
    let read = |key: &'static [u8], range_end: &'static [u8]| permission(Type::Read, key, range_end);
    let mut given = vec![read(b"m", b"z"), read(b"m", b""), read(b"m", b"m\0"), read(b"m", b"n"), read(b"\xff", b"\0")];
    given.extend([read(b"c", b"\0"), read(b"\0", b"\0"), read(b"\0", b""), read(b"\0", b"\x01")]);
    for permission in given.clone() {
        node.permit("root", permission).await.unwrap();
    }
    given[1] = permission(Type::Readwrite, b"m", b"");
    node.permit("root", given[1].clone()).await.unwrap();
    given.sort_by_key(|permission| permission.key.clone());

    let revoke = async |pb::Permission { key, range_end, .. }| {
        let message = pb::AuthRoleRevokePermissionRequest { role: "app".into(), key, range_end };
        node.service.role_revoke_permission(node.request("root", message)).await
    };
    for other in [read(b"m", b"y"), read(b"", b"\0"), read(b"c", b""), read(b"b", b"a")] {
        assert_eq!(failure(revoke(other).await), precondition("permission is not granted to the role"));
    }
    while !given.is_empty() {
        assert_eq!(node.permissions("root", "app").await.unwrap(), given);
        revoke(given.remove(given.len() / 2)).await.unwrap();
    }
    assert_eq!(node.rights("ada", "m").await, (false, false));
}

#[tokio::test]
async fn a_range_is_allowed_if_the_roles_of_the_user_cover_it_together() {
    use kv_api::mvcc::{DeleteRange, Op};

    let node = AuthFixture::enabled().await;
    node.permit("root", permission(Type::Readwrite, b"b", b"d")).await.unwrap();
    node.permit("root", permission(Type::Read, b"f", b"")).await.unwrap();
    let (roles, scope) = (vec![UserRole::Read, UserRole::Write], Scope::range(KeyRange::between("d", "f")));
    node.change_natively(AuthRequest::Grant { user: "ada".into(), roles, scope }).await.unwrap();
    for (user, start, end, expected) in [
        ("ada", "b", "f", (true, true)),
        ("ada", "b", "f\0", (true, false)),
        ("ada", "b", "f\0\0", (false, false)),
        ("ada", "az", "c", (false, false)),
        ("bob", "b", "f", (false, false)),
    ] {
        let (client, keys) = (node.client(user), KeyRange::between(start, end));
        let may_read = client.authorize(Need::Range(&keys)).await.is_ok();
        let delete = Op::DeleteRange(DeleteRange { keys, returns_previous: false });
        assert_eq!((may_read, client.authorize(Need::Op(&delete)).await.is_ok()), expected, "{user} {start} {end}");
    }
    assert_eq!([node.rights("ada", "f").await, node.rights("ada", "f/k").await], [(true, false), (false, false)]);
}

#[tokio::test]
async fn a_name_may_have_any_characters_but_a_role_cannot_pass_for_the_grants_of_a_user() {
    let node = AuthFixture::enabled().await;
    for name in ["a_B", "a.b:c d\n\u{e4}", "admin", &"x".repeat(255)] {
        node.add_user(name).await.unwrap();
        node.add_role(name).await.unwrap();
        node.grant_role(name, name).await.unwrap();
        assert_eq!(node.roles("root", name).await.unwrap(), [name]);
    }
    for refused in [node.add_role("user:ada").await, node.add_user(&"x".repeat(256)).await] {
        assert_eq!(failure(refused).0, Code::InvalidArgument);
    }
    assert_eq!(failure(node.roles("root", "").await), precondition("user name not found"));
}

#[tokio::test]
async fn a_user_with_an_unusual_name_and_a_short_password_logs_in_until_the_password_is_emptied() {
    let (node, name) = (AuthFixture::enabled().await, "a.b:\u{e4}\n");
    let add = pb::AuthUserAddRequest { name: name.into(), password: "p".into(), options: None };
    node.service.user_add(node.request("root", add)).await.unwrap();
    let login = node.request("ada", AuthenticateRequest { name: name.into(), password: "p".into() });
    let token = node.service.authenticate(login).await.unwrap().into_inner().token;
    let auth = node.test.store.service.auth();
    let principal = auth.principal_with_token(node.client("ada").principal.caller().clone(), &token);
    assert_eq!(auth.authorize(&principal, Need::User).await, Ok(()));
    assert_eq!(principal.describe(&auth.users()), "token:'a.b:\u{e4}\\n'");

    let change = pb::AuthUserChangePasswordRequest { name: name.into(), password: String::new() };
    node.service.user_change_password(node.request("root", change)).await.unwrap();
    assert_eq!(auth.users().users[name].password, None);
}

#[tokio::test]
async fn enabling_authentication_needs_an_admin_who_can_log_in_and_the_last_admin_keeps_its_role() {
    let node = AuthFixture::blank();
    assert_eq!(failure(node.enable("root").await), precondition("root user does not exist"));
    node.add_user("root").await.unwrap();
    assert_eq!(failure(node.enable("root").await), precondition("root user does not have root role"));
    node.grant_role("root", "root").await.unwrap();
    node.add_role("root").await.unwrap();
    assert!(failure(node.enable("ada").await).1.contains("give root a password"));
    node.enable("root").await.unwrap();

    let refused = (Code::InvalidArgument, calls::INVALID_MANAGEMENT.to_owned());
    assert_eq!(failure(node.revoke_role("root", "root").await), refused);
    let delete = node.request("root", pb::AuthRoleDeleteRequest { role: "root".into() });
    assert_eq!(failure(node.service.role_delete(delete).await), refused);
    let delete = node.request("root", pb::AuthUserDeleteRequest { name: "root".into() });
    assert_eq!(failure(node.service.user_delete(delete).await), refused);
}

#[tokio::test]
async fn a_user_reads_only_its_own_roles_and_changes_none() {
    let node = AuthFixture::enabled().await;
    assert_eq!(node.roles("ada", "ada").await.unwrap(), ["app"]);
    assert!(node.permissions("ada", "app").await.unwrap().is_empty());
    for denial in [
        failure(node.roles("ada", "bob").await),
        failure(node.roles("ada", "absent").await),
        failure(node.permissions("ada", "user:bob").await),
        failure(node.service.user_list(node.request("ada", pb::AuthUserListRequest {})).await),
        failure(node.service.role_list(node.request("ada", pb::AuthRoleListRequest {})).await),
        failure(node.service.auth_disable(node.request("ada", pb::AuthDisableRequest {})).await),
        failure(node.permit("ada", permission(Type::Read, b"a", b"b")).await),
    ] {
        assert_eq!(denial, (Code::PermissionDenied, "etcdserver: permission denied".to_owned()));
    }
}

#[tokio::test]
async fn native_changes_neither_lose_nor_hide_the_rights_from_named_roles() {
    let node = AuthFixture::enabled().await;
    node.permit("root", permission(Type::Read, b"a/", b"a0")).await.unwrap();
    let roles = vec![UserRole::Read];
    let grant = AuthRequest::Grant { user: "ada".into(), roles: roles.clone(), scope: Scope::prefix("b/") };
    node.change_natively(grant).await.unwrap();
    assert_eq!([node.rights("ada", "a/k").await, node.rights("ada", "b/k").await], [(true, false); 2]);
    assert_eq!(node.roles("root", "ada").await.unwrap(), ["app", "user:ada"]);
    assert_eq!(node.permissions("root", "user:ada").await.unwrap(), [permission(Type::Read, b"b/", b"b0")]);

    let revoke = AuthRequest::Revoke { user: "ada".into(), roles, scope: Scope::prefix("a/") };
    assert!(node.change_natively(revoke).await.unwrap_err().to_string().contains("the named role 'app'"));
    node.revoke_role("ada", "user:ada").await.unwrap();
    assert_eq!([node.rights("ada", "a/k").await, node.rights("ada", "b/k").await], [(true, false), (false, false)]);
}

#[tokio::test]
async fn conflicts_have_the_errors_of_etcd_and_a_user_has_at_most_eight_named_roles() {
    let node = AuthFixture::enabled().await;
    assert_eq!(failure(node.add_user("ada").await), precondition("user name already exists"));
    assert_eq!(failure(node.add_role("app").await), precondition("role name already exists"));
    assert_eq!(failure(node.grant_role("eve", "app").await), precondition("user name not found"));
    assert_eq!(failure(node.grant_role("ada", "user:bob").await), precondition("role name not found"));
    assert_eq!(failure(node.revoke_role("ada", "root").await), precondition("role is not granted to the user"));
    for number in 2..=9 {
        let role = format!("role-{number}");
        node.add_role(&role).await.unwrap();
        assert_eq!(node.grant_role("ada", &role).await.is_ok(), number <= 8);
    }
}

#[tokio::test]
async fn a_known_client_may_use_its_lease_only_while_a_named_role_covers_its_keys() {
    use kv_api::mvcc::{Command, LeaseCommand, LeaseId, Op, Put};

    let node = AuthFixture::enabled().await;
    // With this permission the user may always use some lease, so the state machine decides.
    node.permit("root", permission(Type::Write, b"b/", b"b0")).await.unwrap();
    node.permit("root", permission(Type::Write, b"a/", b"a0")).await.unwrap();
    let (ada, lease) = (node.client("ada"), LeaseId(7));
    ada.write(Command::Lease(LeaseCommand::Grant { lease, ttl_s: 60 })).await.unwrap();
    let put = Put { key: "a/k".into(), value: Some("v".into()), lease: Some(lease), ..Put::default() };
    ada.write(Command::Op(Op::Put(put))).await.unwrap();
    for (granted, outcome, key_count) in [(Type::Read, Err(Error::PermissionDenied), 1), (Type::Write, Ok(()), 0)] {
        node.permit("root", permission(granted, b"a/", b"a0")).await.unwrap();
        assert_eq!(ada.write(Command::Lease(LeaseCommand::Revoke { lease })).await.map(drop), outcome);
        assert_eq!(node.test.log.kv.key_count(), key_count);
    }
}
