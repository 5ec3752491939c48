//! A cluster's dashboard in a browser.

use std::path::PathBuf;

use testkit::{Chromium, Cluster, Look, Page, eventually};

use common::SOON;

/// Names the folder for screenshots.
const PICTURES: &str = "RHIO_TEST_PICTURES";
/// Prefix of the browser's error for a failed request.
const UNREACHABLE: &str = "net::ERR_";

/// The dashboard of one cluster.
pub struct Dashboard {
    page: Page,
    origin: String,
    // Last, so that it is dropped last.
    _chromium: Chromium,
}

impl Dashboard {
    /// Opens the dashboard and waits until it shows a status.
    pub async fn open(cluster: &Cluster, look: Look) -> Self {
        Self::open_with(cluster, look, "").await
    }

    /// Like `open`, with a script that runs before the page's own.
    pub async fn open_with(cluster: &Cluster, look: Look, script: &str) -> Self {
        let dashboard = Self::load(&cluster.rhio.http_url(), look, script).await;
        eventually!(SOON, "the page to be live", dashboard.text("#live").await == "live");
        dashboard
    }

    /// Opens it without waiting for a status.
    pub async fn load(url: &str, look: Look, script: &str) -> Self {
        let chromium = Chromium::start().await;
        let origin = format!("{url}/");
        let page = chromium.open_with(&origin, look, script).await;
        Self { page, origin, _chromium: chromium }
    }

    pub fn page(&self) -> &Page {
        &self.page
    }

    /// The visible text of an element, in one line; empty when there is no such element.
    pub async fn text(&self, selector: &str) -> String {
        let text = self.page.text(selector).await.unwrap_or_default();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Waits until an element's text contains this substring, and returns the text.
    pub async fn wait_for(&self, selector: &str, words: &str) -> String {
        eventually!(SOON, format!("{words:?} in {selector}"), {
            let text = self.text(selector).await;
            if text.contains(words) { Ok(text) } else { Err(text) }
        })
    }

    /// Waits until a JavaScript expression is true.
    pub async fn wait_until(&self, what: &str, expression: &str) {
        eventually!(SOON, what, {
            let value = self.page.evaluate(expression).await;
            if value == true { Ok(()) } else { Err(value) }
        });
    }

    /// Waits until an element exists and takes no space.
    pub async fn wait_until_hidden(&self, selector: &str) {
        let hidden = format!("document.querySelector('{selector}').getClientRects().length === 0");
        self.wait_until(&format!("{selector} to be hidden"), &hidden).await;
    }

    /// How often the page has requested the status.
    pub fn polls(&self) -> usize {
        self.page.requests().iter().filter(|url| url.ends_with("/api/v1/status")).count()
    }

    /// Waits until the page has shown a status that it requested after this call.
    pub async fn wait_for_refresh(&self) {
        let before = self.polls();
        eventually!(SOON, "a refresh", self.polls() >= before + 2);
    }

    /// The number at the beginning of an element's text.
    pub async fn number(&self, selector: &str) -> u64 {
        let text = self.text(selector).await;
        let digits: String =
            text.chars().take_while(|c| c.is_ascii_digit() || *c == ',').filter(|c| *c != ',').collect();
        digits.parse().unwrap_or_else(|_| panic!("{text:?} in {selector} begins with no number"))
    }

    /// Saves a screenshot, if enabled.
    pub async fn picture(&self, name: &str) {
        if let Some(folder) = std::env::var_os(PICTURES) {
            std::fs::create_dir_all(&folder).expect("the folder for pictures can be made");
            self.page.screenshot(&PathBuf::from(folder).join(format!("{name}.png"))).await;
        }
    }

    /// Nothing is wider than the window.
    pub async fn assert_fits(&self) {
        let over = "document.documentElement.scrollWidth - document.documentElement.clientWidth";
        assert_eq!(self.page.evaluate(over).await, 0, "the page is wider than its window");
    }

    /// Asserts that the page logged no errors and sent requests only to its own node.
    pub fn assert_clean(&self) {
        assert_eq!(self.page.errors(), Vec::<String>::new());
        self.assert_own_origin();
    }

    /// Like `assert_clean`, but allows failed requests to a node that was down.
    pub fn assert_clean_but_for_silence(&self) {
        self.assert_clean_but_for(UNREACHABLE);
    }

    /// Like `assert_clean`, but allows errors that contain `expected`.
    pub fn assert_clean_but_for(&self, expected: &str) {
        let others = self.page.errors().into_iter().filter(|error| !error.contains(expected));
        assert_eq!(others.collect::<Vec<_>>(), Vec::<String>::new());
        self.assert_own_origin();
    }

    fn assert_own_origin(&self) {
        let requests = self.page.requests();
        assert!(requests.iter().any(|url| url.ends_with("/api/v1/status")), "{requests:?}");
        let foreign = requests.iter().filter(|url| !url.starts_with(&self.origin) && !url.starts_with("data:"));
        assert_eq!(foreign.collect::<Vec<_>>(), Vec::<&String>::new());
    }
}
