//! Writes the seeds of each target to `DIR/TARGET`, and prints the names of the targets.

use std::error::Error;
use std::fs;
use std::path::PathBuf;

use fuzz_targets::TARGETS;

fn main() -> Result<(), Box<dyn Error>> {
    let corpus = PathBuf::from(std::env::args_os().nth(1).ok_or("the directory is missing; run fuzz-seeds DIR")?);
    for target in TARGETS {
        let directory = corpus.join(target.name);
        fs::create_dir_all(&directory)?;
        for (number, seed) in target.seeds().concat().iter().enumerate() {
            fs::write(directory.join(format!("seed-{number}")), seed)?;
        }
        println!("{}", target.name);
    }
    Ok(())
}
