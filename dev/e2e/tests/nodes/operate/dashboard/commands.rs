//! Names, progress, and the pause, resume and resync buttons.

use testkit::{Cluster, Look, eventually};

use super::page::Dashboard;
use common::buckets::{Kind, cluster, put, wait_for_object};
use common::{SOON, expect_departures, finish, start, stream};

const TOKEN: &str = "correct-horse-battery-staple";
const METERS: &str = "#subscriptions tbody[data-id*=subject]";
const REPORTS: &str = "#subscriptions tbody[data-id*=bucket]";

/// `berlin` subscribes to a subject (`meters`) and a bucket (`reports`) of `hamburg`. `extra` is more of its configuration.
pub async fn named_pair(extra: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(cluster("a", Kind::Folder), cluster("b", Kind::Folder));
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["hamburg.>"]));
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish("s.>", "S");
    a.publish_bucket("out");
    a.rhio.rewrite_config(|config| config.nodes.push(b.rhio.as_node()));
    let (key, endpoint) = (a.rhio.public_key(), a.rhio.endpoint());
    b.rhio.rewrite_config(|config| {
        config.extra = format!(
            "name: berlin
nodes: [{{ name: hamburg, public_key: '{key}', endpoints: ['{endpoint}'] }}]
subscribe:
  nats_subjects: [{{ name: meters, node: hamburg, subject: 's.>', local_subject: 'hamburg.s.>', stream: S }}]
  s3_buckets: [{{ name: reports, node: hamburg, remote_bucket: out, local_bucket: inbox }}]
{extra}"
        );
    });
    expect_departures(&mut a);
    expect_departures(&mut b);
    (a, b)
}

async fn open_with_commands() -> (Cluster, Cluster, Dashboard) {
    let (mut a, mut b) = named_pair(&format!("api: {{ token: {TOKEN} }}")).await;
    start(&mut a, &mut b).await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for("#verdict", "2 of 2 subscriptions active").await;
    (a, b, dashboard)
}

/// Waits for the row's last command to end and for the button to have this label, and clicks it.
async fn command(dashboard: &Dashboard, row: &str, label: &str) {
    let button = format!("{row} button[aria-label^={label}]:not([aria-disabled])");
    dashboard.wait_for(&button, label).await;
    dashboard.page().click(&button).await;
}

pub async fn enter_token(dashboard: &Dashboard, token: &str) {
    dashboard.wait_until("the token field to have the focus", "document.activeElement.id === 'token'").await;
    dashboard.page().type_text(token).await;
    dashboard.page().press("Enter").await;
}

