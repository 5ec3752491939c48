//! One page in a Chromium.

use std::path::Path;
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::wire::Wire;

const LOADED_WITHIN: Duration = Duration::from_secs(30);

/// Viewport and colour scheme.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// The window's width in CSS pixels.
    pub width: u32,
    /// Its height.
    pub height: u32,
    /// Whether the dark colour scheme is preferred.
    pub dark: bool,
}

impl Look {
    /// A desktop window.
    pub const DESK: Self = Self { width: 1280, height: 900, dark: false };
    /// A phone screen.
    pub const PHONE: Self = Self { width: 390, height: 844, dark: false };

    /// The same viewport with the dark colour scheme.
    pub const fn dark(self) -> Self {
        Self { dark: true, ..self }
    }
}

/// An open page. Its methods panic on failure.
#[derive(Debug)]
pub struct Page {
    wire: Wire,
    session: String,
}

impl Page {
    pub(super) async fn open(wire: &Wire, url: &str, look: Look, script: &str) -> Self {
        let browser = async |method: &str, params: Value| {
            wire.call(None, method, params).await.unwrap_or_else(|e| panic!("{e:#}"))
        };
        let context = browser("Target.createBrowserContext", json!({})).await["browserContextId"].take();
        let target = json!({ "url": "about:blank", "browserContextId": context });
        let target = browser("Target.createTarget", target).await["targetId"].take();
        let attached = browser("Target.attachToTarget", json!({ "targetId": target, "flatten": true })).await;
        let session = attached["sessionId"].as_str().expect("a session").to_owned();
        let page = Self { wire: wire.clone(), session };
        for domain in ["Page", "Runtime", "Log", "Network"] {
            page.call(&format!("{domain}.enable"), json!({})).await;
        }
        if url.starts_with("https://127.0.0.1:") {
            // A test's own CA is not in the browser's store.
            page.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true })).await;
        }
        page.look(look).await;
        if !script.is_empty() {
            page.call("Page.addScriptToEvaluateOnNewDocument", json!({ "source": script })).await;
        }
        let gone = page.call("Page.navigate", json!({ "url": url })).await;
        assert!(gone.get("errorText").is_none(), "{url} can't be opened: {gone}");
        crate::eventually!(
            LOADED_WITHIN,
            format!("{url} to be loaded"),
            page.events_of("Page.loadEventFired").len() == 1
        );
        page
    }

    async fn call(&self, method: &str, params: Value) -> Value {
        self.wire.call(Some(&self.session), method, params).await.unwrap_or_else(|e| panic!("{e:#}"))
    }

    /// The parameters of all events of this name so far.
    fn events_of(&self, method: &str) -> Vec<Value> {
        let events = self.wire.events(&self.session).into_iter();
        events.filter(|event| event["method"] == method).map(|mut event| event["params"].take()).collect()
    }

    /// Changes the viewport and colour scheme.
    pub async fn look(&self, look: Look) {
        let Look { width, height, dark } = look;
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600 });
        self.call("Emulation.setDeviceMetricsOverride", metrics).await;
        let scheme = json!({ "name": "prefers-color-scheme", "value": if dark { "dark" } else { "light" } });
        self.call("Emulation.setEmulatedMedia", json!({ "features": [scheme] })).await;
    }

    /// The value of an expression in the page, which may be a promise.
    pub async fn evaluate(&self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let mut answer = self.call("Runtime.evaluate", params).await;
        assert!(answer.get("exceptionDetails").is_none(), "{expression} throws {answer}");
        answer["result"]["value"].take()
    }

    /// The visible text of the first element that matches; `None` if none does.
    pub async fn text(&self, selector: &str) -> Option<String> {
        let expression = format!("document.querySelector({})?.innerText", json!(selector));
        self.evaluate(&expression).await.as_str().map(str::to_owned)
    }

    /// Presses a key such as `Tab` or `Enter`.
    pub async fn press(&self, key: &str) {
        let code = match key {
            "Tab" => 9,
            "Enter" => 13,
            _ => panic!("{key} is not a key that is known here"),
        };
        let mut event = json!({ "type": "keyDown", "key": key, "code": key, "windowsVirtualKeyCode": code });
        if key == "Enter" {
            event["text"] = "\r".into();
        }
        self.call("Input.dispatchKeyEvent", event.clone()).await;
        event["type"] = "keyUp".into();
        self.call("Input.dispatchKeyEvent", event).await;
    }

    /// Types into the element that has the focus.
    pub async fn type_text(&self, text: &str) {
        self.call("Input.insertText", json!({ "text": text })).await;
    }

    /// Clicks the middle of an element with the mouse.
    pub async fn click(&self, selector: &str) {
        self.click_slowly(selector, async {}).await;
    }

    /// Like `click`, with the button held until `meanwhile` ends. The mouse does not follow an element that moves.
    pub async fn click_slowly(&self, selector: &str, meanwhile: impl Future<Output = ()>) {
        const MIDDLE: &str = "(node) => {
            node.scrollIntoView({ block: 'nearest' });
            const box = node.getBoundingClientRect();
            if (!box.width) throw new Error('the element is not visible');
            window.isHit = false;
            document.addEventListener('pointerdown', (event) => { window.isHit = node.contains(event.target); }, { capture: true, once: true });
            return { x: box.x + box.width / 2, y: box.y + box.height / 2, button: 'left', clickCount: 1 };
        }";
        // A refresh can move the element between its measurement and the press.
        let mut event = crate::eventually!(LOADED_WITHIN, format!("a press on {selector}"), {
            let mut event = self.evaluate(&format!("({MIDDLE})(document.querySelector({}))", json!(selector))).await;
            event["type"] = "mousePressed".into();
            self.call("Input.dispatchMouseEvent", event.clone()).await;
            let is_hit = self.evaluate("window.isHit").await == true;
            if !is_hit {
                let release = json!({ "type": "mouseReleased", "x": 0, "y": 0, "button": "left" });
                self.call("Input.dispatchMouseEvent", release).await;
            }
            is_hit.then_some(event)
        });
        meanwhile.await;
        event["type"] = "mouseReleased".into();
        self.call("Input.dispatchMouseEvent", event).await;
    }

    /// Reloads it and waits until it is loaded.
    pub async fn reload(&self) {
        let loads = self.events_of("Page.loadEventFired").len();
        self.call("Page.reload", json!({})).await;
        crate::eventually!(LOADED_WITHIN, "the page to reload", self.events_of("Page.loadEventFired").len() > loads);
    }

    /// Saves a PNG screenshot of the whole page.
    pub async fn screenshot(&self, path: &Path) {
        let answer = self.call("Page.captureScreenshot", json!({ "captureBeyondViewport": true })).await;
        let picture = BASE64.decode(answer["data"].as_str().expect("a picture").as_bytes());
        std::fs::write(path, picture.expect("base64")).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    }

    /// The URL of every request, in order.
    pub fn requests(&self) -> Vec<String> {
        let sent = self.events_of("Network.requestWillBeSent").into_iter();
        sent.filter_map(|event| event["request"]["url"].as_str().map(str::to_owned)).collect()
    }

    /// The page's errors: exceptions, console errors and warnings, and browser reports such as Content Security Policy
    /// violations.
    pub fn errors(&self) -> Vec<String> {
        let exceptions =
            self.events_of("Runtime.exceptionThrown").into_iter().map(|event| event["exceptionDetails"].to_string());
        let logged = self.events_of("Runtime.consoleAPICalled").into_iter();
        let logged = logged.filter(|call| ["error", "warning", "assert"].iter().any(|kind| call["type"] == **kind));
        let noted = self.events_of("Log.entryAdded").into_iter().map(|mut event| event["entry"].take());
        let noted = noted.filter(|entry| entry["level"] == "error" || entry["level"] == "warning");
        exceptions.chain(logged.map(|call| call.to_string())).chain(noted.map(|entry| entry.to_string())).collect()
    }
}
