//! Reading and writing keys.

use serde_json::json;

use super::*;

#[tokio::test]
async fn a_read_returns_the_value_with_version_and_revisions() {
    let node = HttpFixture::new();
    let written = node.put("/v1/kv/k", "first").await.ok();
    assert_eq!(written.json(), json!({"version": 1, "revision": 1}));
    assert_eq!(written.header("etag"), "\"1\"");
    node.put("/v1/kv/other", "x").await.ok();
    node.put("/v1/kv/k", "second").await.ok();
    node.put("/v1/kv/other", "y").await.ok();

    let read = node.get("/v1/kv/k").await.ok();
    assert_eq!(read.body, "second");
    assert_eq!(read.header("etag"), "\"3\"");
    assert_eq!(read.header("quorate-version"), "2");
    assert_eq!(read.header("quorate-revision"), "4");
}

#[tokio::test]
async fn a_missing_key_is_not_found() {
    let error = HttpFixture::new().get("/v1/kv/nothing").await.is_error(404, ErrorCode::NotFound);
    assert_eq!(error.leader, None);
}

#[tokio::test]
async fn a_value_may_be_any_bytes_or_empty() {
    let node = HttpFixture::new();
    for value in [(0..=255).collect(), Vec::new()] {
        node.put("/v1/kv/k", value.clone()).await.ok();
        assert_eq!(node.get("/v1/kv/k").await.ok().body, value);
    }
}

#[tokio::test]
async fn a_key_may_be_any_bytes() {
    let node = HttpFixture::new();
    for byte in 0..=255_u8 {
        let path = format!("/v1/kv/%{byte:02x}");
        node.put(&path, format!("value {byte}")).await.ok();
    }
    for byte in 0..=255_u8 {
        let read = node.get(&format!("/v1/kv/%{byte:02X}")).await.ok();
        assert_eq!(read.body, format!("value {byte}"));
    }
}

#[tokio::test]
async fn a_slash_in_a_key_may_be_encoded_or_not() {
    let node = HttpFixture::new();
    node.put("/v1/kv/users/7/name", "Ada").await.ok();
    assert_eq!(node.get("/v1/kv/users%2F7%2fname").await.ok().body, "Ada");
    node.put("/v1/kv//leading//and/trailing/", "x").await.ok();
    assert_eq!(node.get("/v1/kv/%2Fleading%2F%2Fand%2Ftrailing%2F").await.ok().body, "x");
    node.get("/v1/kv/leading//and/trailing/").await.is_error(404, ErrorCode::NotFound);
}

#[tokio::test]
async fn a_plus_is_a_space_only_in_a_query() {
    let node = HttpFixture::new();
    node.put("/v1/kv/a+b", "plus").await.ok();
    node.put("/v1/kv/a%20b", "space").await.ok();
    assert_eq!(node.get("/v1/kv/a%2Bb").await.ok().body, "plus");
    let scan = node.get("/v1/kv?prefix=a+b").await.ok().json();
    assert_eq!(scan["items"][0]["value"], "c3BhY2U=");
    assert_eq!(scan["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn an_append_extends_the_value_or_creates_it() {
    let node = HttpFixture::new();
    node.post("/v1/kv/log/append", "one").await.ok();
    let appended = node.post("/v1/kv/log/append", ",two").await.ok();
    assert_eq!(appended.json(), json!({"version": 2, "revision": 2}));
    assert_eq!(node.get("/v1/kv/log").await.ok().body, "one,two");
}

#[tokio::test]
async fn a_key_may_end_in_append() {
    let node = HttpFixture::new();
    node.put("/v1/kv/log/append", "a value").await.ok();
    node.post("/v1/kv/log/append/append", " and more").await.ok();
    assert_eq!(node.get("/v1/kv/log/append").await.ok().body, "a value and more");
    node.get("/v1/kv/log").await.is_error(404, ErrorCode::NotFound);
}

#[tokio::test]
async fn a_post_without_a_verb_is_rejected() {
    HttpFixture::new().post("/v1/kv/log", "x").await.is_error(405, ErrorCode::BadInput);
}

#[tokio::test]
async fn a_delete_says_whether_the_key_existed() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k", "v").await.ok();
    assert_eq!(node.delete("/v1/kv/k").await.ok().json(), json!({"deleted": true, "revision": 2}));
    assert_eq!(node.delete("/v1/kv/k").await.ok().json(), json!({"deleted": false, "revision": 2}));
    node.get("/v1/kv/k").await.is_error(404, ErrorCode::NotFound);
}

#[tokio::test]
async fn expect_version_allows_only_one_write_per_version() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k?expect_version=0", "created").await.ok();
    node.put("/v1/kv/k?expect_version=0", "again").await.is_error(412, ErrorCode::VersionMismatch);
    node.post("/v1/kv/k/append?expect_version=1", "!").await.ok();
    node.delete("/v1/kv/k?expect_version=1").await.is_error(412, ErrorCode::VersionMismatch);
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "created!");
    node.delete("/v1/kv/k?expect_version=2").await.ok();
}

