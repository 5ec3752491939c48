//! The object browser.

use testkit::Look;

use super::page::Dashboard;
use common::buckets::{Kind, bucket_pair, put};
use common::{SOON, finish, start};

const TOKEN: &str = "correct-horse-battery-staple";
const EVIL: &str = "<img src=x onerror=alert(1)>";
const TABLE: &str = "#objects table";

/// Records what the page saves.
const SAVED: &str = r"
    const blobs = new Map(), create = URL.createObjectURL;
    URL.createObjectURL = (blob) => { const url = create(blob); blobs.set(url, blob); return url; };
    HTMLAnchorElement.prototype.click = async function () {
      const blob = blobs.get(this.href);
      window.saved = [this.download, blob.type, await blob.text()].join('|');
    };
";

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn objects_are_browsed_as_text_and_downloaded_with_the_token() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    b.rhio.rewrite_config(|config| {
        config.subscribe_bucket_options.push((0, "fetch: on_demand".into()));
        config.extra = format!("api: {{ token: {TOKEN} }}");
    });
    let page_content = "<script>window.owned = true</script>";
    put(&a, "out", &format!("{EVIL}/{EVIL}.html"), page_content).await;
    for number in 0..55 {
        put(&a, "out", &format!("parts/{number:02}.csv"), "1,2").await;
    }
    start(&mut a, &mut b).await;
    testkit::eventually!(SOON, "the catalog", b.rhio.get("/api/v1/catalog").await.json()["objects"][55].is_object());
    let dashboard = Dashboard::open_with(&b, Look::DESK, SAVED).await;
    let (page, author) = (dashboard.page(), &a.rhio.public_key()[..8]);
    let click = async |selector: &str, shown: &str| {
        page.click(&format!("#objects {selector}")).await;
        dashboard.wait_for(TABLE, shown).await
    };

    click("[data-slot=start]", &format!("{author}/out")).await;
    click("[data-slot=open]", &format!("{EVIL}/")).await;
    assert!(!click("tbody:last-child [data-slot=open]", "49.csv").await.contains("50.csv"));
    assert!(!click("[data-slot=next]", "54.csv").await.contains("49.csv"));
    dashboard.picture("objects").await;
    click("[data-slot=previous]", "00.csv").await;
    click(".crumbs li:nth-child(2) button", "parts/").await;

    page.click("#objects [data-slot=glob]").await;
    page.type_text("*7.csv").await;
    page.press("Enter").await;
    assert_eq!(dashboard.wait_for(TABLE, "parts/47.csv").await.matches(".csv").count(), 5);
    click(".crumbs li:nth-child(2) button", EVIL).await;
    let row = click("[data-slot=open]", &format!("{EVIL}.html")).await;
    for fact in [&blake3::hash(page_content.as_bytes()).to_string(), "36 B", author, "remote"] {
        assert!(row.contains(fact), "{fact} in {row}");
    }
    dashboard.wait_until("a time", "Boolean(document.querySelector('#objects time').dateTime)").await;
    dashboard.wait_for("#objects .crumbs", EVIL).await;

    page.click("#objects [data-slot=download]").await;
    for (token, place, shown) in
        [("wrong", "#token-error", "invalid API token"), (TOKEN, "#objects .outcome", "Downloaded")]
    {
        dashboard.wait_until("the token field to have the focus", "document.activeElement.id === 'token'").await;
        page.type_text(token).await;
        page.press("Enter").await;
        dashboard.wait_for(place, shown).await;
    }
    dashboard.wait_until("the saved file", "window.saved !== undefined").await;
    assert_eq!(page.evaluate("window.saved").await, format!("{EVIL}.html|application/octet-stream|{page_content}"));
    for look in [Look::DESK, Look::PHONE] {
        page.look(look).await;
        dashboard.assert_fits().await;
    }
    dashboard.picture("objects-phone").await;
    assert_eq!(page.evaluate("document.images.length + document.scripts.length").await, 1);
    assert!(page.requests().iter().all(|url| !url.contains(TOKEN)));
    dashboard.assert_clean_but_for("401");
    finish(a, b).await;
}
