//! What survives a power failure, tested with shell scripts: `sync FILE` is one fsync of that file, `sync .` one of the
//! directory.

#![cfg(all(target_os = "linux", target_pointer_width = "64"))]
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use power_loss::{Disk, Loss, UnsyncedData, library_beside};
use tempfile::TempDir;

struct TestDisk {
    disk: Disk,
    _directory: TempDir,
}

impl TestDisk {
    fn new() -> TestDisk {
        let directory = TempDir::new().unwrap();
        TestDisk { disk: Disk::new(directory.path()).unwrap(), _directory: directory }
    }

    /// A shell that runs a script in the root of the disk.
    fn shell(&self, script: &str) -> Command {
        let library = library_beside(&std::env::current_exe().unwrap()).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-e", "-c", script]).current_dir(self.disk.root()).envs(self.disk.environment(&library));
        shell
    }

    fn try_run(&self, script: &str) -> Output {
        self.shell(script).output().unwrap()
    }

    fn run(&self, script: &str) {
        let output = self.try_run(script);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    fn lose_power(&self) -> Loss {
        self.disk.lose_power(UnsyncedData::Lost).unwrap()
    }

    /// The files in the root with their content.
    fn files(&self) -> BTreeMap<String, String> {
        let file = |item: std::io::Result<fs::DirEntry>| {
            let path = item.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            let text = if path.is_dir() {
                format!("{} inside", fs::read_dir(&path).unwrap().count())
            } else {
                String::from_utf8(fs::read(&path).unwrap()).unwrap()
            };
            (name, text)
        };
        fs::read_dir(self.disk.root()).unwrap().map(file).collect()
    }

    fn assert_files(&self, expected: &[(&str, &str)]) {
        let expected = expected.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
        assert_eq!(self.files(), expected);
    }
}

#[test]
fn synced_bytes_and_synced_names_survive() {
    let test = TestDisk::new();
    test.run("printf one > a; sync a; sync .; printf two >> a; printf three > b; sync b");
    assert_eq!(test.lose_power(), Loss { bytes: 3 + 5, names: 1, returned: 0 });
    test.assert_files(&[("a", "one")]);
}

#[test]
fn the_sync_of_a_directory_saves_no_bytes() {
    let test = TestDisk::new();
    test.run("printf one > a; sync .");
    test.lose_power();
    test.assert_files(&[("a", "")]);
}

#[test]
fn a_rename_and_an_unlink_are_undone_unless_their_directory_was_synced() {
    let test = TestDisk::new();
    test.run("printf old > a; printf temporary > t; printf b > b; sync a t b; sync .; mv t a; rm b");
    assert_eq!(test.lose_power().returned, 2);
    test.assert_files(&[("a", "old"), ("b", "b"), ("t", "temporary")]);
    test.run("mv t a; rm b; sync .");
    test.lose_power();
    test.assert_files(&[("a", "temporary")]);
}

#[test]
fn a_new_file_is_not_confused_with_a_removed_one() {
    let test = TestDisk::new();
    test.run("printf one > a; sync a; sync .; rm a; for n in 1 2 3 4 5 6 7 8; do printf $n > new$n; sync new$n; done");
    test.lose_power();
    test.assert_files(&[("a", "one")]);
}

#[test]
fn a_directory_and_its_parent_must_both_be_synced() {
    let test = TestDisk::new();
    test.run("mkdir lost named full; for d in lost full; do printf x > $d/x; sync $d/x; sync $d; done; rmdir lost/none 2>/dev/null || true");
    test.lose_power();
    test.assert_files(&[]);
    test.run("mkdir named full; printf x > named/x; sync named/x; printf x > full/x; sync full/x; sync full; sync .");
    test.lose_power();
    test.assert_files(&[("full", "1 inside"), ("named", "0 inside")]);
}

#[test]
fn a_file_keeps_its_inode() {
    let test = TestDisk::new();
    test.run("printf one > a; sync a; sync .; printf two >> a");
    let inode = || fs::metadata(test.disk.root().join("a")).unwrap().ino();
    let before = inode();
    test.lose_power();
    assert_eq!(inode(), before);
    test.assert_files(&[("a", "one")]);
}

#[test]
fn hard_links_survive() {
    let test = TestDisk::new();
    test.run("printf one > a; ln a b; sync a; sync .");
    test.lose_power();
    test.run("printf two >> a; sync b");
    test.lose_power();
    test.assert_files(&[("a", "onetwo"), ("b", "onetwo")]);
}

#[test]
fn a_synced_truncation_survives() {
    let test = TestDisk::new();
    test.run("printf 123456 > a; sync a; sync .; truncate -s 2 a; sync a");
    test.lose_power();
    test.assert_files(&[("a", "12")]);
}

#[test]
#[should_panic(expected = "overwritten in place")]
fn overwriting_synced_bytes_is_an_error() {
    let test = TestDisk::new();
    test.run("printf one > a; sync a; sync .; printf two > a");
    test.lose_power();
}

/// Returns a script that overwrites a part of the file `a`.
fn overwrite(offset: usize, text: &str) -> String {
    format!("printf {text} | dd of=a bs=1 seek={offset} conv=notrunc status=none")
}

#[test]
fn bytes_that_replace_padding_are_durable_only_after_a_successful_sync() {
    let test = TestDisk::new();
    test.run("printf one > a; truncate -s 14 a; sync a; sync .");
    test.disk.fail_next_sync().unwrap();
    assert!(!test.try_run(&format!("{}; sync a", overwrite(3, "two"))).status.success());
    test.run(&format!("{}; sync a; {}", overwrite(6, "six"), overwrite(9, "ten")));
    test.lose_power();
    test.assert_files(&[("a", "one\0\0\0six\0\0\0\0\0")]);
}

#[test]
#[should_panic(expected = "no process ran")]
fn a_power_failure_without_a_process_is_an_error() {
    TestDisk::new().lose_power();
}

#[test]
fn bytes_of_a_failed_sync_are_lost_although_the_next_one_succeeds() {
    let test = TestDisk::new();
    test.run("printf one > a; sync a; sync .");
    test.disk.fail_next_sync().unwrap();
    assert!(!test.disk.has_sync_failed());
    let output = test.try_run("printf two >> a; sync a");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("Input/output error"));
    assert!(test.disk.has_sync_failed());
    test.run("printf three >> a; sync a");
    test.lose_power();
    test.assert_files(&[("a", "one\0\0\0three")]);
}

