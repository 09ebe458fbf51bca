//! The names of a client's certificate files.

use kv_client::TlsFiles;

#[test]
fn a_directory_may_be_a_secret_of_kubernetes() {
    let directory = tempfile::tempdir().unwrap();
    for names in [["ca.crt", "tls.crt", "tls.key"], ["ca.pem", "client.pem", "client.key"]] {
        let paths = names.map(|name| directory.path().join(name));
        paths.iter().for_each(|path| std::fs::write(path, "").unwrap());
        let TlsFiles { ca, cert, key } = TlsFiles::in_dir(directory.path());
        assert_eq!([ca, cert, key], paths);
    }
}
