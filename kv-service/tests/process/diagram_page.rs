//! The simulator's message diagrams in a real browser.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::browser::Browser;
use crate::playground::{simulator_script, tour};

/// The page does not scroll sideways, and every text of a diagram is inside its section.
const FITS: &str = "document.documentElement.scrollWidth <= innerWidth && all('section svg text, .head')
    .map((element) => [element, element.closest('section')].map((it) => it.getBoundingClientRect()))
    .every(([inner, outer]) => inner.left >= outer.left && inner.right <= outer.right)";

const IS_SIDE_BY_SIDE: &str = "return all('section')[0].offsetTop === all('section')[1].offsetTop";

/// Returns the number of holes in each engine's logs at the start, after the first part, and at the end.
const HOLES: &str = "const holes = () => all('section').slice(0, 2).map((it) => it.querySelectorAll('.hole').length);
    const slide = (value) => Object.assign(all('#slider')[0], {value}).dispatchEvent(new Event('input'));
    return [() => slide(0), () => all('#next-part')[0].click(), () => slide(1e6)].map((move) => (move(), holes()))";

/// Returns the slider's position after each key, and whether Shift+→ has finished the first command.
const KEYS: &str = "const press = (key, shiftKey) => dispatchEvent(new KeyboardEvent('keydown', {key, shiftKey}));
    Object.assign(all('#slider')[0], {value: 0}).dispatchEvent(new Event('input'));
    const rows = ['ArrowRight', 'ArrowRight', 'ArrowLeft'].map((key) => (press(key), all('#slider')[0].valueAsNumber));
    press('ArrowRight', true);
    return [rows, all('.now').every((list) => list.textContent.includes('1 receives proposal 1/1/1: a'))]";

/// Clicks the first lost message of Raft, and returns the panel with its fields.
const FIELDS: &str = "all('.message.lost')[0].dispatchEvent(new MouseEvent('click', {bubbles: true}));
    return all('.fields')[0].innerText";

async fn open(browser: &Browser, name: &str) {
    let folder = TempDir::new().unwrap();
    let page = folder.path().join("page.html").display().to_string();
    simulator_script(&tour().join(name), &["--page", &page]);
    browser.open(&format!("file://{page}")).await;
}

/// One test for all checks, because Chromium takes seconds to start.
async fn a_diagram_fits_and_steps_on_a_phone_and_on_a_desktop() {
    let browser = Browser::start().await;
    for width_px in [390, 1280] {
        browser.set_width(width_px).await;
        for name in ["figure_8", "hole"] {
            open(&browser, name).await;
            browser.wait_until(&format!("innerWidth === {width_px} && all('.message').length > 0 && {FITS}")).await;
            assert_eq!(browser.run(IS_SIDE_BY_SIDE).await, width_px == 1280);
        }
        assert_eq!(browser.run(HOLES).await, json!([[0, 0], [0, 1], [0, 0]]));
        assert_eq!(browser.run(KEYS).await, json!([[1, 2, 1], true]));
        let fields = browser.run(FIELDS).await.to_string();
        assert!(["Append from 1 to 3", "lost", "commit: 1"].iter().all(|words| fields.contains(words)), "{fields}");
    }
    assert_eq!(browser.errors().await, Vec::<Value>::new());
}

with_prerequisites!(needs_chromium, once: [a_diagram_fits_and_steps_on_a_phone_and_on_a_desktop]);
