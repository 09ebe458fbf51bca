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
    for (engine, word) in [("raft", "term"), ("paxos", "ballot")] {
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
        let has_logs = format!(
            "all('td.entry.commit').length === 3 && all('td.entry').every((td) => td.textContent.startsWith('{word} '))
             && text('#facts dt').toLowerCase().startsWith('{word}')"
        );
        browser.wait_until(&has_logs).await;

        cluster.kill(leader);
        let has_changed = format!(
            "text('a.unreachable .id') === '{leader}' && ['{shown}', '{other}'].includes(text('a.leader .id'))
             && text('th.unreachable').startsWith('node {leader}') && all('td.entry.outdated').length > 0
             && text('#events').includes('leads in {word} ') && ['#state', '#events'].map(text).every((said) =>
                said.includes('{leader} is unreachable') && said.includes(`Node ${{text('a.leader .id')}} leads`))"
        );
        at_both_widths(&browser, &has_changed).await;

        cluster.kill(shown);
        browser.wait_until("text('#state').includes('does not answer') && all('main.stale').length === 1").await;
    }
    holes_and_lag_are_drawn_and_markup_stays_text(&browser).await;
    logs_are_aligned_by_index(&browser).await;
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

/// Real holes last for milliseconds, so this changes the last data of a node that no longer responds.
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

/// Draws a log with a hole after a switch of the engine, a log that is far behind, and a member without a report.
async fn logs_are_aligned_by_index(browser: &Browser) {
    let script = "const range = (first, last, ballot_word, ballot) => ({first, last, ballot_word, ballot});
        const log = (trimmed_index, commit_index, ...ranges) =>
            ({age_ms: 0, trimmed_index, listed_from: trimmed_index + 1, commit_index, ranges});
        const logs = [log(5, 900, range(6, 900, 'term', '2'), range(902, 902, 'ballot', 'e1:1.3')),
            log(0, 5, range(1, 7, 'term', '2')), null];
        const members = logs.map((log, at) => ({id: at + 1, role: 'follower', connected: true, log}));
        drawMemberLogs({node_id: 1, ballot_word: 'ballot', members});
        const cell = (it) => it.textContent + (it.matches('.commit') ? '*' : '');
        const rows = all('tbody tr').map((row) => [...row.children].map(cell).join('|'));
        return [...rows.slice(0, 3), ...rows.slice(-3)]";
    let rows = [
        "902|ballot e1:1.3||?",
        "901|hole||?",
        "900|term 2*||?",
        "8–891|term 2||?",
        "6–7|term 2|term 2|?",
        "1–5|trimmed|term 2*|?",
    ];
    assert_eq!(browser.run(script).await, json!(rows));
    browser.wait_until(FITS).await;
}

with_prerequisites!(needs_chromium, once: [the_page_shows_the_loss_of_the_leader_on_a_phone_and_on_a_desktop]);
