//! One table of behaviours that every client API must show. Each test is a row, and each [`Api`] is a column.
//!
//! The APIs of a row share one cluster and run at the same time, each on its own keys. A row checks all of its cells
//! before it fails, so its message shows whether one API disagrees or all of them do.

use std::cell::RefCell;
use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::join_all;
use kv_client::{Client, KeyRange, Operation, Txn};
use kv_relay::{Change, LinkPattern};
use local_cluster::FailureKind::{Denied, NoSpace, TooLarge, Unknown};
use local_cluster::{Access, Api, ApiClient, ApiWatch, Event, Failure, FailureKind, Write};

use crate::etcd::PATIENT;
use crate::harness::{Cluster, TIMEOUT, wait_for};
use crate::links::{add_relay, change_links};

/// The timeout of requests that must get a response. A client that retries a rejection instead of reporting it waits
/// this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const KEY_BYTES_MAX: usize = 4096;
const VALUE_BYTES_MAX: usize = 1536 << 10;
/// In etcd's API the limit applies to the whole request, which also has the key and a few bytes of encoding.
const REQUEST_OVERHEAD_BYTES: usize = 64;
/// The value of every key that a row prepares.
const OLD: &str = "an old value";

type Expected = Result<(), FailureKind>;
const PASSES: Expected = Ok(());

/// The cells of one test.
struct Row {
    /// A client that prepares keys and reads them back, apart from the clients under test.
    observer: Client,
    failed_cells: RefCell<Vec<String>>,
}

/// A client of one API, and the row to which it reports.
struct Column<'a> {
    row: &'a Row,
    api: Api,
    client: Box<dyn ApiClient>,
}

impl Row {
    async fn new(access: &Access) -> Row {
        let observer = access.native().request_timeout(TIMEOUT).connect().await.unwrap();
        Row { observer, failed_cells: RefCell::default() }
    }

    /// Connects a client of each API.
    async fn columns(&self, access: &Access) -> Vec<Column<'_>> {
        join_all(Api::ALL.map(async |api| {
            let client = wait_for("a client connects", async || access.connect(api).await.ok()).await;
            Column { row: self, api, client }
        }))
        .await
    }

    /// Gives each API's key with each of these names the value [`OLD`].
    async fn prepare(&self, names: &[&str]) {
        let keys = names.iter().flat_map(|name| Api::ALL.map(|api| key(name, api)));
        self.observer.txn(keys.fold(Txn::new(), |txn, key| txn.then(Operation::put(key, OLD)))).await.unwrap();
    }

    /// Returns a key's value. It uses a scan, because a get would reject a key that is too long.
    async fn stored(&self, key: &str) -> Option<String> {
        let mut scan = self.observer.scan(KeyRange::prefix(key[..key.len().min(100)].to_owned()));
        let first = scan.next().await?.unwrap();
        (first.key.0 == key).then(|| String::from_utf8(first.item.value.to_vec()).unwrap())
    }

    fn check(&self, api: Api, claim: &str, holds: bool, found: impl Debug) {
        if !holds {
            let found: String = format!("{found:?}").chars().take(400).collect();
            self.failed_cells.borrow_mut().push(format!("{claim} | {} | {found}", api.name()));
        }
    }

    fn check_result<T: Debug>(&self, api: Api, claim: &str, result: &Result<T, Failure>, expected: Expected) {
        self.check(api, claim, result.as_ref().map(drop).map_err(|failure| failure.kind) == expected, result);
    }

    #[track_caller]
    fn assert_all_cells_hold(&self) {
        let mut failed = self.failed_cells.take();
        failed.sort();
        assert!(failed.is_empty(), "these claims do not hold:\n{}", failed.join("\n"));
    }
}

