//! `rhio status` after a mistake in the running daemon's configuration file.

use common::SOON;
use serde_json::Value;
use testkit::eventually;

use crate::operate::cli::{err, out};
use crate::operate::secure::{TOKEN, secured};

#[tokio::test]
async fn status_shows_the_error_and_the_running_daemon() {
    let mut a = secured(None).await;
    a.rhio.allow_event("config_reload_failed");
    a.start().await;
    eventually!(SOON, "readiness", a.rhio.cli(&["status", "--nats"]).await.status.success());
    let valid = std::fs::read_to_string(a.rhio.config_path()).unwrap();
    let key = a.rhio.public_key();
    for invalid in [
        format!("{valid}\nsubscibe: {{}}\n"),
        format!("{valid}\nforwarding: [\n"),
        format!("name berlin\n{valid}"),
        valid.replace("http_bind_port", "http_bind_prot"),
        valid.replace("require_token", "require_tokn"),
        valid.replace("api: {", "api: {{"),
        valid.replace("endpoint", "endpont"),
    ] {
        a.rhio.write_config_text(&invalid);
        let shown = a.rhio.cli(&["status"]).await;
        assert!(shown.status.code() == Some(2) && out(&shown).contains(&key), "{invalid}: {shown:?}");
        assert!(err(&shown).contains("config.yaml:") && err(&shown).contains("still running"), "{shown:?}");
        assert!(!format!("{shown:?}").contains(TOKEN));
        let json: Value = serde_json::from_slice(&a.rhio.cli(&["status", "--json"]).await.stdout).unwrap();
        assert!(json["public_key"] == key && json["error"].is_string(), "{json}");
    }
    a.rhio.terminate().await;
    let stopped = a.rhio.cli(&["status"]).await;
    assert!(stopped.status.code() == Some(2) && !err(&stopped).contains("still running"), "{stopped:?}");
    a.rhio.write_config_text(&valid);
    assert!(err(&a.rhio.cli(&["status"]).await).contains("the configuration was read from"));
}
