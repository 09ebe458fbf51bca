//! Draws the script `three-puts` for Raft and for the variation, in `diagram.html`.

use std::error::Error;
use std::path::Path;

use engine_raft::Raft;
use linger::LingerEngine;
use simulator::diagram::Page;

fn main() -> Result<(), Box<dyn Error>> {
    let (script, page) = (Path::new("three-puts"), Path::new("diagram.html"));
    Page::of_script(script)?.engine::<Raft>()?.engine::<LingerEngine>()?.write(page)?;
    println!("Open {} in a browser.", page.display());
    Ok(())
}
