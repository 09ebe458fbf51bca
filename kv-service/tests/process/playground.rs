//! The committed playground in a real browser.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::browser::Browser;

const FITS: &str = "return document.documentElement.scrollWidth <= innerWidth";

/// The result and each engine's status are on the first screen, above the controls of the player.
const IS_RESULT_IN_VIEW: &str = "return all('#result, #actions, #strip b').map((it) => it.getBoundingClientRect())
    .every(({top, bottom}) => top >= 0 && bottom <= all('#player')[0].getBoundingClientRect().top)";

/// Moves to the end of the run, and returns each engine's status.
const STATUS_AT_END: &str = "Object.assign(all('#position')[0], {value: 1e6}).dispatchEvent(new Event('input'));
    return all('#strip div').map((cell) => cell.className)";

pub fn tour() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/tour")
}

/// Runs `simulator script` with the current engines, and returns its output.
pub fn simulator_script(script: &Path, flags: &[&str]) -> String {
    let program = Path::new(env!("CARGO_BIN_EXE_kv-service")).with_file_name("simulator");
    assert!(program.exists(), "{} is missing; run `cargo build` first", program.display());
    let output = Command::new(program).arg("script").arg(script).args(flags).output().unwrap();
    assert!(output.status.success(), "{}: {}", script.display(), String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Opens a scenario by its address, and waits until the page shows the scenario.
async fn open(browser: &Browser, name: &str) {
    browser.open(&format!("file://{}/../playground/index.html#{name}", tour().display())).await;
    browser.wait_until(&format!("all('#scenario')[0].value === '{name}' && all('.node').length > 0")).await;
}

/// Chooses an action from the menu of a node.
async fn act(browser: &Browser, node: u64, action: &str) {
    browser.click(&format!("(//*[starts-with(@aria-label, 'Node {node},')])[1]")).await;
    browser.click(&format!("//*[@id='menu']//button[.='{action}']")).await;
}

async fn press(browser: &Browser, button: &str) {
    browser.click(&format!("//button[.='{button}']")).await;
}

async fn the_engines_are_current(browser: &Browser) {
    for script in fs::read_dir(tour()).unwrap().map(|entry| entry.unwrap().path()) {
        let name = script.file_name().unwrap().display().to_string();
        open(browser, &name).await;
        let transcript = browser.run("return engines.transcript(player.timeline.script)").await;
        let is_current = transcript == simulator_script(&script, &[]);
        assert!(is_current, "the playground's transcript of {name} is stale; run `make playground`");
        assert_eq!(browser.run(FITS).await, true, "{name}");
    }
}

async fn a_visitor_sees_which_engine_serves_first(browser: &Browser) {
    open(browser, "start").await;
    browser.run(STATUS_AT_END).await;
    press(browser, "Kill its process").await;
    assert_eq!(browser.run(STATUS_AT_END).await, json!(["serving", "serving", "serving"]));
    assert_eq!(browser.run("return player.timeline.script.includes('kill leader')").await, true);

    open(browser, "start").await;
    assert_eq!(browser.run(STATUS_AT_END).await, json!(["serving", "serving", "serving"]));
    browser.run("scrollTo(0, 0); all('#speed')[0].value = 4").await;
    press(browser, "Crash the leader").await;
    browser.wait_until("/^QuePaxa serves first.*needs no leader.*Raft and Multi-Paxos/.test(text('#result'))").await;
    assert_eq!(browser.run(IS_RESULT_IN_VIEW).await, true);
    assert_eq!(browser.run(STATUS_AT_END).await, json!(["serving", "serving", "serving"]));
    let has_reasons = "return all('article p').map((reason) => reason.textContent.includes('for the election'))";
    assert_eq!(browser.run(has_reasons).await, json!([true, true, false]));
    press(browser, "Diagram").await;
    assert_eq!(browser.run("return all('#columns .badge.fault').length").await, 3);
    assert_eq!(browser.run(FITS).await, true);
    press(browser, "Clusters").await;
}

async fn a_run_survives_as_a_link_and_as_a_script(browser: &Browser) {
    press(browser, "Restart nodes").await;
    // The action after this rewind cuts the last `run` short.
    browser.run(STATUS_AT_END).await;
    browser.click("//*[@id='step-back']").await;
    act(browser, 2, "Slow the link to 3").await;
    press(browser, "Add a member").await;
    let script = browser.run("return player.timeline.script").await;
    browser.reload().await;
    browser.wait_until("all('.node').length === 3 * 4").await;
    press(browser, "Share").await;
    assert_eq!(browser.run("return all('#share textarea')[0].value").await, script);
    browser.click("//*[@id='share']//summary").await;
    browser.wait_until("text('#share pre') !== ''").await;
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("script");
    fs::write(&file, script.as_str().unwrap()).unwrap();
    assert_eq!(browser.run("return text('#share pre')").await, simulator_script(&file, &[]));
    browser.click("//*[@id='share']//button[.='Close']").await;
}

async fn the_checker_reports_a_lost_write(browser: &Browser) {
    open(browser, "lose_a_write").await;
    for (node, action) in [(1, "Cut all its links"), (1, "Put here"), (3, "Put here")] {
        browser.run(STATUS_AT_END).await;
        act(browser, node, action).await;
    }
    assert_eq!(browser.run(STATUS_AT_END).await, json!(["failed", "failed", "serving"]));
    browser.wait_until("text('#result').startsWith('You have lost a write in Raft and Multi-Paxos.')").await;
}

async fn the_protocols_of_the_kit_serve_after_a_crash(browser: &Browser) {
    open(browser, "start").await;
    for title in ["Plain Paxos", "Mencius", "Fast Paxos", "PigPaxos"] {
        press(browser, "Settings").await;
        browser.click(&format!("//option[.='{title}']")).await;
        browser.wait_until(&format!("all('#strip').some((strip) => strip.textContent.includes('{title}'))")).await;
        browser.run(STATUS_AT_END).await;
        press(browser, "Crash the leader").await;
        assert_eq!(browser.run("return player.timeline.script.includes('crash leader')").await, true, "{title}");
        assert_eq!(browser.run(STATUS_AT_END).await, json!(["serving", "serving"]), "{title}");
        press(browser, "Start again").await;
    }
}

/// One test for all checks, because Chromium takes seconds to start.
async fn the_playground_is_current_and_works_on_a_phone_and_on_a_desktop() {
    let browser = Browser::start().await;
    browser.set_width(390).await;
    the_engines_are_current(&browser).await;
    a_visitor_sees_which_engine_serves_first(&browser).await;
    browser.set_width(1280).await;
    a_visitor_sees_which_engine_serves_first(&browser).await;
    a_run_survives_as_a_link_and_as_a_script(&browser).await;
    the_checker_reports_a_lost_write(&browser).await;
    the_protocols_of_the_kit_serve_after_a_crash(&browser).await;
    assert_eq!(browser.errors().await, Vec::<Value>::new());
}

with_prerequisites!(needs_chromium, once: [the_playground_is_current_and_works_on_a_phone_and_on_a_desktop]);
