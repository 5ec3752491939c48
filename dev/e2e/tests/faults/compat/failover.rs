//! `create`, `consumers`, `promote` and `verify` with a released peer. 0.4 introduced them.

use common::admin::{holds, send};
use common::buckets::Kind;
use common::failover::{app, drills, runbook};
use common::{SOON, finish, start, waits_with};
use testkit::eventually;

use crate::compat::versions::{Version, cluster, install, with_release};

with_release!(v0_2, V0_2, an_old_author_replicates_and_its_missing_capability_is_named);
with_release!(v0_3, V0_3, an_old_author_replicates_and_its_missing_capability_is_named);
with_release!(
    v0_4,
    V0_4,
    an_upgraded_primary_follows_its_successor_after_a_forced_move,
    an_application_moves_to_an_upgraded_site_and_back,
    an_old_node_refuses_to_move_one_consumer
);
with_release!(
    v0_5,
    V0_5,
    an_upgraded_primary_follows_its_successor_after_a_forced_move,
    an_application_moves_to_an_upgraded_site_and_back
);

async fn an_upgraded_primary_follows_its_successor_after_a_forced_move(version: Version) {
    let (new, old) =
        tokio::join!(cluster("new", Kind::Folder, Version::Current), cluster("old", Kind::Folder, version));
    drills::primary_killed(new, old).await;
}

async fn an_application_moves_to_an_upgraded_site_and_back(version: Version) {
    let (old, new) =
        tokio::join!(cluster("old", Kind::Folder, version), cluster("new", Kind::Folder, Version::Current));
    drills::planned(old, new).await;
}

async fn an_old_node_refuses_to_move_one_consumer(version: Version) {
    let (mut primary, mut standby) =
        tokio::join!(cluster("primary", Kind::Folder, version), cluster("standby", Kind::Folder, version));
    runbook::set_up(&mut primary, &mut standby).await;
    for site in [&mut primary, &mut standby] {
        site.rhio.rewrite_config(|config| config.extra.push_str("\napi: { token: sesame-0123456789 }\n"));
    }
    app::declare(&primary).await;
    start(&mut primary, &mut standby).await;
    for (site, command, role) in [(&mut primary, "demote", "local"), (&mut standby, "promote", "following")] {
        runbook::wait_for_role(&site.rhio, role, None).await;
        install(site, Version::Current);
        for transport in ["--nats".to_owned(), format!("--url={}", site.rhio.http_url())] {
            let output = site.rhio.cli(&[command, "orders", "--consumer", "billing", &transport]).await;
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains("too old"), "{output:?}");
        }
        runbook::wait_for_role(&site.rhio, role, None).await;
    }
    finish(primary, standby).await;
}

async fn an_old_author_replicates_and_its_missing_capability_is_named(version: Version) {
    let (mut old, mut new) =
        tokio::join!(cluster("old", Kind::Folder, version), cluster("new", Kind::Folder, Version::Current));
    testkit::link(&mut old, &mut new);
    old.create_stream("S", &["s.>"]).await;
    old.publish("s.>", "S");
    let key = old.rhio.public_key();
    let entry = format!("subject: 's.>', stream: S, public_key: '{key}', create: true, consumers: ['*']");
    new.rhio.config.extra = format!("subscribe: {{ nats_subjects: [{{ {entry} }}] }}");
    new.rhio.allow_event("peer-lacks-feature");
    send(&old, 0..3).await;
    start(&mut old, &mut new).await;
    waits_with(&new, "peer-lacks-feature", "pgrade").await;

    new.create_stream("S", &["s.>"]).await;
    holds(&new, 0..3).await;
    eventually!(SOON, "health to say why no consumer follows", {
        let problems = new.rhio.get("/api/v1/status").await.json()["health"]["problems"].to_string();
        if problems.contains("peer-lacks-feature") { Ok(()) } else { Err(problems) }
    });
    for command in ["verify", "promote"] {
        let output = new.rhio.cli(&[command, "S", "--json"]).await;
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("stream-describe"), "{output:?}");
    }

    send(&old, 3..4).await;
    holds(&new, 0..4).await;
    // The old node would have logged a protocol violation for any new frame.
    finish(old, new).await;
}
