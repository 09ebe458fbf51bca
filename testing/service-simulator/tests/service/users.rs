//! Changes of the users while a member is partitioned.

use hyper::Method;
use kv_api::Credentials;
use serde_json::{Value, json};

use super::*;

fn client(cluster: &Cluster, id: NodeId, token: &str) -> HttpClient {
    let client = HttpClient::new([format!("http://{}", cluster.address(id, Port::Http))]).unwrap();
    client.with_credentials((!token.is_empty()).then(|| Credentials::token(token)))
}

async fn change(client: &HttpClient, request: Value) -> Result<Value, HttpError> {
    client.call(Method::POST, "/v1/auth", Some(&request), TIMEOUT).await
}

async fn add_admin(client: &HttpClient, user: &str) -> String {
    change(client, json!({"action": "add_user", "user": user})).await.unwrap();
    change(client, json!({"action": "grant", "user": user, "roles": ["admin"], "prefix": ""})).await.unwrap();
    let created = change(client, json!({"action": "create_token", "user": user, "label": "a"})).await.unwrap();
    created["token"].as_str().unwrap().to_owned()
}

async fn reads(client: &HttpClient) -> bool {
    client.call::<(), Value>(Method::GET, "/v1/kv?consistency=stale", None::<&()>, TIMEOUT).await.is_ok()
}

async fn access_ends_at_every_member_before_its_removal_succeeds(engine: &str) {
    let (cluster, [leader, _, away]) = start(engine).await;
    let anonymous = client(&cluster, leader, "");
    let (root, ada) = (add_admin(&anonymous, "root").await, add_admin(&anonymous, "ada").await);
    let (admin, enable) = (client(&cluster, leader, &root), json!({"action": "enable"}));
    assert!(reads(&client(&cluster, away, "")).await);
    for (request, token) in [(enable.clone(), ""), (json!({"action": "remove_user", "user": "ada"}), &*ada)] {
        cluster.isolate(&[away]);
        assert!(reads(&client(&cluster, away, token)).await, "a stale read needs no quorum");
        let error = change(&admin, request).await.unwrap_err();
        assert!(error.to_string().contains(&format!("not confirmed by node {away},")), "{error}");
        assert!(!reads(&client(&cluster, leader, token)).await, "the other members enforce the change");
        assert!(change(&admin, enable.clone()).await.is_err());

        cluster.isolate(&[]);
        until(async || change(&admin, enable.clone()).await.is_ok()).await;
        cluster.isolate(&[away]);
        assert!(!reads(&client(&cluster, away, token)).await);
        assert!(reads(&client(&cluster, away, &root)).await);
    }
}

with_each_engine!(access_ends_at_every_member_before_its_removal_succeeds);
