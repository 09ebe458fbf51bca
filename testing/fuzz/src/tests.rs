//! Runs each target on its seeds, and on the stored inputs that once failed.

use std::fs;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

/// Runs an input. Also fails if a spawned task has panicked, which tokio hides and libFuzzer reports.
fn run(target: &Target, input: &[u8]) -> bool {
    static HOOK: Once = Once::new();
    static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.store(true, Ordering::Relaxed);
            report(panic);
        }));
    });
    let is_valid = target.run(input);
    assert!(!HAS_PANICKED.load(Ordering::Relaxed), "a task or another test has panicked");
    is_valid
}

/// Runs all seeds. Most seeds of each format must be valid, or fuzzing would start in the error paths alone.
fn run_seeds(target: &Target) {
    for (format, seeds) in target.seeds().iter().enumerate() {
        let valid = seeds.iter().filter(|seed| run(target, seed)).count();
        assert!(2 * valid > seeds.len(), "{valid} of {} seeds of format {format} are valid", seeds.len());
    }
}

#[test]
fn the_client_protocol_passes_its_seeds() {
    run_seeds(&CLIENT_PROTOCOL);
}

#[test]
fn the_peer_protocol_passes_its_seeds() {
    run_seeds(&PEER_PROTOCOL);
}

#[test]
fn the_messages_of_the_engines_pass_their_seeds() {
    run_seeds(&ENGINE_MESSAGES);
}

#[test]
fn the_schedules_of_the_engines_pass_their_seeds() {
    run_seeds(&ENGINE_SCHEDULES);
}

#[test]
fn the_json_gateway_passes_its_seeds() {
    run_seeds(&JSON_GATEWAY);
}

#[test]
fn the_backup_format_passes_its_seeds() {
    run_seeds(&BACKUP);
}

#[test]
fn the_state_machine_passes_its_seeds() {
    run_seeds(&APPLY);
}

fn paths_in(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).unwrap().map(|item| item.unwrap().path()).collect()
}

#[test]
fn inputs_that_once_failed_pass() {
    let regressions = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions");
    for directory in paths_in(&regressions).iter().filter(|path| path.is_dir()) {
        let target = TARGETS.iter().find(|target| directory.ends_with(target.name));
        let target = target.unwrap_or_else(|| panic!("{} is not named after a target", directory.display()));
        for file in paths_in(directory) {
            println!("{}", file.display());
            run(target, &fs::read(&file).unwrap());
        }
    }
}

#[test]
fn every_target_has_a_program_and_is_documented() {
    for name in TARGETS.map(|target| target.name) {
        assert!(include_str!("../libfuzzer/Cargo.toml").contains(&format!("name = \"{name}\"")), "{name}");
        assert!(include_str!("../README.md").contains(&format!("| `{name}` |")), "{name}");
    }
}

#[test]
fn memory_that_is_never_written_counts_until_it_is_freed() {
    let ((), peak_bytes) = allocator::with_peak_bytes(|| {
        for _ in 0..3 {
            drop(black_box(Vec::<u8>::with_capacity(1 << 20)));
        }
    });
    assert_eq!(peak_bytes, 1 << 20);
}
