//! The web page in a real browser.

use serde_json::{Value, json};

use crate::browser::Browser;
use crate::harness::Cluster;

/// The page does not scroll sideways, and every shape and text is inside its section.
const FITS: &str =
    "document.documentElement.scrollWidth <= innerWidth && all('section svg :is(text, circle, rect), section li')
    .map((element) => [element, element.closest('section')].map((it) => it.getBoundingClientRect()))
    .every(([inner, outer]) => !inner.width || (inner.left >= outer.left && inner.right <= outer.right))";

/// One test for both engines, because Chromium takes seconds to start.
async fn the_page_shows_the_loss_of_the_leader_on_a_phone_and_on_a_desktop() {
    let browser = Browser::start().await;
    for engine in ["raft", "paxos"] {
        let mut cluster = Cluster::start(engine, 3).await;
        let leader = cluster.leader().await;
        let [shown, other] = cluster.others(leader)[..] else { panic!("not three nodes") };
        browser.open(&format!("http://{}/", cluster.http(shown))).await;
        at_both_widths(&browser, "all('a.leader').length === 1 && all('a.follower').length === 2").await;
        cluster.http_client(&[shown]).put_until_ok("k", "v").await;
        browser
            .wait_until("all('#latency path.writes')[0].getTotalLength() > 0 && all('rect.applied').length > 0")
            .await;
        browser.wait_until("text('#cluster').split('up to date').length === 4").await;

        cluster.kill(leader);
        let has_changed = format!(
            "text('a.unreachable .id') === '{leader}' && ['{shown}', '{other}'].includes(text('a.leader .id'))
             && ['#state', '#events'].map(text).every((said) =>
                said.includes('{leader} is unreachable') && said.includes(`Node ${{text('a.leader .id')}} leads`))"
        );
        at_both_widths(&browser, &has_changed).await;

        cluster.kill(shown);
        browser.wait_until("text('#state').includes('does not answer') && all('main.stale').length === 1").await;
    }
    holes_and_lag_are_drawn_and_markup_stays_text(&browser).await;
    assert_eq!(browser.errors().await, Vec::<Value>::new());
    let injected = browser.run("try { document.body.innerHTML = '<b>'; } catch (error) { return error.name; }").await;
    assert_eq!(injected, "TypeError");
}

async fn at_both_widths(browser: &Browser, condition: &str) {
    for width_px in [390, 1280] {
        browser.set_width(width_px).await;
        browser.wait_until(condition).await;
        browser.wait_until(FITS).await;
    }
}

/// Real holes last for milliseconds, so this changes the last data of a node that no longer answers.
async fn holes_and_lag_are_drawn_and_markup_stays_text(browser: &Browser) {
    let script = "Object.assign(shown.log, {applied_index: 900, commit_index: 905, last_index: 920, holes: [[906, 908]]});
        shown.members.forEach((member) => member.http = 'javascript:alert(1)');
        shown.members.push({id: 9, role: 'learner', connected: true, round_trip_us: 5, lag_entries: 700});
        shown.history.events.push({at_ms: 0, text: '<img src=x>'});
        draw(shown);
        return [all('rect.hole').length, text('.lagging .id'), all('img, svg [href]').length, text('li').includes('<img')]";
    assert_eq!(browser.run(script).await, json!([2, "9", 0, true]));
    browser.wait_until(FITS).await;
}

with_prerequisites!(needs_chromium, once: [the_page_shows_the_loss_of_the_leader_on_a_phone_and_on_a_desktop]);
