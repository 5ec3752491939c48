# The alerts of the PrometheusRule. The template puts the selector of the release's series in place of SELECTOR and
# prometheusRule.lagSeconds in place of LAG_SECONDS, and adds runbook_url.
#
# A series that is absent is unknown, never zero: see docs/metrics.md. Where a counter may begin with its first event,
# "or (… unless … offset …)" catches that event, which increase() does not see.
#
# Every alert has tests in ci/alerts-test.yaml.

# ---- The node ---------------------------------------------------------------------------------------------------------

- alert: RhioDown
  expr: absent(up{SELECTOR}) or up{SELECTOR} == 0
  for: 5m
  labels: { severity: critical }
  annotations:
    summary: rhio does not answer
    description: >-
      Prometheus has reached no rhio in {{ $labels.namespace }} for five minutes. Nothing is replicated from or to this
      cluster while it is down, and nothing else here can tell how far behind it is.

- alert: RhioRestarting
  expr: changes(rhio_start_time_seconds{SELECTOR}[30m]) > 2
  labels: { severity: warning }
  annotations:
    summary: rhio restarts again and again
    description: >-
      {{ $labels.instance }} has started {{ $value }} times anew within half an hour. Nothing is lost by it, but it
      should not happen: look at the last lines of the previous container and at its memory limit.

- alert: RhioNotReady
  expr: rhio_ready{SELECTOR} == 0
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: rhio is not ready
    description: >-
      {{ $labels.instance }} has not been ready for ten minutes: NATS, the state stream, the network, or a stream or a
      bucket of its configuration can't be reached. /readyz names which, and so does rhio_check_ok == 0.

- alert: RhioNatsDisconnected
  expr: rhio_nats_connected{SELECTOR} == 0
  for: 2m
  labels: { severity: critical }
  annotations:
    summary: rhio has no connection with its NATS
    description: >-
      {{ $labels.instance }} has had no connection with the local NATS for two minutes. Nothing is replicated until it
      is back; then rhio goes on by itself.

- alert: RhioConfigNotApplied
  expr: rhio_problems{SELECTOR,code=~"config-.*"} > 0
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: rhio does not run with its configuration file
    description: >-
      {{ $labels.instance }} has refused a reload, or changed keys wait for a restart ({{ $labels.code }}). It runs with the
      previous settings, access rules included. /health names the error or the keys.

- alert: RhioMessagesLost
  expr: rhio_problems{SELECTOR,code="messages-lost"} > 0
  labels: { severity: critical }
  annotations:
    summary: Messages were lost before they were replicated
    description: >-
      Within the last 15 minutes {{ $labels.instance }} found messages missing from a source stream that were not replicated.
      /health names the publication or subscription, and the number.

- alert: RhioObjectsBlocked
  expr: rhio_problems{SELECTOR,code=~"(object|blob)-.*|bucket-full"} > 0
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: Objects are not replicated
    description: >-
      For ten minutes {{ $labels.instance }} has had objects or named blobs that it can't replicate ({{ $labels.code }}).
      /health names the first one and the remedy; /api/v1/obstacles lists the objects.

- alert: RhioDegraded
  expr: rhio_health{SELECTOR,status="Degraded"} == 1
  for: 30m
  labels: { severity: warning }
  annotations:
    summary: rhio has been degraded for half an hour
    description: >-
      Something on {{ $labels.instance }} needs an operator. /health and rhio status list each problem with its remedy.

# ---- Publications -----------------------------------------------------------------------------------------------------

- alert: RhioPublicationWaiting
  expr: rhio_publication_state{SELECTOR,state="waiting"} == 1
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: A publication of rhio can't go on
    description: >-
      The publication of {{ $labels.kind }} {{ $labels.name }} from {{ $labels.local }} has been waiting for ten minutes.
      rhio's log and /api/v1/publications say for what.

