//! Certificates that expire, are renewed, or change their authority while the nodes run.

use power_loss::{Disk, UnsyncedData, library_beside};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use kv_client::{Client, ClientTls, HttpClient, HttpError, TlsFiles, WriteOptions};
use kv_relay::{Change, LinkPattern};
use transport_quic::{Authority, CertificateInfo, NodeTls};

use crate::cli::{Ended, PROGRAM, program, run};
use crate::harness::{Cluster, TIMEOUT, wait_for};
use crate::links::{add_relay, change_links};

const HOLDERS: [&str; 4] = ["node-1", "node-2", "node-3", "admin"];

fn path(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.directory.path().join(name)
}

pub fn cert(cluster: &Cluster, line: &str) -> Ended {
    let directory = cluster.directory.path();
    run(program(directory).current_dir(directory).arg("cert").args(line.split(' ')))
}

/// Stopped nodes whose certificates last for 20 days.
pub fn with_certificates(engine: &'static str, count: u64) -> Cluster {
    let mut cluster = Cluster::new(engine, count, &[]);
    cert(&cluster, "cluster --dir certs --days 20 1=a.example,10.0.0.1 2=b.example 3=c.example").ok();
    for id in 1..=count {
        let directory = path(&cluster, &format!("certs/node-{id}"));
        cluster.node(id).environment.push(("QUORATE_TLS_DIR", directory.into()));
        cluster.init(id).ok();
    }
    cluster
}

fn https(cluster: &Cluster, id: u64, directory: &str) -> HttpClient {
    HttpClient::with_tls([cluster.http(id)], ClientTls::load(TlsFiles::in_dir(path(cluster, directory))).unwrap())
        .unwrap()
}

fn expiry_in_file(cluster: &Cluster, id: u64) -> u64 {
    NodeTls::from_dir(&path(cluster, &format!("certs/node-{id}"))).unwrap().expires_unix_s()
}

async fn wait_for_lines(cluster: &Cluster, id: u64, text: &str, count: usize) {
    wait_for(text, async || (cluster.log_of(id).matches(text).count() >= count).then_some(())).await;
}

/// Asserts that a write fails in TLS for one of these reasons, so that it is known not to be applied.
async fn assert_rejected(client: HttpClient, reasons: &[&str]) {
    let error = client.put(b"k", "rejected".into(), WriteOptions::default()).await.unwrap_err();
    assert!(
        matches!(&error, HttpError::Unreachable { tried } if reasons.iter().any(|reason| tried.contains(reason))),
        "{error}"
    );
}

#[test]
fn new_certificates_survive_a_power_failure() {
    let directory = tempfile::tempdir().unwrap();
    let (disk, library) = (Disk::new(directory.path()).unwrap(), library_beside(PROGRAM.as_ref()).unwrap());
    let certs = disk.root().join("certs");
    run(program(directory.path())
        .envs(disk.environment(&library))
        .args(["cert", "cluster", "1=a.example", "--dir"])
        .arg(&certs))
    .ok();
    let read = || {
        ["ca/ca.key", "node-1/node.key", "node-1/node.pem", "admin/client.key"]
            .map(|name| fs::read(certs.join(name)).expect(name))
    };
    let written = read();
    disk.lose_power(UnsyncedData::Lost).unwrap();
    assert_eq!(read(), written);
}

async fn the_authority_is_replaced_without_a_restart(engine: &'static str) {
    let mut cluster = with_certificates(engine, 3);
    add_relay(&mut cluster).await;
    cluster.start_all().await;
    let admin = TlsFiles::in_dir(path(&cluster, "certs/admin"));
    let builder = Client::builder().endpoints([format!("127.0.0.1:{}", cluster.nodes[&1].listen)]);
    let builder = builder.tls(admin).request_timeout(TIMEOUT);
    let early_native = builder.clone().connect().await.unwrap();
    let early_https = https(&cluster, 1, "certs/admin");
    cert(&cluster, "client admin --ca certs/ca --dir old").ok();
    cert(&cluster, "ca --dir new-ca").ok();
    let thief = builder.clone().tls(TlsFiles::in_dir(path(&cluster, "old"))).request_timeout(Duration::from_secs(1));
    let thief = thief.connect().await.unwrap();

    let [old, new] = ["certs/ca/ca.pem", "new-ca/ca.pem"].map(|name| fs::read_to_string(path(&cluster, name)).unwrap());
    for (reloads, trusted) in (1..).zip([Some(old + &new), None, Some(new.clone())]) {
        match trusted {
            Some(pem) => HOLDERS
                .iter()
                .for_each(|holder| fs::write(path(&cluster, &format!("certs/{holder}/ca.pem")), &pem).unwrap()),
            None => drop(cert(&cluster, "renew --dir certs --ca new-ca").ok()),
        }
        for id in 1..=3 {
            wait_for_lines(&cluster, id, "certificates reloaded", reloads).await;
        }
    }

    early_native.put("k", "old").await.unwrap();
    assert!(thief.get("k").await.is_err(), "a connection has outlived its authority");

    change_links(&cluster, LinkPattern::ALL, &Change::cut(true));
    assert_rejected(https(&cluster, 1, "old"), &["the node's certificate is of another CA"]).await;
    fs::write(path(&cluster, "old/ca.pem"), new).unwrap();
    // hyper drops the node's alert if it arrives just before the request is queued.
    assert_rejected(https(&cluster, 1, "old"), &["does not trust this client", "closed the new connection"]).await;
    for id in 1..=3 {
        cluster
            .wait_for_status(id, "all connections end", |status| {
                status.members.iter().all(|member| member.id == id || member.http.is_none())
            })
            .await;
    }
    // Node 3 has never seen the old authority, and node 1 needs it for a quorum.
    cluster.kill(2);
    cluster.kill(3);
    cluster.run(3);
    change_links(&cluster, LinkPattern::ALL, &Change::cut(false));
    builder.connect().await.unwrap().put("k", "new").await.unwrap();
    assert_eq!(
        early_https.status(TIMEOUT).await.unwrap().certificate_expires_unix_s,
        Some(expiry_in_file(&cluster, 1))
    );
    // This ends the last connection that the early client may have.
    cluster.kill(1);
    cluster.run_all();
    assert!(early_native.get("k").await.unwrap().is_some());
}

