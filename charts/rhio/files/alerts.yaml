# The alerts of the PrometheusRule. The template puts the selector of the release's series in place of SELECTOR and
# prometheusRule.lagSeconds in place of LAG_SECONDS, and adds runbook_url.
#
# A series that is absent is unknown, never zero: see docs/reference/metrics.md. Where a counter may begin with its first event,
# "or (… unless … offset …)" catches that event, which increase() does not see.
#
# Replicas of one node share a service. A standby exports no series about publications, subscriptions or peers. A former
# leader's samples stay in a range, so the alerts about stalls also require a current sample.
#
# Every alert has tests in ci/alerts-test.yaml.

# ---- The node ---------------------------------------------------------------------------------------------------------

- alert: RhioDown
  expr: absent(up{SELECTOR}) or (up{SELECTOR} == 0 unless on (namespace, service) up{SELECTOR} == 1)
  for: 5m
  labels: { severity: critical }
  annotations:
    summary: rhio is down
    description: >-
      Prometheus has not scraped any rhio instance in {{ $labels.namespace }} for 5 minutes. While rhio is down, nothing
      replicates to or from this cluster and lag is not reported.

- alert: RhioReplicaDown
  expr: up{SELECTOR} == 0 and on (namespace, service) up{SELECTOR} == 1
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: A rhio instance is down
    description: >-
      Prometheus has not scraped {{ $labels.instance }} for 10 minutes. Another instance is up, but a failover may find
      no standby.

- alert: RhioNoLeader
  expr: >-
    count by (namespace, service, peer) (rhio_node_info{SELECTOR} and on (instance) rhio_ha_leader{SELECTOR} == 0)
    unless
    count by (namespace, service, peer) (rhio_node_info{SELECTOR} unless on (instance) rhio_ha_leader{SELECTOR} == 0)
  for: 2m
  labels: { severity: critical }
  annotations:
    summary: No rhio instance is the leader
    description: >-
      Every scraped instance of node {{ $labels.peer }} has been a standby for 2 minutes, so nothing replicates to or from
      it. A leader needs NATS and a writable state stream. rhio status and the instances' logs show the cause.

- alert: RhioMultipleLeaders
  expr: >-
    count by (namespace, service, peer) (rhio_node_info{SELECTOR} and on (instance) rhio_ha_leader{SELECTOR} == 1) > 1
  for: 2m
  labels: { severity: critical }
  annotations:
    summary: Several rhio instances are active with one key
    description: >-
      {{ $value }} processes have been active as node {{ $labels.peer }} for 2 minutes, which can fork its logs. Check that
      all have ha.enabled and use the same NATS account and state stream.

- alert: RhioRestarting
  expr: changes(rhio_start_time_seconds{SELECTOR}[30m]) > 2
  labels: { severity: warning }
  annotations:
    summary: rhio is restarting repeatedly
    description: >-
      {{ $labels.instance }} restarted {{ $value }} times in 30 minutes. No data is lost. Check the previous container's
      logs and the memory limit.

- alert: RhioNotReady
  expr: rhio_ready{SELECTOR} == 0
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: rhio is not ready
    description: >-
      {{ $labels.instance }} has not been ready for 10 minutes: NATS, the state stream, the network, or a configured
      stream or bucket is unavailable. /readyz and rhio_check_ok == 0 show the failing check.

- alert: RhioNatsDisconnected
  # A disconnected standby beside a leader is left to RhioNotReady.
  expr: >-
    rhio_nats_connected{SELECTOR} == 0
    unless (rhio_ha_leader{SELECTOR} == 0 and on (namespace, service) rhio_ha_leader{SELECTOR} == 1)
  for: 2m
  labels: { severity: critical }
  annotations:
    summary: rhio is disconnected from NATS
    description: >-
      {{ $labels.instance }} has been disconnected from the local NATS server for 2 minutes. Replication is paused and
      resumes automatically after reconnecting.

- alert: RhioConfigNotApplied
  expr: rhio_problems{SELECTOR,code=~"config-.*"} > 0
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: rhio has not applied its configuration file
    description: >-
      {{ $labels.instance }} rejected a reload, or changed keys require a restart ({{ $labels.code }}). The previous
      settings, including access rules, remain in effect. /health shows the error or the keys.