- alert: RhioPublicationStalled
  expr: >-
    (
      min_over_time(rhio_publication_pending_messages{SELECTOR,kind="subject"}[10m]) > 0
      and increase(rhio_sealed_messages_total{SELECTOR,kind="subject"}[10m]) == 0
    )
    or
    (
      min_over_time(rhio_publication_pending_messages{SELECTOR,kind="bucket"}[30m]) > 0
      and increase(rhio_sealed_messages_total{SELECTOR,kind="bucket"}[30m]) == 0
      unless on (instance) increase(rhio_transfer_bytes_total{SELECTOR,direction="import"}[30m]) > 0
    )
  for: 5m
  labels: { severity: critical }
  annotations:
    summary: A publication of rhio does not move
    description: >-
      {{ $value }} messages or changes of {{ $labels.kind }} {{ $labels.name }} ({{ $labels.local }}) wait to be
      published, and none was for at least ten minutes. Other nodes do not see them, and do not know that they exist.

- alert: RhioUnreplicableMessages
  expr: >-
    increase(rhio_unreplicable_messages_total{SELECTOR}[1h]) > 0
    or (rhio_unreplicable_messages_total{SELECTOR} > 0 unless rhio_unreplicable_messages_total{SELECTOR} offset 1h)
  labels: { severity: warning }
  annotations:
    summary: Messages can't be replicated
    description: >-
      Within the last hour {{ $labels.local }} took messages of {{ $labels.name }} that rhio can't replicate. They were
      skipped. The log names each of them and the reason.

# ---- Subscriptions ----------------------------------------------------------------------------------------------------

- alert: RhioSubscriptionWaiting
  expr: rhio_subscription_state{SELECTOR,state="waiting"} == 1
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: A subscription of rhio can't go on
    description: >-
      The subscription to {{ $labels.kind }} {{ $labels.name }} of {{ $labels.author }} into {{ $labels.local }} has been
      waiting for ten minutes. rhio's log and /api/v1/subscriptions say for what.

- alert: RhioSubscriptionLagging
  expr: rhio_subscription_lag_seconds{SELECTOR} > LAG_SECONDS
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: A subscription of rhio lags behind
    description: >-
      {{ $labels.local }} is {{ $value | humanizeDuration }} behind {{ $labels.kind }} {{ $labels.name }} of
      {{ $labels.author }}. Either it is catching up after an outage, or the author is faster than this side.

- alert: RhioSubscriptionLagUnknown
  expr: rhio_subscription_lag_known{SELECTOR} == 0
  for: 15m
  labels: { severity: warning }
  annotations:
    summary: Nobody knows how far a subscription of rhio is behind
    description: >-
      For 15 minutes the author {{ $labels.author }} of {{ $labels.kind }} {{ $labels.name }} has not told what it has.
      {{ $labels.local }} may miss anything since then. That the lag shows nothing does not mean that it is none.

- alert: RhioSubscriptionStalled
  expr: >-
    (
      min_over_time(rhio_subscription_lag_messages{SELECTOR}[10m]) > 0
      and increase(rhio_applied_messages_total{SELECTOR}[10m]) == 0
    )
    or
    (
      min_over_time(rhio_subscription_lag_objects{SELECTOR}[30m]) > 0
      and increase(rhio_applied_messages_total{SELECTOR}[30m]) == 0
      unless on (instance) increase(rhio_transfer_bytes_total{SELECTOR,direction="receive"}[30m]) > 0
    )
  for: 5m
  labels: { severity: critical }
  annotations:
    summary: A subscription of rhio does not move
    description: >-
      {{ $labels.local }} lacks {{ $value }} messages or objects of {{ $labels.kind }} {{ $labels.name }} of
      {{ $labels.author }}, and nothing was stored for at least ten minutes.

- alert: RhioSubscriptionRestarts
  expr: increase(rhio_subscription_restarts_total{SELECTOR}[1h]) > 5
  labels: { severity: warning }
  annotations:
    summary: A subscription of rhio is begun anew again and again
    description: >-
      Within an hour the subscription to {{ $labels.kind }} {{ $labels.name }} of {{ $labels.author }} was begun anew
      {{ $value | humanize }} times, because nothing moved although the author has more. Look at the network between
      the two: packet loss, MTU, limits on UDP.