async fn nodes_with_expired_certificates_meet_once_these_are_renewed(engine: &'static str) {
    let mut cluster = with_certificates(engine, 2);
    let authority = Authority::load(&path(&cluster, "certs/ca")).unwrap();
    for directory in ["certs/node-1", "certs/node-2"].map(|name| path(&cluster, name)) {
        authority.issue(&directory, &CertificateInfo::in_dir(&directory).unwrap().unwrap(), 0).unwrap();
    }
    let end = expiry_in_file(&cluster, 2);
    wait_for("they expire", async || (SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() > end).then_some(())).await;
    cluster.run_all();
    wait_for_lines(&cluster, 1, "has expired, so new connections fail", 1).await;
    wait_for_lines(&cluster, 1, "TLS alert 45", 1).await;
    assert_rejected(https(&cluster, 1, "certs/admin"), &["the node's certificate has expired"]).await;
    cert(&cluster, "renew --dir certs").ok();
    cluster.ensure_leader().await;
    assert_eq!(https(&cluster, 2, "certs/admin").status(TIMEOUT).await.unwrap().members.len(), 2);
}

tests!(
    paxos: [the_authority_is_replaced_without_a_restart],
    quepaxa: [nodes_with_expired_certificates_meet_once_these_are_renewed],
);

#[tokio::test(flavor = "multi_thread")]
async fn the_expiry_is_reported_and_half_written_files_change_nothing() {
    let mut cluster = with_certificates("raft", 1);
    cluster.start_all().await;
    let before = expiry_in_file(&cluster, 1);
    wait_for_lines(&cluster, 1, "expires within", 1).await;
    assert!(cluster.output_of("status").contains("node 1: the certificate or its CA expires within"));

    let client = https(&cluster, 1, "certs/admin");
    for key in ["certs/node-1/node.key", "certs/admin/client.key"].map(|name| path(&cluster, name)) {
        fs::write(&key, &fs::read(&key).unwrap()[..100]).unwrap();
    }
    wait_for_lines(&cluster, 1, "certificates not reloaded", 1).await;
    assert_eq!(client.status(TIMEOUT).await.unwrap().certificate_expires_unix_s, Some(before));

    cert(&cluster, "renew --dir certs").ok();
    let after = expiry_in_file(&cluster, 1);
    cluster.wait_for_status(1, "it is renewed", |status| status.certificate_expires_unix_s == Some(after)).await;
    assert!(!cluster.output_of("status").contains("expires"));
    let metrics = crate::raw_http::ask(&cluster.http(1), "GET", "/metrics", &[], "").body();
    assert!(metrics.contains(&format!("\nquorate_certificate_expiry_timestamp_seconds {after}")), "{metrics}");
}

#[test]
fn a_certificate_lasts_for_825_days_and_an_authority_for_ten_years() {
    let cluster = Cluster::new("raft", 0, &[]);
    cert(&cluster, "cluster --dir certs 1=a.example").ok();
    let node = NodeTls::from_dir(&path(&cluster, "certs/node-1")).unwrap();
    let authority = Authority::load(&path(&cluster, "certs/ca")).unwrap();
    // The authority expires before this certificate, and so decides the expiry.
    let longest = authority.node_tls(cluster.directory.path(), node.name().unwrap(), 5000).unwrap();
    let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert_eq!([node, longest].map(|tls| (tls.expires_unix_s() - now_s).div_ceil(86_400)), [825, 3650]);
}

#[test]
fn a_second_run_adds_nodes_and_a_renewal_keeps_the_names() {
    let cluster = with_certificates("raft", 0);
    let read = |name| fs::read(path(&cluster, name)).unwrap();
    let names = || CertificateInfo::in_dir(&path(&cluster, "certs/node-1")).unwrap().unwrap();
    let (admin, key, before) = (read("certs/admin/client.pem"), read("certs/node-1/node.key"), names());
    assert_eq!(before.hosts, ["10.0.0.1", "127.0.0.1", "::1", "a.example", "localhost"]);
    cert(&cluster, "cluster --dir certs 4=d.example").ok();
    assert!(read("certs/node-4/ca.pem") == read("certs/node-1/ca.pem") && read("certs/admin/client.pem") == admin);
    cert(&cluster, "renew --dir certs").ok();
    assert!(names() == before && read("certs/node-1/node.key") != key);
    for (arguments, expected) in [
        ("5=e --cluster other", "add --cluster quorate"),
        ("5=e 5=f", "named twice"),
        ("5=e:7001", "without a port"),
        ("5=node-1.quorate.Quorate", "not ending in .quorate"),
        ("0=e", "from 1 on"),
    ] {
        cert(&cluster, &format!("cluster --dir certs {arguments}")).fails(2, &[expected]);
    }
    assert!(!path(&cluster, "certs/node-5").exists());
}