#[test]
fn a_process_can_be_killed_at_any_sync() {
    for last in 1..=3 {
        let test = TestDisk::new();
        test.run("printf x > a; printf y > b; sync a b .");
        test.disk.kill_at_sync(last).unwrap();
        let output = test.try_run("printf 1 >> a; printf 2 >> b; exec sync a b .");
        assert!(!output.status.success());
        test.lose_power();
        let expected = [("x", "y"), ("x1", "y"), ("x1", "y2")][usize::try_from(last).unwrap() - 1];
        test.assert_files(&[("a", expected.0), ("b", expected.1)]);
    }
}

#[test]
fn a_sync_hangs_until_the_delay_ends() {
    let test = TestDisk::new();
    test.disk.hang_syncs().unwrap();
    let mut shell = test.shell("printf one > a; sync a .; printf two > b").spawn().unwrap();
    while !test.disk.root().join("a").exists() {
        std::thread::sleep(Duration::from_millis(1));
    }
    // Long enough for a sync that does not hang.
    std::thread::sleep(Duration::from_millis(100));
    assert!(shell.try_wait().unwrap().is_none() && !test.disk.root().join("b").exists());
    test.disk.end_sync_delay().unwrap();
    assert!(shell.wait().unwrap().success());
    test.lose_power();
    test.assert_files(&[("a", "one")]);
}

#[test]
fn a_write_hangs_while_the_disk_is_frozen() {
    let test = TestDisk::new();
    test.disk.freeze().unwrap();
    let mut writer = test.shell("printf one | dd of=a").spawn().unwrap();
    while !test.disk.root().join("a").exists() {
        std::thread::sleep(Duration::from_millis(1));
    }
    // Long enough for a write that does not hang.
    std::thread::sleep(Duration::from_millis(100));
    assert!(writer.try_wait().unwrap().is_none());
    test.assert_files(&[("a", "")]);
    test.disk.thaw().unwrap();
    assert!(writer.wait().unwrap().success());
    test.assert_files(&[("a", "one")]);
}

#[test]
fn a_slow_disk_delays_every_sync() {
    let test = TestDisk::new();
    test.disk.delay_syncs(Duration::from_millis(30)).unwrap();
    let since = Instant::now();
    test.run("printf one > a; sync a .");
    assert!(since.elapsed() >= Duration::from_millis(60), "{:?}", since.elapsed());
}

#[test]
fn writes_fail_while_the_disk_is_full() {
    let test = TestDisk::new();
    test.disk.fill().unwrap();
    let output = test.try_run("printf one | dd of=a");
    assert!(String::from_utf8_lossy(&output.stderr).contains("No space left"), "{output:?}");
    test.disk.free_capacity().unwrap();
    test.run("printf one | dd of=a conv=fsync; sync .");
    test.lose_power();
    test.assert_files(&[("a", "one")]);
}

#[test]
fn only_the_given_path_can_be_full() {
    let test = TestDisk::new();
    test.run("mkdir full");
    test.disk.fill_beneath(&test.disk.root().join("full")).unwrap();
    let output = test.try_run("printf one | dd of=full/a");
    assert!(String::from_utf8_lossy(&output.stderr).contains("No space left"), "{output:?}");
    test.run("printf one | dd of=b; printf two | dd of=full-not");
    test.disk.free_capacity().unwrap();
    test.run("printf one | dd of=full/a");
}

#[test]
fn a_torn_file_has_all_synced_bytes_and_only_written_ones() {
    let (mut shorter, mut holes, mut whole) = (0, 0, 0);
    for seed in 0..60 {
        let test = TestDisk::new();
        test.run("printf synced > a; sync a; sync .; head -c 20000 /dev/zero | tr '\\0' x >> a");
        test.disk.lose_power(UnsyncedData::Torn(seed)).unwrap();
        let text = test.files()["a"].clone();
        let tail = text.strip_prefix("synced").unwrap();
        assert!(tail.len() <= 20_000 && tail.bytes().all(|byte| byte == b'x' || byte == 0));
        shorter += usize::from(tail.len() < 20_000);
        holes += usize::from(tail.contains('\0'));
        whole += usize::from(tail.len() == 20_000);
    }
    assert!(shorter > 0 && holes > 0 && whole > 0, "{shorter} {holes} {whole}");
}
