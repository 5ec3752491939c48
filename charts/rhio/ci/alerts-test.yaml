# When each alert fires and when it does not. scripts/chart puts the rendered rules beside it, without annotations, and
# runs `promtool test rules`.
rule_files: ["rules.yaml"]
evaluation_interval: 1m
tests:
  # Prometheus has no target at all.
  - interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: RhioDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", severity: "critical" }
  # The target does not answer.
  - interval: 1m
    input_series:
      - { series: 'up{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '1x5 0x20' }
    alert_rule_test:
      - alertname: RhioDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", severity: "critical" }
  # A restart of two minutes.
  - interval: 1m
    input_series:
      - { series: 'up{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '1x5 0x1 1x20' }
    alert_rule_test:
      - alertname: RhioDown
        eval_time: 15m
        exp_alerts: []
  # Three restarts within half an hour.
  - interval: 1m
    input_series:
      - { series: 'rhio_start_time_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '1x5 2x5 3x5 4x20' }
    alert_rule_test:
      - alertname: RhioRestarting
        eval_time: 25m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", severity: "warning" }
  # One restart.
  - interval: 1m
    input_series:
      - { series: 'rhio_start_time_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '1x5 2x30' }
    alert_rule_test:
      - alertname: RhioRestarting
        eval_time: 25m
        exp_alerts: []
  # Not ready for good.
  - interval: 1m
    input_series:
      - { series: 'rhio_ready{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '1x5 0x20' }
    alert_rule_test:
      - alertname: RhioNotReady
        eval_time: 20m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", severity: "warning" }
  # Not ready for five minutes.
  - interval: 1m
    input_series:
      - { series: 'rhio_ready{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '1x5 0x4 1x20' }
    alert_rule_test:
      - alertname: RhioNotReady
        eval_time: 20m
        exp_alerts: []
  # NATS is gone.
  - interval: 1m
    input_series:
      - { series: 'rhio_nats_connected{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '1x5 0x20' }
    alert_rule_test:
      - alertname: RhioNatsDisconnected
        eval_time: 10m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", severity: "critical" }
  # NATS was restarted.
  - interval: 1m
    input_series:
      - { series: 'rhio_nats_connected{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '1x5 0x0 1x20' }
    alert_rule_test:
      - alertname: RhioNatsDisconnected
        eval_time: 10m
        exp_alerts: []
  # It waits.
  - interval: 1m
    input_series:
      - { series: 'rhio_publication_state{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",state="waiting"}', values: '1x20' }
      - { series: 'rhio_publication_state{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",state="active"}', values: '0x20' }
    alert_rule_test:
      - alertname: RhioPublicationWaiting
        eval_time: 15m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", state: "waiting", severity: "warning" }
  # It is active.
  - interval: 1m
    input_series:
      - { series: 'rhio_publication_state{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",state="waiting"}', values: '0x20' }
      - { series: 'rhio_publication_state{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",state="active"}', values: '1x20' }
    alert_rule_test:
      - alertname: RhioPublicationWaiting
        eval_time: 15m
        exp_alerts: []
  # It waits.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_state{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",state="waiting"}', values: '1x20' }
      - { series: 'rhio_subscription_state{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",state="active"}', values: '0x20' }
    alert_rule_test:
      - alertname: RhioSubscriptionWaiting
        eval_time: 15m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", state: "waiting", severity: "warning" }
  # It is active.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_state{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",state="waiting"}', values: '0x20' }
      - { series: 'rhio_subscription_state{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",state="active"}', values: '1x20' }
    alert_rule_test:
      - alertname: RhioSubscriptionWaiting
        eval_time: 15m
        exp_alerts: []
  # Messages wait and none is sealed.
  - interval: 1m
    input_series:
      - { series: 'rhio_publication_pending_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '5x40' }
      - { series: 'rhio_sealed_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '100x40' }
    alert_rule_test:
      - alertname: RhioPublicationStalled
        eval_time: 30m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", severity: "critical" }
  # There is a backlog, and it moves.
  - interval: 1m
    input_series:
      - { series: 'rhio_publication_pending_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '5x40' }
      - { series: 'rhio_sealed_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '100+10x40' }
    alert_rule_test:
      - alertname: RhioPublicationStalled
        eval_time: 30m
        exp_alerts: []
  # Nothing waits.
  - interval: 1m
    input_series:
      - { series: 'rhio_publication_pending_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '0x40' }
      - { series: 'rhio_sealed_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '100x40' }
    alert_rule_test:
      - alertname: RhioPublicationStalled
        eval_time: 30m
        exp_alerts: []
  # An object waits, and nothing is read from the bucket.
  - interval: 1m
    input_series:
      - { series: 'rhio_publication_pending_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="out"}', values: '1x60' }
      - { series: 'rhio_sealed_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="out"}', values: '3x60' }
      - { series: 'rhio_transfer_bytes_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",direction="import"}', values: '7x60' }
    alert_rule_test:
      - alertname: RhioPublicationStalled
        eval_time: 50m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "bucket", name: "out", local: "out", severity: "critical" }
  # A large object is being read.
  - interval: 1m
    input_series:
      - { series: 'rhio_publication_pending_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="out"}', values: '1x60' }
      - { series: 'rhio_sealed_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="out"}', values: '3x60' }
      - { series: 'rhio_transfer_bytes_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",direction="import"}', values: '7+1000000x60' }
    alert_rule_test:
      - alertname: RhioPublicationStalled
        eval_time: 50m
        exp_alerts: []
  # A message was skipped.
  - interval: 1m
    input_series:
      - { series: 'rhio_unreplicable_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '0x5 1x20' }
    alert_rule_test:
      - alertname: RhioUnreplicableMessages
        eval_time: 15m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", severity: "warning" }
  # The counter begins with the first message that was skipped.
  - interval: 1m
    input_series:
      - { series: 'rhio_unreplicable_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '_x5 1x20' }
    alert_rule_test:
      - alertname: RhioUnreplicableMessages
        eval_time: 15m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", severity: "warning" }
  # One was skipped long ago.
  - interval: 1m
    input_series:
      - { series: 'rhio_unreplicable_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy"}', values: '1x200' }
    alert_rule_test:
      - alertname: RhioUnreplicableMessages
        eval_time: 180m
        exp_alerts: []
  # Ten minutes late for good.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '600x30' }
    alert_rule_test:
      - alertname: RhioSubscriptionLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", severity: "warning" }
  # It catches up.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '600x5 10x30' }
    alert_rule_test:
      - alertname: RhioSubscriptionLagging
        eval_time: 20m
        exp_alerts: []
  # Unknown is not a lag; another alert tells of it.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '600x2 _x30' }
      - { series: 'rhio_subscription_lag_known{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '1x2 0x30' }
    alert_rule_test:
      - alertname: RhioSubscriptionLagging
        eval_time: 30m
        exp_alerts: []
  # The author does not answer.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_known{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '1x2 0x30' }
      - { series: 'rhio_subscription_lag_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '0x2 _x30' }
    alert_rule_test:
      - alertname: RhioSubscriptionLagUnknown
        eval_time: 30m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", severity: "warning" }
  # The author was away for five minutes.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_known{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '1x2 0x4 1x30' }
    alert_rule_test:
      - alertname: RhioSubscriptionLagUnknown
        eval_time: 30m
        exp_alerts: []
  # Messages are missing and none arrives.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '5x40' }
      - { series: 'rhio_applied_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '9x40' }
    alert_rule_test:
      - alertname: RhioSubscriptionStalled
        eval_time: 30m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", severity: "critical" }
  # It lags, and it moves.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '5x40' }
      - { series: 'rhio_applied_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '9+1x40' }
    alert_rule_test:
      - alertname: RhioSubscriptionStalled
        eval_time: 30m
        exp_alerts: []
  # There is nothing to do.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '0x40' }
      - { series: 'rhio_applied_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '9x40' }
    alert_rule_test:
      - alertname: RhioSubscriptionStalled
        eval_time: 30m
        exp_alerts: []
  # An object is missing and nothing is fetched.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_objects{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '1x60' }
      - { series: 'rhio_applied_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '9x60' }
    alert_rule_test:
      - alertname: RhioSubscriptionStalled
        eval_time: 50m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "bucket", name: "out", local: "in", author: "1925c049c2", severity: "critical" }
  # A large object is being fetched.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_objects{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '1x60' }
      - { series: 'rhio_applied_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '9x60' }
      - { series: 'rhio_transfer_bytes_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",direction="receive"}', values: '0+1000000x60' }
    alert_rule_test:
      - alertname: RhioSubscriptionStalled
        eval_time: 50m
        exp_alerts: []
  # A pause silences the lag and stall alerts. They return if nothing moves after the resume.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_paused{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '1x60 0x30' }
      - { series: 'rhio_subscription_lag_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '600x90' }
      - { series: 'rhio_subscription_lag_messages{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '5x90' }
      - { series: 'rhio_applied_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '9x90' }
      - { series: 'rhio_subscription_paused{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '1x90' }
      - { series: 'rhio_subscription_lag_objects{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '1x90' }
      - { series: 'rhio_subscription_lag_known{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '0x90' }
      - { series: 'rhio_applied_messages_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '9x90' }
    alert_rule_test:
      - alertname: RhioSubscriptionLagging
        eval_time: 55m
        exp_alerts: []
      - alertname: RhioSubscriptionLagUnknown
        eval_time: 55m
        exp_alerts: []
      - alertname: RhioSubscriptionStalled
        eval_time: 55m
        exp_alerts: []
      - alertname: RhioSubscriptionPaused
        eval_time: 55m
        exp_alerts: []
      - alertname: RhioSubscriptionLagging
        eval_time: 80m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", severity: "warning" }
      - alertname: RhioSubscriptionStalled
        eval_time: 80m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", severity: "critical" }
  # A forgotten pause.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_paused{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '1x400' }
    alert_rule_test:
      - alertname: RhioSubscriptionPaused
        eval_time: 370m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", severity: "warning" }
  # Every five minutes.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_restarts_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '0+0.2x100' }
    alert_rule_test:
      - alertname: RhioSubscriptionRestarts
        eval_time: 90m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", severity: "warning" }
  # Once.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_restarts_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2"}', values: '0x30 1x100' }
    alert_rule_test:
      - alertname: RhioSubscriptionRestarts
        eval_time: 90m
        exp_alerts: []
  # An operator is asked.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_held_deletes{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '0x5 1x20' }
    alert_rule_test:
      - alertname: RhioMassDeleteHeld
        eval_time: 10m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "bucket", name: "out", local: "in", author: "1925c049c2", severity: "warning" }
  # Nobody is asked.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_held_deletes{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="bucket",name="out",local="in",author="1925c049c2"}', values: '0x20' }
    alert_rule_test:
      - alertname: RhioMassDeleteHeld
        eval_time: 10m
        exp_alerts: []
  # A drill leaves both sites active, until one is demoted.
  - interval: 1m
    input_series:
      - { series: 'rhio_consumers_active{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="s.>",local="S",author="1925c049c2",site="source"}', values: '1x4 0x9 1x9' }
      - { series: 'rhio_consumers_active{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="s.>",local="S",author="1925c049c2",site="both"}', values: '0x4 1x9 0x9' }
      - { series: 'rhio_consumers_active{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="s.>",local="S",author="1925c049c2",site="neither"}', values: '0x24' }
    alert_rule_test:
      - alertname: RhioTwoActiveSites
        eval_time: 4m
        exp_alerts: []
      - alertname: RhioTwoActiveSites
        eval_time: 8m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "s.>", local: "S", author: "1925c049c2", site: "both", severity: "critical" }
      - alertname: RhioNoActiveSite
        eval_time: 14m
        exp_alerts: []
      - alertname: RhioTwoActiveSites
        eval_time: 16m
        exp_alerts: []
  # A planned move takes three minutes. Later, a demotion is not followed by a promotion.
  - interval: 1m
    input_series:
      - { series: 'rhio_consumers_active{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="s.>",local="S",author="1925c049c2",site="neither"}', values: '0x4 1x2 0x6 1x9' }
      - { series: 'rhio_consumers_active{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="s.>",local="S",author="1925c049c2",site="both"}', values: '0x24' }
    alert_rule_test:
      - alertname: RhioNoActiveSite
        eval_time: 7m
        exp_alerts: []
      - alertname: RhioNoActiveSite
        eval_time: 21m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "s.>", local: "S", author: "1925c049c2", site: "neither", severity: "warning" }
      - alertname: RhioTwoActiveSites
        eval_time: 21m
        exp_alerts: []
  # The standby is not ready for five minutes, then for good. After its promotion it has no verdict.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_standby_ready{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="s.>",local="S",author="1925c049c2"}', values: '1x4 0x4 1x4 0x14 stale' }
    alert_rule_test:
      - alertname: RhioStandbyNotReady
        eval_time: 9m
        exp_alerts: []
      - alertname: RhioStandbyNotReady
        eval_time: 26m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "s.>", local: "S", author: "1925c049c2", severity: "warning" }
      - alertname: RhioStandbyNotReady
        eval_time: 31m
        exp_alerts: []
  # Wanted and away.
  - interval: 1m
    input_series:
      - { series: 'rhio_peer_connected{namespace="messaging",service="link-rhio-http",instance="rhio:3000",peer="1925c049c2"}', values: '1x5 0x20' }
      - { series: 'rhio_peer_wanted{namespace="messaging",service="link-rhio-http",instance="rhio:3000",peer="1925c049c2"}', values: '1x30' }
    alert_rule_test:
      - alertname: RhioPeerDisconnected
        eval_time: 20m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", peer: "1925c049c2", severity: "warning" }
  # Away, and nothing is wanted from it.
  - interval: 1m
    input_series:
      - { series: 'rhio_peer_connected{namespace="messaging",service="link-rhio-http",instance="rhio:3000",peer="1925c049c2"}', values: '0x30' }
      - { series: 'rhio_peer_wanted{namespace="messaging",service="link-rhio-http",instance="rhio:3000",peer="1925c049c2"}', values: '0x30' }
    alert_rule_test:
      - alertname: RhioPeerDisconnected
        eval_time: 20m
        exp_alerts: []
  # Twice a minute.
  - interval: 1m
    input_series:
      - { series: 'rhio_peer_connects_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",peer="1925c049c2"}', values: '1+2x60' }
    alert_rule_test:
      - alertname: RhioPeerFlapping
        eval_time: 40m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", peer: "1925c049c2", severity: "warning" }
  # Two reconnects.
  - interval: 1m
    input_series:
      - { series: 'rhio_peer_connects_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",peer="1925c049c2"}', values: '1x10 2x10 3x40' }
    alert_rule_test:
      - alertname: RhioPeerFlapping
        eval_time: 40m
        exp_alerts: []
  # It is refused at every attempt.
  - interval: 1m
    input_series:
      - { series: 'rhio_connections_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",by="peer"}', values: '0+2x60' }
    alert_rule_test:
      - alertname: RhioRefusedByPeer
        eval_time: 40m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", by: "peer", severity: "warning" }
  # Refused for a minute, until the other side had our key.
  - interval: 1m
    input_series:
      - { series: 'rhio_connections_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",by="peer"}', values: '0x5 2x60' }
    alert_rule_test:
      - alertname: RhioRefusedByPeer
        eval_time: 40m
        exp_alerts: []
  # We refuse a stranger.
  - interval: 1m
    input_series:
      - { series: 'rhio_connections_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",by="us"}', values: '0+2x60' }
    alert_rule_test:
      - alertname: RhioRefusedByPeer
        eval_time: 40m
        exp_alerts: []
  # A signature is wrong: at once.
  - interval: 1m
    input_series:
      - { series: 'rhio_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",reason="signature"}', values: '0x5 1x20' }
    alert_rule_test:
      - alertname: RhioVerificationFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", reason: "signature", severity: "critical" }
  # The counter begins with it.
  - interval: 1m
    input_series:
      - { series: 'rhio_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",reason="signature"}', values: '_x5 1x20' }
    alert_rule_test:
      - alertname: RhioVerificationFailed
        eval_time: 8m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", reason: "signature", severity: "critical" }
  # It was an hour ago.
  - interval: 1m
    input_series:
      - { series: 'rhio_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",reason="signature"}', values: '0x5 1x90' }
    alert_rule_test:
      - alertname: RhioVerificationFailed
        eval_time: 70m
        exp_alerts: []
  # Another reason is another alert.
  - interval: 1m
    input_series:
      - { series: 'rhio_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",reason="order"}', values: '0+1x20' }
    alert_rule_test:
      - alertname: RhioVerificationFailed
        eval_time: 15m
        exp_alerts: []
  # An author has contradicted itself.
  - interval: 1m
    input_series:
      - { series: 'rhio_forks{namespace="messaging",service="link-rhio-http",instance="rhio:3000"}', values: '0x5 1x20' }
    alert_rule_test:
      - alertname: RhioAuthorForked
        eval_time: 4m
        exp_alerts: []
      - alertname: RhioAuthorForked
        eval_time: 6m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", severity: "critical" }
  # Refused again and again.
  - interval: 1m
    input_series:
      - { series: 'rhio_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",reason="order"}', values: '0+1x20' }
    alert_rule_test:
      - alertname: RhioPeerBreaksProtocol
        eval_time: 15m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", kind: "subject", name: "energy.>", local: "energy", author: "1925c049c2", reason: "order", severity: "warning" }
  # Nothing is refused.
  - interval: 1m
    input_series:
      - { series: 'rhio_refused_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",kind="subject",name="energy.>",local="energy",author="1925c049c2",reason="order"}', values: '0x20' }
    alert_rule_test:
      - alertname: RhioPeerBreaksProtocol
        eval_time: 15m
        exp_alerts: []
  # One a minute.
  - interval: 1m
    input_series:
      - { series: 'rhio_transfers_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",direction="receive",outcome="failed"}', values: '0+1x60' }
    alert_rule_test:
      - alertname: RhioTransfersFailing
        eval_time: 45m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", direction: "receive", outcome: "failed", severity: "warning" }
  # Two in all.
  - interval: 1m
    input_series:
      - { series: 'rhio_transfers_total{namespace="messaging",service="link-rhio-http",instance="rhio:3000",direction="receive",outcome="failed"}', values: '0x10 2x60' }
    alert_rule_test:
      - alertname: RhioTransfersFailing
        eval_time: 45m
        exp_alerts: []
  # rhio does not run with its configuration file, then the cause is gone.
  - interval: 1m
    input_series:
      - { series: 'rhio_problems{namespace="messaging",service="link-rhio-http",instance="rhio:3000",code="config-reload-refused"}', values: '1x9 stale' }
    alert_rule_test:
      - alertname: RhioConfigNotApplied
        eval_time: 7m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", code: "config-reload-refused", severity: "warning" }
      - alertname: RhioConfigNotApplied
        eval_time: 12m
        exp_alerts: []
  # A peer's clock is behind, on a link that drops. Then it is corrected.
  - interval: 1m
    input_series:
      - { series: 'rhio_peer_clock_skew_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",peer="0123456789"}', values: '-30x3 stale _ -30x3 stale _ -30x3 0x9' }
    alert_rule_test:
      - alertname: RhioClockSkew
        eval_time: 12m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", peer: "0123456789", severity: "warning" }
      - alertname: RhioClockSkew
        eval_time: 17m
        exp_alerts: []
  # The clocks differ by a second.
  - interval: 1m
    input_series:
      - { series: 'rhio_peer_clock_skew_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",peer="0123456789"}', values: '1x20' }
    alert_rule_test:
      - alertname: RhioClockSkew
        eval_time: 15m
        exp_alerts: []
  # A value has a future timestamp, then its key is written again.
  - interval: 1m
    input_series:
      - { series: 'rhio_problems{namespace="messaging",service="link-rhio-http",instance="rhio:3000",code="value-from-future"}', values: '1x9 stale' }
    alert_rule_test:
      - alertname: RhioValueFromFuture
        eval_time: 7m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", code: "value-from-future", severity: "warning" }
      - alertname: RhioValueFromFuture
        eval_time: 12m
        exp_alerts: []
  # A certificate for one hour expires, and is then renewed.
  - interval: 1m
    input_series:
      - { series: 'rhio_certificate_start_timestamp_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",certificate="api.tls"}', values: '0x69 4200x20' }
      - { series: 'rhio_certificate_expiry_timestamp_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",certificate="api.tls"}', values: '3600x69 7800x20' }
    alert_rule_test:
      - alertname: RhioCertificateExpiring
        eval_time: 45m
        exp_alerts: []
      - alertname: RhioCertificateExpiring
        eval_time: 55m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", certificate: "api.tls", severity: "warning" }
      - alertname: RhioCertificateExpired
        eval_time: 55m
        exp_alerts: []
      - alertname: RhioCertificateExpiring
        eval_time: 65m
        exp_alerts: []
      - alertname: RhioCertificateExpired
        eval_time: 65m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", certificate: "api.tls", severity: "critical" }
      - alertname: RhioCertificateExpired
        eval_time: 75m
        exp_alerts: []
  # A certificate for a year has 14 days and 10 minutes left.
  - interval: 1m
    input_series:
      - { series: 'rhio_certificate_start_timestamp_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",certificate="api.tls"}', values: '-30000000x20' }
      - { series: 'rhio_certificate_expiry_timestamp_seconds{namespace="messaging",service="link-rhio-http",instance="rhio:3000",certificate="api.tls"}', values: '1210200x20' }
    alert_rule_test:
      - alertname: RhioCertificateExpiring
        eval_time: 9m
        exp_alerts: []
      - alertname: RhioCertificateExpiring
        eval_time: 15m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", certificate: "api.tls", severity: "warning" }
  # Messages were lost before they were replicated, then the cause is gone.
  - interval: 1m
    input_series:
      - { series: 'rhio_problems{namespace="messaging",service="link-rhio-http",instance="rhio:3000",code="messages-lost"}', values: '1x4 stale' }
    alert_rule_test:
      - alertname: RhioMessagesLost
        eval_time: 2m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", code: "messages-lost", severity: "critical" }
      - alertname: RhioMessagesLost
        eval_time: 7m
        exp_alerts: []
  # Objects are not replicated, then the cause is gone.
  - interval: 1m
    input_series:
      - { series: 'rhio_problems{namespace="messaging",service="link-rhio-http",instance="rhio:3000",code="object-key-taken"}', values: '1x14 stale' }
    alert_rule_test:
      - alertname: RhioObjectsBlocked
        eval_time: 12m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", code: "object-key-taken", severity: "warning" }
      - alertname: RhioObjectsBlocked
        eval_time: 17m
        exp_alerts: []
  # rhio has been degraded for half an hour, then the cause is gone.
  - interval: 1m
    input_series:
      - { series: 'rhio_health{namespace="messaging",service="link-rhio-http",instance="rhio:3000",status="Degraded"}', values: '1x34 0x10' }
    alert_rule_test:
      - alertname: RhioDegraded
        eval_time: 32m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "rhio:3000", status: "Degraded", severity: "warning" }
      - alertname: RhioDegraded
        eval_time: 37m
        exp_alerts: []
  # One of two replicas goes down.
  - interval: 1m
    input_series:
      - { series: 'up{namespace="messaging",service="link-rhio-http",instance="a:3000"}', values: '1x30' }
      - { series: 'up{namespace="messaging",service="link-rhio-http",instance="b:3000"}', values: '1x5 0x25' }
    alert_rule_test:
      - alertname: RhioDown
        eval_time: 20m
        exp_alerts: []
      - alertname: RhioReplicaDown
        eval_time: 8m
        exp_alerts: []
      - alertname: RhioReplicaDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "b:3000", severity: "warning" }
  # A failover with a short gap, then no leader, then two.
  - interval: 1m
    input_series:
      - { series: 'rhio_node_info{namespace="messaging",service="link-rhio-http",instance="a:3000",peer="0123456789"}', values: '1x30' }
      - { series: 'rhio_node_info{namespace="messaging",service="link-rhio-http",instance="b:3000",peer="0123456789"}', values: '1x30' }
      - { series: 'rhio_ha_leader{namespace="messaging",service="link-rhio-http",instance="a:3000"}', values: '1x4 0x14 1x10' }
      - { series: 'rhio_ha_leader{namespace="messaging",service="link-rhio-http",instance="b:3000"}', values: '0x5 1x3 0x9 1x10' }
    alert_rule_test:
      - alertname: RhioNoLeader
        eval_time: 5m
        exp_alerts: []
      - alertname: RhioNoLeader
        eval_time: 9m
        exp_alerts: []
      - alertname: RhioMultipleLeaders
        eval_time: 9m
        exp_alerts: []
      - alertname: RhioNoLeader
        eval_time: 15m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", peer: "0123456789", severity: "critical" }
      - alertname: RhioNoLeader
        eval_time: 25m
        exp_alerts: []
      - alertname: RhioMultipleLeaders
        eval_time: 25m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", peer: "0123456789", severity: "critical" }
  # Two nodes with one leader each. That of the second is of a release without the metric.
  - interval: 1m
    input_series:
      - { series: 'rhio_node_info{namespace="messaging",service="link-rhio-http",instance="a:3000",peer="0123456789"}', values: '1x30' }
      - { series: 'rhio_node_info{namespace="messaging",service="link-rhio-http",instance="b:3000",peer="9876543210"}', values: '1x30' }
      - { series: 'rhio_node_info{namespace="messaging",service="link-rhio-http",instance="c:3000",peer="9876543210"}', values: '1x30' }
      - { series: 'rhio_ha_leader{namespace="messaging",service="link-rhio-http",instance="a:3000"}', values: '1x30' }
      - { series: 'rhio_ha_leader{namespace="messaging",service="link-rhio-http",instance="c:3000"}', values: '0x30' }
    alert_rule_test:
      - alertname: RhioNoLeader
        eval_time: 20m
        exp_alerts: []
      - alertname: RhioMultipleLeaders
        eval_time: 20m
        exp_alerts: []
  # A standby loses NATS, and later its leader steps down.
  - interval: 1m
    input_series:
      - { series: 'rhio_ha_leader{namespace="messaging",service="link-rhio-http",instance="a:3000"}', values: '1x14 0x15' }
      - { series: 'rhio_ha_leader{namespace="messaging",service="link-rhio-http",instance="b:3000"}', values: '0x30' }
      - { series: 'rhio_nats_connected{namespace="messaging",service="link-rhio-http",instance="a:3000"}', values: '1x30' }
      - { series: 'rhio_nats_connected{namespace="messaging",service="link-rhio-http",instance="b:3000"}', values: '0x30' }
    alert_rule_test:
      - alertname: RhioNatsDisconnected
        eval_time: 10m
        exp_alerts: []
      - alertname: RhioNatsDisconnected
        eval_time: 25m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "b:3000", severity: "critical" }
  # The leader of a paused subscription steps down.
  - interval: 1m
    input_series:
      - { series: 'rhio_subscription_lag_messages{namespace="messaging",service="link-rhio-http",instance="a:3000",kind="subject",name="s.>",local="S",author="abcdef0123"}', values: '5x20 stale' }
      - { series: 'rhio_applied_messages_total{namespace="messaging",service="link-rhio-http",instance="a:3000",kind="subject",name="s.>",local="S",author="abcdef0123"}', values: '7x20 stale' }
      - { series: 'rhio_subscription_paused{namespace="messaging",service="link-rhio-http",instance="a:3000",kind="subject",name="s.>",local="S",author="abcdef0123"}', values: '1x20 stale' }
    alert_rule_test:
      - alertname: RhioSubscriptionStalled
        eval_time: 27m
        exp_alerts: []
  # A collection grows towards its limit. Another has no limit.
  - interval: 1m
    input_series:
      - { series: 'rhio_collection_history_bytes{namespace="messaging",service="link-rhio-http",instance="a:3000",collection="users"}', values: '600+10x30' }
      - { series: 'rhio_collection_history_max_bytes{namespace="messaging",service="link-rhio-http",instance="a:3000",collection="users"}', values: '1000x30' }
      - { series: 'rhio_collection_history_subjects{namespace="messaging",service="link-rhio-http",instance="a:3000",collection="users"}', values: '3000000+100000x30' }
      - { series: 'rhio_collection_history_bytes{namespace="messaging",service="link-rhio-http",instance="a:3000",collection="other"}', values: '9000x30' }
    alert_rule_test:
      - alertname: RhioCollectionNearLimit
        eval_time: 20m
        exp_alerts: []
      - alertname: RhioCollectionNearLimit
        eval_time: 28m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "a:3000", collection: "users", severity: "warning" }
      - alertname: RhioCollectionManySubjects
        eval_time: 20m
        exp_alerts: []
      - alertname: RhioCollectionManySubjects
        eval_time: 28m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "a:3000", collection: "users", severity: "warning" }

  - interval: 1m
    input_series:
      - { series: 'rhio_index_bytes{namespace="messaging",service="link-rhio-http",instance="a:3000",location="disk"}', values: '4000000000x40' }
      - { series: 'rhio_index_bytes{namespace="messaging",service="link-rhio-http",instance="a:3000",location="memory"}', values: '0x19 1000000x20' }
    alert_rule_test:
      - alertname: RhioIndexInMemory
        eval_time: 30m
        exp_alerts: []
      - alertname: RhioIndexInMemory
        eval_time: 38m
        exp_alerts:
          - exp_labels: { namespace: "messaging", service: "link-rhio-http", instance: "a:3000", location: "memory", severity: "warning" }