impl Column<'_> {
    fn key(&self, name: &str) -> String {
        key(name, self.api)
    }

    async fn check_write(&self, claim: &str, name: &str, write: Write, expected: Expected) {
        self.check_writes(claim, &[(self.key(name), write, expected)]).await;
    }

    /// Sends the writes at the same time. Each must have its expected result, and be applied exactly if it passes.
    async fn check_writes(&self, claim: &str, writes: &[(String, Write, Expected)]) {
        let before = join_all(writes.iter().map(|(key, ..)| self.row.stored(key))).await;
        let results = join_all(writes.iter().map(|(key, write, _)| self.client.write(key, write))).await;
        for (((key, write, expected), before), result) in writes.iter().zip(before).zip(results) {
            // The claim may be about several writes, so name this write by the start of its key.
            let claim = format!("{claim} ({})", key.split('.').next().unwrap());
            self.row.check_result(self.api, &claim, &result, *expected);
            let (after, must_be) =
                (self.row.stored(key).await, if result.is_ok() { apply(write, before) } else { before });
            self.row.check(self.api, &format!("{claim}: the stored value"), after == must_be, (result, after));
        }
    }

    /// Sends a write that must pass in the middle of new keys that must be rejected, so that they can share a batch.
    async fn check_among_rejected_puts(
        &self,
        claim: &str,
        name: &str,
        write: Write,
        new_name: &str,
        kind: FailureKind,
    ) {
        let rejected = |number: usize| (self.key(&format!("{new_name}{number}")), put("v"), Err(kind));
        let mut writes: Vec<_> = (0..4).map(rejected).collect();
        writes.insert(2, (self.key(name), write, PASSES));
        self.check_writes(claim, &writes).await;
    }

    async fn check_get(&self, claim: &str, name: &str, expected: Result<Option<&str>, FailureKind>) {
        let result = self.client.get(&self.key(name)).await;
        let found = result.as_ref().map(Option::as_deref).map_err(|failure| failure.kind);
        self.row.check(self.api, claim, found == expected, &result);
    }

    /// Repeats a put until it passes. The client and its node then have their sessions.
    async fn wait_until_served(&self) {
        wait_for("a put passes", async || self.client.write(&self.key("served"), &put("v")).await.ok()).await;
    }
}

fn key(name: &str, api: Api) -> String {
    format!("{name}.{api:?}.")
}

fn put(value: &str) -> Write {
    Write::Put(value.to_owned())
}

fn create(value: &str) -> Write {
    Write::Cas { from: None, to: value.to_owned() }
}

/// Returns the value of a key after a successful write.
fn apply(write: &Write, before: Option<String>) -> Option<String> {
    match write {
        Write::Put(value) | Write::Cas { to: value, .. } => Some(value.clone()),
        Write::Append(suffix) => Some(before.unwrap_or_default() + suffix),
        Write::Delete => None,
    }
}

/// Starts a single node, which decides about a limit with the current state of the cluster.
async fn start_single_node(engine: &'static str, flags: &[&str]) -> (Cluster, Access) {
    let cluster = Cluster::start_with_etcd(engine, 1, &[&PATIENT[..], flags].concat()).await;
    let access = Access::new(&cluster, &[1], REQUEST_TIMEOUT);
    (cluster, access)
}

/// The keys that [`check_without_space`] needs.
const KEYS_WITHOUT_SPACE: [&str; 5] = ["same", "shorter", "longer", "deleted", "batched"];

/// Checks what holds at every limit of space.
async fn check_without_space(column: &Column<'_>) {
    // This comes first: over the native protocol the writes then wait for the client's session, and share a frame.
    let claim = "a delete passes among rejected puts";
    column.check_among_rejected_puts(claim, "batched", Write::Delete, "new", NoSpace).await;
    column.check_write("a put of a new key is rejected", "new", put("v"), Err(NoSpace)).await;
    column.check_write("a conditional put of a new key is rejected", "new", create("v"), Err(NoSpace)).await;
    column.check_write("an overwrite of the same length passes", "same", put(&OLD.to_uppercase()), PASSES).await;
    column.check_write("an overwrite with a shorter value passes", "shorter", put("v"), PASSES).await;
    column.check_write("a delete passes", "deleted", Write::Delete, PASSES).await;
    column.check_write("a delete of a missing key passes", "missing", Write::Delete, PASSES).await;
    column.check_get("a get passes", "longer", Ok(Some(OLD))).await;
    column.check_get("a get of a missing key passes", "missing", Ok(None)).await;
}