#[tokio::test]
async fn a_tag_does_not_match_after_the_key_was_deleted_and_created_again() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k", "first life").await.ok();
    let tag = node.get("/v1/kv/k").await.header("etag").to_owned();
    node.delete("/v1/kv/k").await.ok();
    node.put("/v1/kv/k", "second life").await.ok();
    // The version is 1 again, but the revision is not.
    let response = node.ask_if(Method::PUT, "/v1/kv/k", ("if-match", &tag), "x").await;
    response.is_error(412, ErrorCode::VersionMismatch);
    let tag = node.get("/v1/kv/k").await.header("etag").to_owned();
    node.ask_if(Method::PUT, "/v1/kv/k", ("if-match", &tag), "third").await.ok();
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "third");
}

#[tokio::test]
async fn a_scan_returns_pages() {
    let node = HttpFixture::new();
    for key in ["a", "b/1", "b/2", "b/3", "c"] {
        node.put(&format!("/v1/kv/{key}"), key).await.ok();
    }
    let keys = |response: &Response| -> Vec<Value> {
        response.json()["items"].as_array().unwrap().iter().map(|item| item["key"].clone()).collect()
    };
    let first = node.get("/v1/kv?prefix=b/&limit=2").await.ok();
    assert_eq!(keys(&first), ["Yi8x", "Yi8y"]);
    assert_eq!((&first.json()["more"], &first.json()["revision"]), (&json!(true), &json!(5)));
    let second = node.get("/v1/kv?prefix=b/&limit=2&start=b/2%00").await.ok();
    assert_eq!((keys(&second), &second.json()["more"]), (vec![json!("Yi8z")], &json!(false)));
    assert_eq!(keys(&node.get("/v1/kv?start=b/3&end=d").await.ok()), ["Yi8z", "Yw=="]);
    assert_eq!(keys(&node.get("/v1/kv?start=d&end=a").await.ok()), Vec::<Value>::new());
    assert_eq!(keys(&node.get("/v1/kv").await.ok()).len(), 5);
    let item = &node.get("/v1/kv?prefix=c").await.ok().json()["items"][0];
    assert_eq!(item, &json!({"key": "Yw==", "value": "Yw==", "version": 1, "create_revision": 5, "mod_revision": 5}));
}

#[tokio::test]
async fn a_transaction_takes_one_of_two_branches() {
    let node = HttpFixture::new();
    let txn = json!({
        "compare": [{"key": "aw==", "version": 0, "relation": "="}],
        "then": [{"op": "put", "key": "aw==", "value": "dg=="}],
        "else": [{"op": "get", "key": "aw=="}, {"op": "delete", "key": "aw=="}],
    });
    let then = node.post("/v1/txn", txn.to_string()).await.ok().json();
    assert_eq!(then, json!({"succeeded": true, "revision": 1, "results": [{"op": "written", "version": 1}]}));
    let otherwise = node.post("/v1/txn", txn.to_string()).await.ok().json();
    let item = json!({"key": "aw==", "value": "dg==", "version": 1, "create_revision": 1, "mod_revision": 1});
    let results = json!([{"op": "get", "item": item}, {"op": "deleted", "deleted": true}]);
    assert_eq!(otherwise, json!({"succeeded": false, "revision": 2, "results": results}));
}
