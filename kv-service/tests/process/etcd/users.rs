//! `etcdctl user`, `role` and `auth` manage the same users as `kv-service user`.

use std::process::Command;

use super::PATIENT;
use crate::cli::run;
use crate::harness::Cluster;
use crate::raw_http::ask;

async fn etcdctl_manages_the_users_of_every_api(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let etcdctl = |line: &str| {
        let line = format!("--endpoints={} --dial-timeout=60s --command-timeout=60s {line}", cluster.etcd(1).url());
        run(Command::new("etcdctl").env("ETCDCTL_API", "3").args(line.split_whitespace()))
    };
    let as_root = |line: &str| etcdctl(&format!("--user=root:root-password {line}"));
    let kv = |line: &str| run(&mut cluster.kv(&line.split(' ').collect::<Vec<_>>())).ok();
    for line in ["user add root:root-password", "role add root", "user grant-role root root", "role add app"] {
        etcdctl(line).ok();
    }
    kv("user add alice");
    etcdctl("role grant-permission app --prefix=true readwrite /app/").ok();
    etcdctl("user grant-role alice app").ok();
    let bearer = format!("Bearer {}", kv("user token alice").trim());
    let users = kv("user list");
    assert!(users.contains("app (read on '/app/', write on '/app/')"), "{users}");
    assert!(users.contains("root (admin on '')"), "{users}");

    etcdctl("auth enable").ok();
    assert!(etcdctl("user list").stderr.contains("user name is empty"));
    as_root("role grant-permission app write key").ok();

    let put = |path: &str| ask(&cluster.http(1), "PUT", path, &[("Authorization", bearer.as_str())], "v").status;
    assert_eq!([put("/v1/kv/%2Fapp%2Fk"), put("/v1/kv/key"), put("/v1/kv/key2")], [200, 200, 403]);
    as_root("role delete app").ok();
    assert_eq!(put("/v1/kv/%2Fapp%2Fk"), 403);
    as_root("auth disable").ok();
    let listed = cluster.etcd(1).post("/v3/auth/user/list", &serde_json::json!({})).json();
    assert_eq!(listed["users"], serde_json::json!(["alice", "root"]));
}

with_prerequisites!(needs_etcdctl, raft: [etcdctl_manages_the_users_of_every_api]);

async fn a_certificate_with_only_a_common_name_names_a_user_on_the_port_of_etcd(engine: &'static str) {
    let mut cluster = crate::certificates::with_certificates(engine, 1);
    cluster.enable_etcd();
    cluster.start_all().await;
    let directory = cluster.directory.path();
    for name in ["kube-apiserver-etcd-client", "admin"] {
        let line = format!(
            "req -x509 -newkey rsa:2048 -nodes -subj /O=system:masters/CN={name} -keyout {name}.key -out {name}.pem \
             -CA certs/ca/ca.pem -CAkey certs/ca/ca.key -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth"
        );
        run(Command::new("openssl").current_dir(directory).args(line.split_whitespace())).ok();
    }
    let put_as = |name: &str, key: &str| {
        let port = cluster.etcd(1).port;
        let line = format!(
            "--endpoints https://localhost:{port} --cacert certs/ca/ca.pem --cert {name}.pem --key {name}.key \
             --dial-timeout=60s --command-timeout=60s put {key} v"
        );
        run(Command::new(super::migration::fetched("etcdctl")).current_dir(directory).args(line.split_whitespace()))
    };
    put_as("kube-apiserver-etcd-client", "other").ok();
    let root = cluster.enable_auth().await;
    cluster.add_user(&root, "kube-apiserver-etcd-client", "write /registry/");
    put_as("kube-apiserver-etcd-client", "/registry/a").ok();
    for name in ["kube-apiserver-etcd-client", "admin"] {
        assert!(put_as(name, "other").stderr.contains("permission denied"), "{name}");
    }
}

with_prerequisites!(
    needs_fetched_etcd_and_openssl,
    paxos: [a_certificate_with_only_a_common_name_names_a_user_on_the_port_of_etcd],
);