async fn check_with_space_again(columns: &[Column<'_>]) {
    let claim = "a new key passes after deletes";
    join_all(columns.iter().map(|column| column.check_write(claim, "new", put("v"), PASSES))).await;
}

async fn at_the_quota_only_writes_that_add_data_are_rejected(engine: &'static str) {
    let (mut cluster, access) = start_single_node(engine, &[]).await;
    let row = Row::new(&access).await;
    row.prepare(&KEYS_WITHOUT_SPACE).await;
    for (filler, bytes) in [("filler 1", 100_000), ("filler 2", 1_000_000)] {
        row.observer.put(filler, "v".repeat(bytes)).await.unwrap();
    }
    // The keys exceed the new quota by more than the columns delete.
    cluster.kill_all();
    cluster.node(1).flags.push("--quota-mb=1".to_owned());
    cluster.start_all().await;
    let columns = row.columns(&access).await;
    join_all(columns.iter().map(async |column| {
        check_without_space(column).await;
        let longer = put(&OLD.repeat(2));
        column.check_write("an overwrite with a longer value is rejected", "longer", longer, Err(NoSpace)).await;
        if column.client.can_append() {
            column.check_write("an append is rejected", "longer", Write::Append("v".into()), Err(NoSpace)).await;
        }
    }))
    .await;
    row.observer.delete("filler 1").await.unwrap();
    let (claim, large) = ("a put that would cross the quota is rejected", "v".repeat(60_000));
    join_all(columns.iter().map(|column| column.check_write(claim, "new", put(&large), Err(NoSpace)))).await;
    check_with_space_again(&columns).await;
    row.assert_all_cells_hold();
}

async fn at_the_index_limit_only_new_keys_are_rejected(engine: &'static str) {
    let (_cluster, access) = start_single_node(engine, &["--index-memory-mb=1"]).await;
    let row = Row::new(&access).await;
    row.prepare(&KEYS_WITHOUT_SPACE).await;
    // Each transaction has 400 kB of keys, so the third exceeds the limit by more than the columns delete.
    let fillers = |part: usize, operation: fn(String) -> Operation| {
        (0..100).fold(Txn::new(), |txn, number| txn.then(operation(format!("{:x<4000}", format!("{part}-{number}-")))))
    };
    for part in 0..3 {
        row.observer.txn(fillers(part, |key| Operation::put(key, ""))).await.unwrap();
    }
    // This also shows that HTTP opens a session at the limit.
    let columns = row.columns(&access).await;
    join_all(columns.iter().map(async |column| {
        check_without_space(column).await;
        column.check_write("an overwrite with a longer value passes", "longer", put(&OLD.repeat(2)), PASSES).await;
        let opened = column.client.open_session().await;
        row.check_result(column.api, "a session or a lease is granted", &opened, PASSES);
    }))
    .await;
    for part in 0..3 {
        row.observer.txn(fillers(part, Operation::delete)).await.unwrap();
    }
    check_with_space_again(&columns).await;
    row.assert_all_cells_hold();
}

async fn an_oversized_key_or_value_is_rejected(engine: &'static str) {
    let (_cluster, access) = start_single_node(engine, &[]).await;
    let row = Row::new(&access).await;
    row.prepare(&["value"]).await;
    join_all(row.columns(&access).await.iter().map(async |column| {
        let long_key = |name: &str, bytes: usize| format!("{:k<bytes$}", column.key(name));
        let writes = [
            (long_key("too long", KEY_BYTES_MAX + 1), put("v"), Err(TooLarge)),
            (long_key("longest", KEY_BYTES_MAX), put("v"), PASSES),
        ];
        column.check_writes("only a key over the limit is rejected", &writes).await;
        let value = |bytes: usize| put(&"v".repeat(bytes));
        column
            .check_write("a value over the limit is rejected", "value", value(VALUE_BYTES_MAX + 1), Err(TooLarge))
            .await;
        // Only etcd's API has no append.
        let longest = VALUE_BYTES_MAX - if column.client.can_append() { 0 } else { REQUEST_OVERHEAD_BYTES };
        column.check_write("a value at the limit passes", "value", value(longest), PASSES).await;
        if column.client.can_append() {
            let suffix = Write::Append("v".into());
            column.check_write("an append beyond the limit is rejected", "value", suffix, Err(TooLarge)).await;
        }
    }))
    .await;
    row.assert_all_cells_hold();
}

async fn a_request_without_permission_is_denied_and_not_applied(engine: &'static str) {
    let (cluster, anonymous) = start_single_node(engine, &[]).await;
    let root = cluster.enable_auth().await;
    let ada = cluster.add_user(&root, "ada", "read,write own/");
    cluster.kv_as(&root, "user grant ada read shared/").ok();
    let row = Row::new(&anonymous.with_token(&root)).await;
    row.prepare(&["own/k", "shared/k", "other/k"]).await;

    let columns = row.columns(&anonymous.with_token(&ada)).await;
    join_all(columns.iter().map(check_roles)).await;
    for (claim, access) in [
        ("a put without credentials is denied", anonymous.clone()),
        ("a put with a wrong token is denied", anonymous.with_token("ada.wrong")),
    ] {
        for api in Api::ALL {
            // Some APIs deny the connection or the session, and others the write.
            match access.connect(api).await {
                Ok(client) => {
                    Column { row: &row, api, client }.check_write(claim, "own/new", put("v"), Err(Denied)).await
                }
                Err(failure) => row.check(api, claim, failure.kind == Denied, failure),
            }
        }
    }
    cluster.kv_as(&root, "user revoke ada write own/").ok();
    let claim = "a revoked role is denied on an open connection";
    join_all(columns.iter().map(|column| column.check_write(claim, "own/k", put("late"), Err(Denied)))).await;
    row.assert_all_cells_hold();
}

/// Checks a user who may read and write `own/`, and read `shared/`.
async fn check_roles(column: &Column<'_>) {
    let claim = "an allowed put passes among denied puts";
    column.check_among_rejected_puts(claim, "own/k", put("mine"), "other/new", Denied).await;
    for name in ["shared/k", "other/k"] {
        column.check_write("a put without the role is denied", name, put("v"), Err(Denied)).await;
        column.check_write("a delete without the role is denied", name, Write::Delete, Err(Denied)).await;
        let swap = Write::Cas { from: Some(OLD.to_owned()), to: "v".to_owned() };
        column.check_write("a transaction without the role is denied", name, swap, Err(Denied)).await;
    }
    column.check_get("a get with the role passes", "shared/k", Ok(Some(OLD))).await;
    column.check_get("a get without the role is denied", "other/k", Err(Denied)).await;
    for (claim, prefix, expected) in [
        ("a watch with the role passes", "shared/", PASSES),
        ("a watch without the role is denied", "other/", Err(Denied)),
    ] {
        let first_event = async { column.client.watch(prefix, 1).await?.next().await };
        let result = tokio::time::timeout(TIMEOUT, first_event).await.expect("a watch has an event or fails");
        column.row.check_result(column.api, claim, &result, expected);
    }
}

async fn a_write_without_a_quorum_is_never_reported_as_not_applied_and_then_applied(engine: &'static str) {
    // The leader outlasts the partition, so it commits the writes in its log afterwards.
    let mut cluster = Cluster::new(engine, 3, &[PATIENT[0], "--request-timeout-ms=1000"]);
    cluster.enable_etcd();
    add_relay(&mut cluster).await;
    let leader = cluster.start_all().await;
    cluster.wait_for_etcd().await;
    let through = |id: u64| Access::new(&cluster, &[id], Duration::from_secs(2));
    let row = Row::new(&Access::new(&cluster, &[1, 2, 3], TIMEOUT)).await;
    let (at_leader, at_follower) = (row.columns(&through(leader)).await, row.columns(&through(leader % 3 + 1)).await);
    let wait_until_served =
        async || join_all(at_leader.iter().chain(&at_follower).map(Column::wait_until_served)).await;
    wait_until_served().await;

    change_links(&cluster, LinkPattern::ALL, &Change::cut(true));
    let (mut writes, forwarded) =
        tokio::join!(put_once(&at_leader, "partitioned leader"), put_once(&at_follower, "partitioned follower"));
    writes.extend(forwarded);
    change_links(&cluster, LinkPattern::ALL, &Change::cut(false));
    wait_until_served().await;

    cluster.kill_all();
    cluster.run(leader);
    cluster.wait_until_up(leader).await;
    writes.extend(put_once(&at_leader, "node without a leader").await);
    cluster.run_all();
    cluster.elect_one_of(&[1, 2, 3]).await;
    wait_until_served().await;

    let mut applied_later = 0;
    for (api, name, result) in writes {
        let is_applied = row.stored(&key(name, api)).await.is_some();
        applied_later += usize::from(is_applied);
        println!("{name}, {}: {:?}, applied: {is_applied}", api.name(), result.as_ref().map_err(|it| it.kind));
        let is_truthful = result.as_ref().is_err_and(|failure| failure.kind == Unknown || !is_applied);
        row.check(api, &format!("a put at a {name} is unknown or never applied"), is_truthful, (is_applied, result));
    }
    row.assert_all_cells_hold();
    assert!(applied_later > 0, "no write was applied later, so the row has shown nothing");
}

/// Puts the key with this name through each column, and returns the results.
async fn put_once(columns: &[Column<'_>], name: &'static str) -> Vec<(Api, &'static str, Result<(), Failure>)> {
    let put_at =
        async |column: &Column<'_>| (column.api, name, column.client.write(&column.key(name), &put("v")).await);
    join_all(columns.iter().map(put_at)).await
}

/// A watch, and the events that it has delivered.
struct Watcher {
    api: Api,
    watch: Box<dyn ApiWatch>,
    events: Vec<Event>,
}

impl Watcher {
    async fn start_all(columns: &[Column<'_>], from_revision: u64) -> Vec<Watcher> {
        join_all(columns.iter().map(async |column| {
            let watch = column.client.watch("w/", from_revision).await.unwrap();
            Watcher { api: column.api, watch, events: Vec::new() }
        }))
        .await
    }

    /// Reads until the watch has delivered as many events as are expected, and compares them.
    async fn check(&mut self, row: &Row, claim: &str, expected: &[Event]) {
        while let Some(wanted) = expected.get(self.events.len()) {
            match tokio::time::timeout(TIMEOUT, self.watch.next()).await {
                Ok(Ok(event)) if event == *wanted => self.events.push(event),
                found => return row.check(self.api, claim, false, format_args!("{found:?} instead of {wanted:?}")),
            }
        }
    }
}

/// Writes watched and other keys, and adds the events that a watch of `w/` must deliver.
async fn write_watched_keys(client: &Client, round: &str, events: &mut Vec<Event>) {
    for number in 0..4 {
        let value = format!("{round}-{number}");
        let event =
            |revision, key: &str, value: Option<&String>| Event { revision, key: key.into(), value: value.cloned() };
        let both = Txn::new().then(Operation::put("w/a", value.clone())).then(Operation::put("w/b", value.clone()));
        let revision = client.txn(both).await.unwrap().revision;
        events.extend(["w/a", "w/b"].map(|key| event(revision, key, Some(&value))));
        client.put("other", value.clone()).await.unwrap();
        events.push(event(client.delete("w/a").await.unwrap().revision, "w/a", None));
    }
}

async fn a_watch_resumes_without_a_gap_or_a_duplicate(engine: &'static str) {
    let mut cluster = Cluster::start_with_etcd(engine, 3, &["--election-timeout-ms=1000"]).await;
    let leader = cluster.leader().await;
    let access = Access::new(&cluster, &[&[leader][..], &cluster.others(leader)].concat(), TIMEOUT);
    let row = Row::new(&access).await;
    let before = row.observer.put("w/a", "before the watches").await.unwrap().revision;
    let (columns, mut events) = (row.columns(&access).await, Vec::new());
    let mut watchers = Watcher::start_all(&columns, before + 1).await;

    write_watched_keys(&row.observer, "first", &mut events).await;
    // The watches stop reading between the two changes of a revision.
    let claim = "a watch delivers the changes from its revision on";
    join_all(watchers.iter_mut().map(|watcher| watcher.check(&row, claim, &events[..4]))).await;
    cluster.kill(leader);
    write_watched_keys(&row.observer, "second", &mut events).await;
    let claim = "a watch resumes when its node is killed";
    join_all(watchers.iter_mut().map(|watcher| watcher.check(&row, claim, &events))).await;

    cluster.run(leader);
    wait_for("the node is ready", async || cluster.is_ready(leader).await.then_some(())).await;
    let restarted = row.columns(&Access::new(&cluster, &[leader], TIMEOUT)).await;
    let mut late_watchers = Watcher::start_all(&restarted, events[3].revision).await;
    write_watched_keys(&row.observer, "third", &mut events).await;
    join_all(watchers.iter_mut().map(|watcher| watcher.check(&row, claim, &events))).await;
    let claim = "a watch at a restarted node continues from old changes to new changes";
    join_all(late_watchers.iter_mut().map(|watcher| watcher.check(&row, claim, &events[3..]))).await;
    row.assert_all_cells_hold();
}

tests!(
    each_engine: [
        a_write_without_a_quorum_is_never_reported_as_not_applied_and_then_applied,
        a_watch_resumes_without_a_gap_or_a_duplicate,
    ],
    raft: [at_the_quota_only_writes_that_add_data_are_rejected, a_request_without_permission_is_denied_and_not_applied],
    paxos: [at_the_index_limit_only_new_keys_are_rejected],
    quepaxa: [an_oversized_key_or_value_is_rejected],
);