async fn wait_for_state(dashboard: &Dashboard, row: &str, state: &str) {
    dashboard.wait_for(&format!("{row} .state"), state).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn a_pause_shows_progress_and_survives_a_crash_behind_the_open_page() {
    let (a, mut b, dashboard) = open_with_commands().await;
    let mut publisher = a.publisher(&["s.x"]).await;
    publisher.publish(30).await;
    dashboard.wait_for(METERS, "meters s.>: messages into stream S as hamburg.s.>, from hamburg").await;
    dashboard.wait_for(METERS, "100 % 30 messages stored").await;
    dashboard.wait_for("h1", "berlin").await;
    dashboard.wait_for("#peers .name", "hamburg").await;
    dashboard.wait_until_hidden("#commands-hint").await;
    assert!(!dashboard.text("body").await.contains(&a.rhio.public_key()[..10]));
    dashboard.page().click(&format!("{METERS} .toggle")).await;
    dashboard.wait_for(METERS, &format!("Author hamburg ({})", a.rhio.public_key())).await;
    dashboard.page().click(&format!("{METERS} .toggle")).await;

    command(&dashboard, METERS, "Pause").await;
    enter_token(&dashboard, TOKEN).await;
    dashboard.wait_for(METERS, "subscription 'meters' is paused").await;
    wait_for_state(&dashboard, METERS, "Paused").await;
    publisher.publish(90).await;
    dashboard.wait_for(&format!("{METERS} [data-slot=lag]"), "90 messages").await;
    let percent = format!("{METERS} [data-slot=percent]");
    eventually!(SOON, "a quarter to be complete", (20..=30).contains(&dashboard.number(&percent).await));
    dashboard.wait_for("#verdict", "1 of 2 subscriptions active · 1 paused").await;
    let tablet = Look { width: 940, ..Look::DESK.dark() };
    for (name, look) in [("paused-phone", Look::PHONE), ("paused-tablet", tablet), ("paused", Look::DESK)] {
        dashboard.page().look(look).await;
        dashboard.assert_fits().await;
        dashboard.picture(name).await;
    }

    b.rhio.kill();
    dashboard.wait_for("#verdict", "No response from this node since").await;
    command(&dashboard, METERS, "Resume").await;
    dashboard.wait_for(METERS, "Resume was not confirmed: connection failed").await;
    b.start().await;
    dashboard.wait_for("#verdict", "1 of 2 subscriptions active · 1 paused").await;
    assert_eq!(b.stream_len("S").await, 30);
    // The token is not asked for again.
    command(&dashboard, METERS, "Resume").await;
    dashboard.wait_for(METERS, "100 % 90 messages stored").await;
    assert_eq!(b.stream_len("S").await, 120);

    stream(&b, "S").await.delete_message(7).await.unwrap();
    command(&dashboard, METERS, "Resync").await;
    dashboard.wait_for(&format!("{METERS} [data-slot=outcome]"), "subscription 'meters'").await;
    eventually!(SOON, "the deleted message to be restored", b.stream_len("S").await == 120);
    dashboard.assert_clean_but_for_silence();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn a_wrong_token_changes_nothing_and_the_right_one_stays_in_the_tab() {
    let (a, b, dashboard) = open_with_commands().await;
    let page = dashboard.page();
    command(&dashboard, REPORTS, "Pause").await;
    enter_token(&dashboard, "wrong-töken").await;
    dashboard.wait_for("#token-error", "Pause failed with HTTP 401").await;
    dashboard.picture("wrong-token").await;
    assert_eq!(page.evaluate("sessionStorage.length").await, 0);
    put(&a, "out", "a.txt", "hello").await;
    wait_for_object(&b, "inbox", "a.txt", b"hello").await;

    // A refresh keeps the focus and what is typed.
    page.type_text(&TOKEN[..7]).await;
    dashboard.wait_for_refresh().await;
    enter_token(&dashboard, &TOKEN[7..]).await;
    wait_for_state(&dashboard, REPORTS, "Paused").await;
    dashboard.wait_for_refresh().await;
    assert_eq!(page.evaluate("document.activeElement.ariaLabel").await, "Resume reports");
    wait_for_state(&dashboard, METERS, "Active").await;

    page.reload().await;
    command(&dashboard, REPORTS, "Resume").await;
    wait_for_state(&dashboard, REPORTS, "Active").await;
    // A confirmation goes away once it is no longer true.
    dashboard.wait_for(REPORTS, "is resumed").await;
    dashboard.wait_for_refresh().await;
    assert_eq!(b.rhio.request("POST", "/api/v1/subscriptions/reports/pause", Some(TOKEN), "").await.status, 200);
    dashboard.wait_until_hidden(&format!("{REPORTS} .outcome")).await;
    let elsewhere = "JSON.stringify([location.href, document.cookie, { ...localStorage }, document.body.outerHTML])";
    assert!(!page.evaluate(elsewhere).await.to_string().contains(TOKEN));
    assert!(!page.requests().iter().any(|url| url.contains(TOKEN)));

    page.click("#forget-token").await;
    assert_eq!(page.evaluate("sessionStorage.length").await, 0);
    command(&dashboard, REPORTS, "Resync").await;
    dashboard.wait_for("#token-dialog[open]", "Resync reports").await;
    page.click("#token-cancel").await;
    dashboard.wait_until_hidden("#token-dialog").await;
    dashboard.assert_clean_but_for("status of 401");
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn a_refresh_that_moves_the_rows_does_not_lose_a_click() {
    let (a, b, dashboard) = open_with_commands().await;
    // From the press on, the status has a problem, which pushes the rows down, and an estimate.
    let change_on_press = "document.addEventListener('pointerdown', function change() {
          if (!window.isHit) return;
          document.removeEventListener('pointerdown', change);
          const json = Response.prototype.json;
          Response.prototype.json = async function () {
            const answer = await json.call(this);
            answer.health?.problems.push({ what: 'a', problem: 'new fault', remedy: 'b', blocks_readiness: false });
            for (const entry of answer.subscriptions ?? []) Object.assign(entry, { percent_complete: 42.9, seconds_remaining: 252 });
            window.changed = true;
            return answer;
          };
        })";
    dashboard.page().evaluate(change_on_press).await;
    let changed = dashboard.wait_until("a changed status", "window.changed === true");
    dashboard.page().click_slowly(&format!("{METERS} [data-slot=pause]"), changed).await;
    dashboard.wait_for("#token-dialog[open]", "Pause meters").await;
    dashboard.wait_for("#problems", "new fault").await;
    dashboard.wait_for(METERS, "42.9 % 4 min 12 s left").await;
    dashboard.assert_clean();
    finish(a, b).await;
}