- alert: RhioCertificateExpiring
  # The last 14 days, or the last sixth of a shorter lifetime. Relays export these series too.
  expr: >-
    rhio_certificate_expiry_timestamp_seconds{SELECTOR} - time() > 0
    and rhio_certificate_expiry_timestamp_seconds{SELECTOR} - time() < clamp_max(
    (rhio_certificate_expiry_timestamp_seconds{SELECTOR} - rhio_certificate_start_timestamp_seconds{SELECTOR}) / 6, 14 * 86400)
  for: 2m
  labels: { severity: warning }
  annotations:
    summary: A rhio certificate expires soon
    description: >-
      The certificate in {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
      Renew it and replace its files.

- alert: RhioCertificateExpired
  expr: rhio_certificate_expiry_timestamp_seconds{SELECTOR} <= time()
  labels: { severity: critical }
  annotations:
    summary: A rhio certificate has expired
    description: >-
      The certificate in {{ $labels.certificate }} of {{ $labels.instance }} has expired, so new TLS connections fail.
      Renew it and replace its files.

- alert: RhioMessagesLost
  expr: rhio_problems{SELECTOR,code="messages-lost"} > 0
  labels: { severity: critical }
  annotations:
    summary: Messages were lost before they were replicated
    description: >-
      In the last 15 minutes {{ $labels.instance }} detected messages that were removed from a source stream before they
      were replicated. /health shows the publication or subscription and the count.

- alert: RhioObjectsBlocked
  expr: rhio_problems{SELECTOR,code=~"(object|blob)-.*|bucket-full"} > 0
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: Objects cannot be replicated
    description: >-
      {{ $labels.instance }} has been unable to replicate some objects or named blobs for 10 minutes
      ({{ $labels.code }}). /health shows the first one and the fix; /api/v1/obstacles lists the objects.

- alert: RhioIndexInMemory
  # It does not degrade health. An entry that has to stop fires RhioPublicationWaiting or RhioSubscriptionWaiting.
  expr: rhio_index_bytes{SELECTOR,location="memory"} > 0
  for: 15m
  labels: { severity: warning }
  annotations:
    summary: A bucket's index does not fit on disk
    description: >-
      {{ $labels.instance }} keeps {{ $value | humanize1024 }}B of indexes in memory, and stops a bucket if that runs out.
      rhio status shows the cause under index-disk.

- alert: RhioDegraded
  expr: rhio_health{SELECTOR,status="Degraded"} == 1
  for: 30m
  labels: { severity: warning }
  annotations:
    summary: rhio has been degraded for 30 minutes
    description: >-
      {{ $labels.instance }} needs operator attention. /health and rhio status list each problem and its fix.

# ---- Publications -----------------------------------------------------------------------------------------------------

- alert: RhioPublicationWaiting
  expr: rhio_publication_state{SELECTOR,state="waiting"} == 1
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: A rhio publication is blocked
    description: >-
      The publication of {{ $labels.kind }} {{ $labels.name }} from {{ $labels.local }} has been waiting for 10 minutes.
      See the log or /api/v1/publications for the cause.

- alert: RhioPublicationStalled
  expr: >-
    (
      min_over_time(rhio_publication_pending_messages{SELECTOR,kind="subject"}[10m]) > 0
      and rhio_publication_pending_messages{SELECTOR,kind="subject"}
      and increase(rhio_sealed_messages_total{SELECTOR,kind="subject"}[10m]) == 0
    )
    or
    (
      min_over_time(rhio_publication_pending_messages{SELECTOR,kind="bucket"}[30m]) > 0
      and rhio_publication_pending_messages{SELECTOR,kind="bucket"}
      and increase(rhio_sealed_messages_total{SELECTOR,kind="bucket"}[30m]) == 0
      unless on (instance) increase(rhio_transfer_bytes_total{SELECTOR,direction="import"}[30m]) > 0
    )
  for: 5m
  labels: { severity: critical }
  annotations:
    summary: A rhio publication is stalled
    description: >-
      {{ $value }} messages or changes of {{ $labels.kind }} {{ $labels.name }} ({{ $labels.local }}) are pending, and
      none has been published for at least 10 minutes. Subscribers cannot see them and do not count them as lag.

- alert: RhioUnreplicableMessages
  expr: >-
    increase(rhio_unreplicable_messages_total{SELECTOR}[1h]) > 0
    or (rhio_unreplicable_messages_total{SELECTOR} > 0 unless rhio_unreplicable_messages_total{SELECTOR} offset 1h)
  labels: { severity: warning }
  annotations:
    summary: Messages cannot be replicated
    description: >-
      In the last hour rhio skipped messages on {{ $labels.name }} in {{ $labels.local }} that it cannot replicate. The
      log lists each message and the reason.

# ---- Subscriptions ----------------------------------------------------------------------------------------------------

- alert: RhioSubscriptionWaiting
  expr: rhio_subscription_state{SELECTOR,state="waiting"} == 1
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: A rhio subscription is blocked
    description: >-
      The subscription to {{ $labels.kind }} {{ $labels.name }} from {{ $labels.author }} into {{ $labels.local }} has
      been waiting for 10 minutes. See the log or /api/v1/subscriptions for the cause.

- alert: RhioSubscriptionLagging
  expr: rhio_subscription_lag_seconds{SELECTOR} > LAG_SECONDS unless rhio_subscription_paused{SELECTOR} == 1
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: A rhio subscription is lagging
    description: >-
      {{ $labels.local }} is {{ $value | humanizeDuration }} behind {{ $labels.kind }} {{ $labels.name }} from
      {{ $labels.author }}. It is either catching up after an outage or slower than the publisher.

- alert: RhioSubscriptionLagUnknown
  expr: rhio_subscription_lag_known{SELECTOR} == 0 unless rhio_subscription_paused{SELECTOR} == 1
  for: 15m
  labels: { severity: warning }
  annotations:
    summary: The lag of a rhio subscription is unknown
    description: >-
      Publisher {{ $labels.author }} has not reported its position for {{ $labels.kind }} {{ $labels.name }} for 15
      minutes. {{ $labels.local }} may be missing newer data: an absent lag metric does not mean zero lag.

- alert: RhioSubscriptionStalled
  expr: >-
    (
      min_over_time(rhio_subscription_lag_messages{SELECTOR}[10m]) > 0
      and rhio_subscription_lag_messages{SELECTOR}
      and increase(rhio_applied_messages_total{SELECTOR}[10m]) == 0
      unless rhio_subscription_paused{SELECTOR} == 1
    )
    or
    (
      min_over_time(rhio_subscription_lag_objects{SELECTOR}[30m]) > 0
      and rhio_subscription_lag_objects{SELECTOR}
      and increase(rhio_applied_messages_total{SELECTOR}[30m]) == 0
      unless rhio_subscription_paused{SELECTOR} == 1
      unless on (instance) increase(rhio_transfer_bytes_total{SELECTOR,direction="receive"}[30m]) > 0
    )
  for: 5m
  labels: { severity: critical }
  annotations:
    summary: A rhio subscription is stalled
    description: >-
      {{ $labels.local }} is missing {{ $value }} messages or objects of {{ $labels.kind }} {{ $labels.name }} from
      {{ $labels.author }}, and nothing has been stored for at least 10 minutes.

- alert: RhioSubscriptionPaused
  expr: rhio_subscription_paused{SELECTOR} == 1
  for: 6h
  labels: { severity: warning }
  annotations:
    summary: A rhio subscription has been paused for 6 hours
    description: >-
      The subscription to {{ $labels.kind }} {{ $labels.name }} from {{ $labels.author }} is paused, and messages that
      the source discards meanwhile are lost. Continue it with: rhio resume {{ $labels.local }}

- alert: RhioSubscriptionRestarts
  expr: increase(rhio_subscription_restarts_total{SELECTOR}[1h]) > 5
  labels: { severity: warning }
  annotations:
    summary: A rhio subscription is restarting repeatedly
    description: >-
      The subscription to {{ $labels.kind }} {{ $labels.name }} from {{ $labels.author }} restarted
      {{ $value | humanize }} times in an hour because it made no progress while the publisher had more data. Check the
      network path for packet loss, MTU problems and UDP rate limits.

- alert: RhioMassDeleteHeld
  expr: rhio_subscription_held_deletes{SELECTOR} == 1
  labels: { severity: warning }
  annotations:
    summary: A mass delete is awaiting confirmation
    description: >-
      Publisher {{ $labels.author }} deleted many objects from {{ $labels.name }} at once. rhio deletes nothing from
      {{ $labels.local }} until you confirm with: nats request rhio.deletes {{ $labels.local }}

# ---- Site failover ---------------------------------------------------------------------------------------------------

- alert: RhioTwoActiveSites
  expr: rhio_consumers_active{SELECTOR,site="both"} > 0
  for: 2m
  labels: { severity: critical }
  annotations:
    summary: Consumers are active at both sites
    description: >-
      {{ $value }} consumers of stream {{ $labels.local }} are active both here and at {{ $labels.author }}, so messages
      can be processed twice. rhio status lists them. Run rhio demote at the site that should be the standby.

- alert: RhioNoActiveSite
  expr: rhio_consumers_active{SELECTOR,site="neither"} > 0
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: Consumers are active at neither site
    description: >-
      {{ $value }} consumers of stream {{ $labels.local }} have been paused both here and at {{ $labels.author }} for 5
      minutes, so their applications receive nothing. Run rhio promote at the site that should be active.

- alert: RhioStandbyNotReady
  expr: rhio_subscription_standby_ready{SELECTOR} == 0
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: The standby site could not take over
    description: >-
      The consumers of stream {{ $labels.local }} have not been ready to move between this site and {{ $labels.author }}
      for 10 minutes. A failover could skip or replay messages. rhio status shows the reason.

# ---- Other nodes ------------------------------------------------------------------------------------------------------

- alert: RhioPeerDisconnected
  expr: rhio_peer_connected{SELECTOR} == 0 and rhio_peer_wanted{SELECTOR} == 1
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: rhio is disconnected from a peer it subscribes to
    description: >-
      {{ $labels.instance }} has been disconnected from {{ $labels.peer }} for 10 minutes and receives no data from it.
      Replication catches up automatically after reconnecting.

- alert: RhioPeerFlapping
  expr: increase(rhio_peer_connects_total{SELECTOR}[30m]) > 10
  labels: { severity: warning }
  annotations:
    summary: A peer connection is flapping
    description: >-
      {{ $labels.instance }} connected to {{ $labels.peer }} {{ $value | humanize }} times in 30 minutes.

- alert: RhioClockSkew
  # The series is absent while the peer is disconnected, so the range bridges a link that drops.
  expr: abs(last_over_time(rhio_peer_clock_skew_seconds{SELECTOR}[5m])) > 2
  for: 10m
  labels: { severity: warning }
  annotations:
    summary: The clocks of two rhio nodes differ
    description: >-
      The clocks of {{ $labels.instance }} and its peer {{ $labels.peer }} differ by {{ $value | humanizeDuration }}. KV
      keys that both sites write can diverge. Synchronize the clocks of both hosts and of their NATS servers.

- alert: RhioValueFromFuture
  expr: rhio_problems{SELECTOR,code="value-from-future"} > 0
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: A KV value with a future timestamp beats later writes
    description: >-
      {{ $labels.instance }} has found a KV key or object whose future timestamp makes the sites differ. /health shows the
      key, and the site at which to write it again.

- alert: RhioRefusedByPeer
  expr: increase(rhio_connections_refused_total{SELECTOR,by="peer"}[15m]) > 0
  for: 15m
  labels: { severity: warning }
  annotations:
    summary: A peer is refusing connections from this node
    description: >-
      A peer has refused {{ $labels.instance }} for 15 minutes because it does not list this node. The log identifies
      the peer. Add this node's public key to nodes in the peer's configuration.

- alert: RhioVerificationFailed
  expr: >-
    increase(rhio_refused_total{SELECTOR,reason=~"signature|digest"}[15m]) > 0
    or (rhio_refused_total{SELECTOR,reason=~"signature|digest"} > 0
    unless rhio_refused_total{SELECTOR,reason=~"signature|digest"} offset 15m)
  labels: { severity: critical }
  annotations:
    summary: Data from a peer failed verification
    description: >-
      Data for {{ $labels.kind }} {{ $labels.name }} from {{ $labels.author }} failed {{ $labels.reason }} verification
      and was not written. Possible causes are a bug in the publisher's version, disk corruption (for messages) and
      tampering.

- alert: RhioAuthorForked
  expr: rhio_forks{SELECTOR} > 0
  labels: { severity: critical }
  annotations:
    summary: A publisher signed two conflicting versions of a log
    description: >-
      {{ $labels.instance }} has proof of {{ $value }} forked logs; /api/v1/forks shows both versions. Possible causes
      are two nodes sharing a key, NATS restored to an older state, and a compromised key.

- alert: RhioPeerBreaksProtocol
  expr: >-
    increase(rhio_refused_total{SELECTOR,reason!~"signature|digest"}[15m]) > 0
    or (rhio_refused_total{SELECTOR,reason!~"signature|digest"} > 0
    unless rhio_refused_total{SELECTOR,reason!~"signature|digest"} offset 15m)
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: A peer is violating the protocol
    description: >-
      Data from {{ $labels.author }} for {{ $labels.kind }} {{ $labels.name }} was rejected ({{ $labels.reason }}) and
      not written. Compare the rhio versions on both sides.

# ---- Objects ----------------------------------------------------------------------------------------------------------

- alert: RhioTransfersFailing
  expr: increase(rhio_transfers_total{SELECTOR,outcome="failed"}[30m]) > 10
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: Object transfers are failing
    description: >-
      {{ $value | humanize }} transfers ({{ $labels.direction }}) of {{ $labels.instance }} failed within half an hour.
      They are tried again; the log names the reasons.

# ---- Collections ------------------------------------------------------------------------------------------------------

- alert: RhioCollectionNearLimit
  expr: rhio_collection_history_bytes{SELECTOR} / rhio_collection_history_max_bytes{SELECTOR} > 0.8
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: A collection's history is near its storage limit
    description: >-
      The deltas of collection {{ $labels.collection }} take {{ $value | humanizePercentage }} of the space that their
      stream or the NATS account allows. At the limit, writes are refused. Raise the limit.

- alert: RhioCollectionManySubjects
  expr: rhio_collection_history_subjects{SELECTOR} > 5e6
  for: 5m
  labels: { severity: warning }
  annotations:
    summary: A collection's history has very many subjects
    description: >-
      The delta stream of collection {{ $labels.collection }} has {{ $value | humanize }} subjects, which NATS keeps in
      memory. Check the memory of the NATS servers.
