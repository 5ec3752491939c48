//! Hostile names in the dashboard.

use testkit::Look;

use super::healthy::idle;
use super::page::Dashboard;
use common::buckets::{Kind, content, linked};
use common::finish;
use common::start;

const EVIL: &str = "<img src=x onerror=alert(1)>";

/// Puts the evil name into every text that the node does not choose itself, before the page sees it.
const POISON: &str = r#"
    window.alert = () => { window.owned = true; };
    const evil = '<img src=x onerror=alert(1)><script>alert(2)</script>"\'>&amp;{{7*7}}\u202e\u0007';
    const poison = (value, key) => {
      if (typeof value === "string") {
        const own = ["id", "kind", "state", "status", "direction", "author", "public_key", "time", "log", "begun", "since", "active"];
        return own.includes(key) || /_at$|_since$|_progress$|_checked$|^started$|^peer$/.test(key) ? value : evil + value;
      }
      if (Array.isArray(value)) return value.map((item) => poison(item, key));
      if (value === null) return /^(last_error|waits_for|remedy|name|label|local_subject|author_name|provider_name|peer_name)$/.test(key) ? evil : value;
      if (typeof value !== "object") return value;
      return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, poison(item, name)]));
    };
    const json = Response.prototype.json;
    Response.prototype.json = async function () {
      const answer = await json.call(this);
      if (!answer.health) return answer;
      answer.commands_enabled = true;
      answer.health.status = "Degraded";
      answer.health.problems.push({ what: "", problem: "", remedy: "", blocks_readiness: true });
      answer.subscriptions[0]?.consumers.push({ name: "billing", role: "following", next_sequence: 1042,
        source_ack_floor: 7, age_seconds: 3, pinned_by: null, active: "source", ready: true, reason: null },
        { name: "audit", role: "local", next_sequence: null, source_ack_floor: null, age_seconds: null, pinned_by: null,
          active: "both", ready: false, reason: "" });
      answer.transfers.push({ direction: "receive", bucket: "", key: "", size: 10, done: 4, bytes_per_second: 1,
        seconds_left: 6, peer: answer.public_key, peer_name: null, begun: answer.time });
      return poison(answer, "");
    };
"#;

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn every_text_is_shown_as_text() {
    let (mut a, mut b) = linked(Kind::Folder, Kind::Folder).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    start(&mut a, &mut b).await;
    let dashboard = Dashboard::open_with(&b, Look::DESK, POISON).await;
    for place in ["#problems", "#subscriptions", "#transfers", "#peers", "#needs", "#node", ".top"] {
        dashboard.wait_for(place, EVIL).await;
    }
    let ready = "following, active at the source, standby ready, next sequence 1,042, position is 3 s old";
    dashboard.wait_for("#subscriptions", ready).await;
    dashboard.wait_for("#subscriptions", &format!("local, active at both sites, standby not ready; {EVIL}")).await;
    // Bidi overrides and invisible characters are escaped.
    dashboard.wait_for("#subscriptions .name", r"\u202e\u0007").await;
    dashboard.page().evaluate("document.querySelectorAll('.toggle').forEach((toggle) => toggle.click())").await;
    dashboard.wait_for("#subscriptions .facts", EVIL).await;
    for look in [Look::DESK, Look::PHONE] {
        dashboard.page().look(look).await;
        dashboard.assert_fits().await;
        dashboard.picture(if look.width > 600 { "hostile" } else { "hostile-phone" }).await;
    }
    dashboard.page().click("#subscriptions [data-slot=pause]").await;
    dashboard.wait_for("#token-title", EVIL).await;
    assert_eq!(dashboard.page().evaluate("document.images.length + document.scripts.length").await, 1);
    assert_eq!(dashboard.page().evaluate("window.owned === undefined").await, true);
    dashboard.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn the_key_of_a_real_object_is_shown_as_text() {
    let (mut a, mut b) = linked(Kind::S3, Kind::S3).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    // The rate, not the machine, decides how long the transfer is shown.
    a.rhio.rewrite_config(|config| config.extra = "network: { max_rate: 2MB/s }".into());
    start(&mut a, &mut b).await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    watch_for(&dashboard, EVIL).await;
    a.s3().bucket("out").put(EVIL, content(1, 10 << 20)).await;
    dashboard.wait_until("the key among the transfers", "window.found === true").await;
    dashboard.wait_for("#subscriptions", "1 object").await;
    dashboard.assert_clean();
    finish(a, b).await;
}

/// Records in the page whether a transfer of this key was shown, however briefly.
async fn watch_for(dashboard: &Dashboard, key: &str) {
    let script = "new MutationObserver(() => {
          for (const name of document.querySelectorAll('#transfers .name')) window.found ||= name.textContent === KEY;
        }).observe(document.querySelector('#transfers'), { subtree: true, childList: true });";
    dashboard.page().evaluate(&script.replace("KEY", &serde_json::Value::from(key).to_string())).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn the_content_security_policy_is_strict() {
    let mut cluster = idle().await;
    cluster.start().await;
    let answer = cluster.rhio.get("/").await;
    let policy = answer.header("content-security-policy").expect("a policy");
    for part in ["default-src 'none'", "script-src 'sha256-", "style-src 'sha256-", "frame-ancestors 'none'"] {
        assert!(policy.contains(part), "{part} in {policy}");
    }
    assert!(!policy.contains("unsafe"), "{policy}");
    let dashboard = Dashboard::open(&cluster, Look::DESK).await;
    dashboard.assert_clean();
    // An injected script does not run, and the browser reports the violation.
    let smuggled = "const script = document.createElement('script'); script.textContent = 'window.owned = true'; \
                    document.body.append(script)";
    dashboard.page().evaluate(smuggled).await;
    assert_eq!(dashboard.page().evaluate("window.owned === undefined").await, true);
    testkit::eventually!(common::SOON, "the browser's error", {
        dashboard.page().errors().iter().any(|error| error.contains("Content Security Policy"))
    });
    cluster.rhio.finish().await;
}