- alert: RhioMassDeleteHeld
  expr: rhio_subscription_held_deletes{SELECTOR} == 1
  labels: { severity: warning }
  annotations:
    summary: A mass delete waits for your word
    description: >-
      The author {{ $labels.author }} deleted many objects of {{ $labels.name }} at once. None is deleted in
      {{ $labels.local }} until that is confirmed with: nats request rhio.deletes {{ $labels.local }}

# ---- Other nodes ------------------------------------------------------------------------------------------------------

- alert: RhioPeerDisconnected
  expr: rhio_peer_connected{SELECTOR} == 0 and rhio_peer_wanted{SELECTOR} == 1
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: rhio has no connection with a node that it subscribes to
    description: >-
      {{ $labels.instance }} has had no connection with {{ $labels.peer }} for ten minutes. Nothing of it arrives. Once
      they are connected, what is missing follows by itself.

- alert: RhioPeerFlapping
  expr: increase(rhio_peer_connects_total{SELECTOR}[30m]) > 10
  labels: { severity: warning }
  annotations:
    summary: The connection with a node breaks again and again
    description: >-
      {{ $labels.instance }} has connected with {{ $labels.peer }} {{ $value | humanize }} times within half an hour.

- alert: RhioRefusedByPeer
  expr: increase(rhio_connections_refused_total{SELECTOR,by="peer"}[15m]) > 0
  for: 15m
  labels: { severity: warning }
  annotations:
    summary: A node refuses this rhio
    description: >-
      A node has refused {{ $labels.instance }} for 15 minutes, because it does not list it. The log names the node. The
      public key of this rhio must be added to its nodes.

- alert: RhioVerificationFailed
  expr: >-
    increase(rhio_refused_total{SELECTOR,reason=~"signature|digest"}[15m]) > 0
    or (rhio_refused_total{SELECTOR,reason=~"signature|digest"} > 0
    unless rhio_refused_total{SELECTOR,reason=~"signature|digest"} offset 15m)
  labels: { severity: critical }
  annotations:
    summary: A node sent what its author did not sign
    description: >-
      Something of {{ $labels.kind }} {{ $labels.name }} of {{ $labels.author }} did not pass the check of its
      {{ $labels.reason }}. It was not written. A faulty version at the author does this, for messages also a faulty disk,
      and so does somebody who tampers.

- alert: RhioAuthorForked
  expr: rhio_forks{SELECTOR} > 0
  labels: { severity: critical }
  annotations:
    summary: An author has signed two versions of one log
    description: >-
      {{ $labels.instance }} has proof that {{ $value }} logs have two versions with their authors' signatures. /api/v1/forks
      shows both. Two rhios with one key do this, a NATS that was set back to an older state, and somebody who has the key.

- alert: RhioPeerBreaksProtocol
  expr: >-
    increase(rhio_refused_total{SELECTOR,reason!~"signature|digest"}[15m]) > 0
    or (rhio_refused_total{SELECTOR,reason!~"signature|digest"} > 0
    unless rhio_refused_total{SELECTOR,reason!~"signature|digest"} offset 15m)
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: A node breaks the protocol
    description: >-
      What {{ $labels.author }} sent for {{ $labels.kind }} {{ $labels.name }} was refused ({{ $labels.reason }}).
      Nothing of it was written. Compare the versions on both sides.

# ---- Objects ----------------------------------------------------------------------------------------------------------

- alert: RhioTransfersFailing
  expr: increase(rhio_transfers_total{SELECTOR,outcome="failed"}[30m]) > 10
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: Transfers of objects fail
    description: >-
      {{ $value | humanize }} transfers ({{ $labels.direction }}) of {{ $labels.instance }} failed within half an hour.
      They are tried again; the log names the reasons.
