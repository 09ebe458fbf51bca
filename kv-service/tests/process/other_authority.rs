//! A cluster with certificates in the form that kubeadm makes for etcd.

use std::fs;
use std::path::Path;
use std::process::Command;

use kv_client::{Client, ClientError, TlsFiles};

use crate::cli::run;
use crate::harness::{Cluster, TIMEOUT};

fn openssl(directory: &Path, line: &str) {
    run(Command::new("openssl").current_dir(directory).args(line.split_whitespace())).ok();
}

/// Creates the directory `name` with `ca.crt`, and `FILE.crt` with its RSA key in PKCS #1. Without `hosts`, the
/// certificate is only for clients.
fn issue(directory: &Path, name: &str, file: &str, hosts: Option<&str>) {
    fs::create_dir(directory.join(name)).unwrap();
    fs::copy(directory.join("ca.crt"), directory.join(name).join("ca.crt")).unwrap();
    let extensions = match hosts {
        Some(hosts) => format!("extendedKeyUsage=serverAuth,clientAuth -addext subjectAltName=DNS:{name},{hosts}"),
        None => "extendedKeyUsage=clientAuth".to_owned(),
    };
    openssl(directory, &format!("genrsa -traditional -out {name}/{file}.key 2048"));
    let request = format!(
        "req -x509 -subj /CN={name} -key {name}/{file}.key -out {name}/{file}.crt -CA ca.crt -CAkey ca.key \
         -addext basicConstraints=critical,CA:FALSE -addext keyUsage=critical,digitalSignature,keyEncipherment \
         -addext {extensions}"
    );
    openssl(directory, &request);
}

async fn a_cluster_runs_with_the_certificates_of_kubeadm(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 3, &[]);
    let directory = &cluster.directory.path().to_owned();
    openssl(directory, "req -x509 -newkey rsa:2048 -nodes -subj /CN=etcd-ca -keyout ca.key -out ca.crt");
    issue(directory, "kube-etcd-healthcheck-client", "tls", None);
    issue(directory, "unrelated", "tls", Some("IP:192.0.2.1"));
    for id in 1..=3 {
        let host = format!("control-plane-{id}");
        issue(directory, &host, "peer", Some("DNS:localhost,IP:127.0.0.1,IP:::1"));
        cluster.node(id).environment.push(("QUORATE_TLS_DIR", directory.join(host).into()));
        cluster.init(id).ok();
    }
    cluster.start_all().await;
    let kv = |holder: &str, line: &str| {
        run(cluster.kv(&line.split(' ').collect::<Vec<_>>()).env("QUORATE_TLS_DIR", directory.join(holder)))
    };
    let native = async |holder: &str, file: &str| {
        let path = |name: String| directory.join(holder).join(name);
        let files =
            TlsFiles { ca: path("ca.crt".into()), cert: path(format!("{file}.crt")), key: path(format!("{file}.key")) };
        let endpoints = [format!("localhost:{}", cluster.nodes[&2].listen)];
        Client::builder().endpoints(endpoints).tls(files).request_timeout(TIMEOUT).connect().await
    };

    kv("kube-etcd-healthcheck-client", "put k v").ok();
    kv("control-plane-1", "auth enable").ok();
    for holder in ["kube-etcd-healthcheck-client", "unrelated"] {
        kv(holder, "get k").fails(1, &[&format!("the certificate of '{holder}' belongs to no user")]);
        assert!(matches!(native(holder, "tls").await, Err(ClientError::Denied { .. })), "{holder}");
    }
    let client = native("control-plane-3", "peer").await.unwrap();
    let mut watch = client.watch("k", None).await.unwrap();
    kv("control-plane-2", "put k w").ok();
    assert_eq!(watch.next().await.unwrap().unwrap().item, client.get("k").await.unwrap());
}

with_prerequisites!(needs_openssl, each_engine: [a_cluster_runs_with_the_certificates_of_kubeadm]);
