//! The dashboard: one static page, which gets its data from the API.

use std::sync::LazyLock;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use data_encoding::BASE64;
use sha2::{Digest, Sha256};

const STYLE: &str = include_str!("dashboard/style.css");
/// One script, in this order: the files share their top-level names.
const SCRIPT: &str = concat!(
    include_str!("dashboard/settings.js"),
    include_str!("dashboard/numbers.js"),
    include_str!("dashboard/shell.js"),
    include_str!("dashboard/dom.js"),
    include_str!("dashboard/plots.js"),
    include_str!("dashboard/details.js"),
    include_str!("dashboard/faults.js"),
    include_str!("dashboard/commands.js"),
    include_str!("dashboard/patterns.js"),
    include_str!("dashboard/subscribers.js"),
    include_str!("dashboard/entries.js"),
    include_str!("dashboard/objects.js"),
    include_str!("dashboard/collections.js"),
    include_str!("dashboard/peers.js"),
    include_str!("dashboard/overview.js"),
    include_str!("dashboard/poll.js"),
);

static PAGE: LazyLock<String> = LazyLock::new(|| {
    let page = include_str!("dashboard/index.html").replacen("<style></style>", &format!("<style>{STYLE}</style>"), 1);
    page.replacen("<script></script>", &format!("<script>{SCRIPT}</script>"), 1)
});

pub async fn page() -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, POLICY.as_str()),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    (headers, PAGE.as_str()).into_response()
}

/// Browsers request it even if the page does not link to it.
pub async fn icon() -> Response {
    ([(header::CONTENT_TYPE, "image/svg+xml")], ICON).into_response()
}

const ICON: &str = "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 16 16\"><path d=\"M2 5h9M8 2l3 3-3 3M14 \
                    11H5M8 8l-3 3 3 3\" fill=\"none\" stroke=\"#3b82c4\" stroke-width=\"1.6\"/></svg>";

/// Nothing but the page's own style and script, and requests to this node.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let [style, script] = [STYLE, SCRIPT].map(|text| BASE64.encode(&Sha256::digest(text)));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; script-src 'sha256-{script}'; connect-src 'self'; \
         img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_one_style_and_one_script_and_nothing_from_outside() {
        assert_eq!((PAGE.matches("<style>").count(), PAGE.matches("<script>").count()), (1, 1));
        assert_eq!((PAGE.matches("<style").count(), PAGE.matches("<script").count()), (1, 1));
        for outside in ["http://", "https://", "//cdn", "@import"] {
            let mentions = PAGE.matches(outside).count()
                - PAGE.matches("http://www.w3.org/").count() * usize::from(outside == "http://");
            assert_eq!(mentions, 0, "{outside}");
        }
        assert!(PAGE.contains(STYLE) && PAGE.contains(SCRIPT) && POLICY.contains("sha256-"));
    }
}
