# Recording rules and alerts. docs/runbook.md explains each alert and what to do about it.
#
# Severity `critical` should page: clients are being rejected, or soon will be. `warning` can wait for working hours.
# Alerts about a single node ignore it during `tidegate maintenance`.
#
#   promtool check rules rules.yaml && promtool test rules rules.test.yaml

groups:
  - name: tidegate
    rules:
      - record: rule:tidegate_sessions:rate5m
        expr: sum by (job, rule) (rate(tidegate_sessions_total[5m]))
      # Sessions that ended because a backend or a node failed. docs/reference/metrics.md lists the reasons.
      - record: rule:tidegate_sessions_failed:rate5m
        expr: sum by (job, rule) (rate(tidegate_sessions_total{reason=~"no_backend|circuit_open|max_requests|backend_full|queue_full|queue_timeout|connect_failed|connect_timeout|no_local_port|backend_tls_failed|backend_http2_failed|upstream_reset|upstream_lost|upstream_tls_broken|answer_truncated|panic"}[5m]))
      - record: rule:tidegate_requests:rate5m
        expr: sum by (job, rule) (rate(tidegate_requests_total[5m]))
      # The groups of a route (`web/api`, `web/api#2`) are added up. Groups that are bypassed or have weight 0 are left out.
      - record: rule:tidegate_backend_states:sum
        expr: |
          sum by (job, rule, state) (label_replace(
            sum by (job, served, state) (label_replace(
              tidegate_backend_states unless on (job, instance, rule) tidegate_group_weight == 0
                unless on (job, instance, rule) tidegate_group_bypassed == 1,
              "served", "$1", "rule", "(.+/.+?|[^/]+)(#[0-9]{1,7})?")),
            "rule", "$1", "served", "(.+)"))
      # These two do not count maintenance pages. The operand after `or` applies to routes that have served none.
      - record: rule:tidegate_requests_5xx:rate5m
        expr: |
          sum by (job, rule) (
            rate(tidegate_requests_total{code="5xx"}[5m])
              - ignoring (code) (rate(tidegate_low_priority_shed_total[5m]) > 0 or rate(tidegate_maintenance_responses_total[5m]))
              or ignoring (code) rate(tidegate_requests_total{code="5xx"}[5m]))
      # Only routes with errors have a series. `#none` stands for the requests that match no route.
      - record: route:tidegate_requests_5xx:rate5m
        expr: |
          sum by (job, rule, route) (
            rate(tidegate_requests_total{code="5xx",route!="#none"}[5m])
              - ignoring (code) (rate(tidegate_low_priority_shed_total[5m]) > 0 or rate(tidegate_maintenance_responses_total[5m]))
              or ignoring (code) rate(tidegate_requests_total{code="5xx",route!="#none"}[5m])) > 0
      # These three do not count peers in maintenance.
      - record: instance:tidegate_failed_peers:count
        expr: tidegate_members{state="failed"} - tidegate_peers_in_maintenance
      - record: instance:tidegate_alive_members:count
        expr: tidegate_members{state="alive"} - ignoring (state) tidegate_peers_in_maintenance{state="running"}
      - record: instance:tidegate_drifting_peers:count
        expr: tidegate_config_drift - ignoring (state) tidegate_peers_in_maintenance{state="running"}

  - name: tidegate-alerts
    rules:
      # Dead nodes export no metrics, so the samples of the last day identify the cluster. A decommissioned cluster keeps firing
      # for a day: silence the alert.
      - alert: TidegateNoNode
        expr: |
          max by (job) (max_over_time(tidegate_ready[1d])) unless max by (job) (tidegate_ready) == 1
            or absent(max_over_time(tidegate_ready[1d]))
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node in the cluster is ready"
          description: "Clients cannot connect, or the load balancer in front has no node to send them to."
          runbook_url: docs/runbook.md#tidegatenonode
      # Does not fire when all backends are drained, because an operator did that deliberately with --force.
      - alert: TidegateNoBackend
        expr: |
          sum by (job, rule) (rule:tidegate_backend_states:sum{state="up"}) == 0
            and sum by (job, rule) (rule:tidegate_backend_states:sum{state=~"down|ejected|standby"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.rule }} has no healthy backend"
          description: "All of its backends are down or on standby on every node, so its clients cannot be served."
          runbook_url: docs/runbook.md#tidegatenobackend
      # Requires more than 5% and more than 0.1 failures per second, so that a single failure on a quiet rule does not page.
      # `keep_firing_for` (Prometheus 2.42 or later) prevents flapping around the threshold.
      - alert: TidegateSessionsFail
        expr: |
          rule:tidegate_sessions_failed:rate5m / rule:tidegate_sessions:rate5m > 0.05
            and rule:tidegate_sessions_failed:rate5m > 0.1
        for: 5m
        keep_firing_for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of sessions to {{ $labels.rule }} are failing"
          description: "The failures are caused by backends or nodes, not by clients."
          runbook_url: docs/runbook.md#tidegatesessionsfail
      - alert: TidegateRequestsFail
        expr: |
          rule:tidegate_requests_5xx:rate5m / rule:tidegate_requests:rate5m > 0.05
            and rule:tidegate_requests_5xx:rate5m > 0.1
        for: 5m
        keep_firing_for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ $labels.rule }} are failing"
          description: "Backends or nodes are returning 5xx responses or the equivalent gRPC statuses."
          runbook_url: docs/runbook.md#tidegaterequestsfail
      # A quiet route never reaches 0.1 failures per second, so it counts if most of its requests fail, and at least 5 in 15 minutes.
      # TidegateRequestsFail takes precedence, so that the outage of a whole rule produces one alert.
      - alert: TidegateRouteFails
        expr: |
          route:tidegate_requests_5xx:rate5m / sum by (job, rule, route) (rate(tidegate_requests_total[5m])) > 0.05
            and (
              route:tidegate_requests_5xx:rate5m > 0.1
              or (sum by (job, rule, route) (increase(tidegate_requests_total{code="5xx"}[15m])) >= 5)
                > sum by (job, rule, route) (increase(tidegate_requests_total[15m])) / 2
            )
            unless on (job, rule) ALERTS{alertname="TidegateRequestsFail"}
        for: 5m
        keep_firing_for: 10m
        labels: { severity: critical }
        annotations:
          summary: '{{ $value | humanizePercentage }} of requests to {{ $labels.rule }}/{{ or $labels.route "(default)" }} are failing'
          description: "The route returns 5xx responses or the equivalent gRPC statuses."
          runbook_url: docs/runbook.md#tidegateroutefails
      - alert: TidegateNoLocalPort
        expr: |
          sum by (job, instance) (increase(tidegate_sessions_total{reason="no_local_port"}[5m])) > 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has run out of ephemeral ports"
          description: "The node cannot open all the backend connections that its clients need."
          runbook_url: docs/runbook.md#tidegatenolocalport
      - alert: TidegateAcceptPauses
        expr: |
          sum by (job, instance, cause) (increase(tidegate_accept_pauses_total[5m])) > 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is delaying new connections: {{ $labels.cause }}"
          description: "The node repeatedly stops accepting connections because a resource is exhausted."
          runbook_url: docs/runbook.md#tidegateacceptpauses
      - alert: TidegateDescriptorShortage
        expr: |
          max by (job, instance) (tidegate_descriptor_shortage) > 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running out of file descriptors"
          description: "The node closes idle connections, and new clients may have to wait."
          runbook_url: docs/runbook.md#tidegatedescriptorshortage
      - alert: TidegateMemoryPressure
        expr: |
          max by (job, instance) (tidegate_memory_pressure) > 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is near its memory limit"
          description: "The node has stopped compressing responses, and may be closing connections or rejecting requests."
          runbook_url: docs/runbook.md#tidegatememorypressure
      # A node that shuts down gracefully is reported as `left`, not as `failed`.
      - alert: TidegateNodeFailed
        expr: max by (job) (instance:tidegate_failed_peers:count unless on (job, instance) tidegate_maintenance == 1) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} cluster node(s) failed"
          description: "The remaining nodes carry the traffic. A failed node is reported until it returns, for up to three days."
          runbook_url: docs/runbook.md#tidegatenodefailed
      # Fifteen minutes allow for a reboot.
      - alert: TidegateNodeMissing
        expr: max by (job) (tidegate_peers_missing unless on (job, instance) tidegate_maintenance == 1) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} expected node(s) are absent"
          description: "They have shut down or never joined, so the cluster has less redundancy. `tidegate members` names them."
          runbook_url: docs/runbook.md#tidegatenodemissing
      # The members outnumber the scraped nodes only if a running node is not scraped. Stopped nodes have their own alerts.
      - alert: TidegateNodeNotScraped
        expr: |
          max by (job) (instance:tidegate_alive_members:count unless on (job, instance) tidegate_maintenance == 1)
            - count by (job) (tidegate_ready unless on (job, instance) tidegate_maintenance == 1) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} running node(s) cannot be scraped"
          description: "Their traffic and their problems are missing from all other alerts."
          runbook_url: docs/runbook.md#tidegatenodenotscraped
      # Does not fire if all peers are down for maintenance.
      - alert: TidegateNodeAlone
        expr: |
          tidegate_gossip_alone == 1
            unless on (job, instance) tidegate_maintenance == 1
            unless on (job, instance) (
              tidegate_peers_in_maintenance > 0
                unless on (job, instance) (instance:tidegate_failed_peers:count > 0 or tidegate_peers_missing > 0)
            )
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is isolated from its peers"
          description: "The node still serves traffic, using only its local limits, bans and health checks."
          runbook_url: docs/runbook.md#tidegatenodealone
      - alert: TidegateFloatingIpUnheld
        expr: sum by (job, address) (tidegate_floating_ip_held) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node holds the floating IP {{ $labels.address }}"
          description: "Clients cannot reach the address."
          runbook_url: docs/runbook.md#tidegatefloatingipunheld
      - alert: TidegateKernelUnavailable
        expr: tidegate_kernel_unavailable == 1 unless on (job, instance) tidegate_maintenance == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot forward new clients in the kernel"
          description: "The node proxies new clients, or rejects them if their rule has preserve_client_ip."
          runbook_url: docs/runbook.md#tidegatekernelunavailable
      - alert: TidegateKernelStandbyBehind
        expr: max by (job, address) (tidegate_floating_ip_standbys_behind) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A standby for {{ $labels.address }} has an outdated copy of the kernel flows"
          description: "A failover to that standby would reset connections."
          runbook_url: docs/runbook.md#tidegatekernelstandbybehind
      # Ten minutes allow for a restart or a deployment.
      - alert: TidegateBackendDown
        expr: |
          max by (job, rule) (
            tidegate_backend_states{state="down"}
              unless on (job, instance, rule) tidegate_group_idle
              unless on (job, instance) tidegate_maintenance == 1
          ) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} backend(s) of {{ $labels.rule }} down"
          description: "The remaining backends carry the traffic. Drained backends and groups with weight 0 are not counted."
          runbook_url: docs/runbook.md#tidegatebackenddown
      # The average bridges the moments between two ejections. TidegateCircuitOpen covers the pools with open circuits.
      - alert: TidegateBackendEjected
        expr: |
          max by (job, rule) (
            avg_over_time(tidegate_backend_states{state="ejected"}[5m])
              unless on (job, instance, rule) max_over_time(tidegate_breaker_open[5m]) == 1
              unless on (job, instance, rule) tidegate_group_idle
              unless on (job, instance) tidegate_maintenance == 1
          ) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A backend of {{ $labels.rule }} remains ejected"
          description: "It passes its health check, but real requests fail or are slow. `tidegate backends` shows the cause."
          runbook_url: docs/runbook.md#tidegatebackendejected
      # Covers a backend that always recovers before TidegateBackendDown fires. A few restarts per hour are tolerated.
      # Deployments restart a group while it has weight 0, and those restarts stay in the range for an hour.
      - alert: TidegateBackendFlaps
        expr: |
          max by (job, rule, backend) (
            changes(tidegate_backend_up[1h])
              unless on (job, instance, rule) max_over_time(tidegate_group_idle[1h])
              unless on (job, instance) tidegate_maintenance == 1
          ) > 9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.backend }} ({{ $labels.rule }}) is flapping"
          description: "The backend changed between up and down {{ $value }} times in the last hour."
          runbook_url: docs/runbook.md#tidegatebackendflaps
      - alert: TidegateDiscoveryFails
        expr: |
          tidegate_discovery_ok == 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot watch {{ $labels.source }}"
          # The cause is not an alert label, because a changing cause would restart `for`.
          description: >-
            {{ with printf "tidegate_discovery_error{instance=%q,source=%q} == 1" $labels.instance $labels.source | query -}}
            Cause: {{ . | first | label "cause" }}. {{ end -}}
            The list of backends may be outdated. `tidegate backends` shows the error.
          runbook_url: docs/runbook.md#tidegatediscoveryfails
      - alert: TidegateCircuitOpen
        expr: |
          max by (job, rule, backend) (
            tidegate_breaker_open
              unless on (job, instance, rule) tidegate_group_idle
              unless on (job, instance) tidegate_maintenance == 1
          ) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The circuit breaker for {{ $labels.backend }} ({{ $labels.rule }}) remains open"
          description: "No probe request to the backend has succeeded."
          runbook_url: docs/runbook.md#tidegatecircuitopen
      # The delay gives the person who is editing the file time to fix the error.
      - alert: TidegateConfigRefused
        expr: |
          tidegate_config_ok == 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejected its configuration"
          description: "The node is still running the previous configuration."
          runbook_url: docs/runbook.md#tidegateconfigrefused
      - alert: TidegateConfigDrift
        expr: max by (job) (instance:tidegate_drifting_peers:count unless on (job, instance) tidegate_maintenance == 1) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Nodes are running different configurations"
          description: "They differ in more than node-specific settings, and for longer than a rollout should take."
          runbook_url: docs/runbook.md#tidegateconfigdrift
      # Certificates are usually renewed with a third of their lifetime left. This alert fires with 7 days left, or with a sixth
      # of the lifetime if that is less. It ignores ACME certificates whose CA has asked for a later renewal.
      - alert: TidegateCertificateExpires
        expr: |
          min by (job, kind, name) (
            tidegate_certificate_expiry_timestamp_seconds{kind=~"certificate|authority"} - time() < 7 * 86400
            unless tidegate_certificate_expiry_timestamp_seconds - time()
              > (tidegate_certificate_expiry_timestamp_seconds - tidegate_certificate_start_timestamp_seconds) / 6
            unless on (job, instance, name, file) (
              tidegate_acme_renewal_timestamp_seconds > time() unless on (job, instance, name) tidegate_acme_consecutive_failures
            )
          )
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.kind }}) expires in {{ $value | humanizeDuration }}"
          description: "Its renewal is overdue."
          runbook_url: docs/runbook.md#tidegatecertificateexpires
      # One day left, or a twelfth of the lifetime if that is less.
      - alert: TidegateCertificateEnds
        expr: |
          min by (job, kind, name) (
            tidegate_certificate_expiry_timestamp_seconds{kind=~"certificate|authority"} - time() < 86400
            unless tidegate_certificate_expiry_timestamp_seconds - time()
              > (tidegate_certificate_expiry_timestamp_seconds - tidegate_certificate_start_timestamp_seconds) / 12
          )
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.kind }}) expires within a day or has expired"
          description: "Clients reject an expired certificate."
          runbook_url: docs/runbook.md#tidegatecertificateends
      # The ACME alerts count names, so that an outage of the CA produces one alert.
      - alert: TidegateAcmeOrderFailed
        expr: count by (job, reason, error) (max by (job, name, reason, error) (tidegate_acme_consecutive_failures))
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "ACME orders fail for {{ $value }} name(s): {{ $labels.reason }}, CA error type {{ $labels.error }}"
          description: "Existing certificates stay in use until they expire. `tidegate certificates` shows the CA's complete error."
          runbook_url: docs/runbook.md#tidegateacmeorderfailed
      - alert: TidegateAcmePlaceholder
        expr: count by (job) (max by (job, name) (tidegate_acme_placeholder) == 1)
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} name(s) are served with a self-signed certificate"
          description: "The CA has not issued their first certificate, so clients reject the connection."
          runbook_url: docs/runbook.md#tidegateacmeplaceholder
      - alert: TidegateOnDemandFails
        # Customers leave all the time, so a few names that are not renewed are normal.
        expr: |
          sum by (job, result) (
            increase(tidegate_acme_on_demand_handshakes_total{result=~"ask_failed|max_orders_per_hour|max_names"}[10m])
              unless on (job, instance) tidegate_maintenance == 1
          ) > 0
          or max by (job) (
            sum by (job, instance) (tidegate_acme_on_demand_names{state=~"renewal_failed|denied"}) > 2
              > sum by (job, instance) (tidegate_acme_on_demand_names) / 10
          )
          or max by (job, result) (tidegate_acme_on_demand_new_names{result="order_failed"}) > 2
            > on (job) group_left () max by (job) (tidegate_acme_on_demand_new_names{result="issued"})
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "On-demand certificates are not {{ if $labels.result }}issued: {{ $labels.result }}{{ else }}renewed for {{ $value }} names{{ end }}"
          description: "`tidegate status` and `tidegate certificates` show the errors."
          runbook_url: docs/runbook.md#tidegateondemandfails
      - alert: TidegateJwksFetchFailed
        expr: count by (job, source) (increase(tidegate_jwks_fetches_total{result="failed"}[5m]) > 0 unless ignoring (result) increase(tidegate_jwks_fetches_total{result="ok"}[5m]) > 0 unless on (job, instance) tidegate_maintenance == 1)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} node(s) cannot fetch JWT keys from {{ $labels.source }}"
          description: "Tokens signed with new keys are rejected, and requests get 503 after `jwks_max_stale`. `tidegate status` shows the cause."
          runbook_url: docs/runbook.md#tidegatejwksfetchfailed
      - alert: TidegateRevocationsOverdue
        expr: min by (job, kind, name) (tidegate_certificate_expiry_timestamp_seconds{kind=~"revocation_list|ocsp_response"}) - time() < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} for {{ $labels.name }} is out of date"
          description: "Its next update is overdue, so recent revocations are unknown."
          runbook_url: docs/runbook.md#tidegaterevocationsoverdue
      - alert: TidegateCertificatesRefused
        expr: |
          tidegate_certificates_ok == 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load a changed certificate, credential or other watched file"
          description: "A previous certificate remains in use until it expires. Requests that need an unusable password or key file get 503."
          runbook_url: docs/runbook.md#tidegatecertificatesrefused
      - alert: TidegateDuplicateNode
        expr: max by (job) (tidegate_gossip_duplicates) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Two nodes have the same name or advertise the same address"
          description: "Give each node a unique cluster.node_name and cluster.advertise_addr."
          runbook_url: docs/runbook.md#tidegateduplicatenode
      - alert: TidegateClonedNode
        expr: max by (job) (tidegate_gossip_clones) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Two nodes are running with the same node ID"
          description: "A state directory was copied. Stop one node and restart it with an empty cluster.state_dir."
          runbook_url: docs/runbook.md#tidegateclonednode
      # The excluded reasons occur briefly whenever a node joins. A node of another cluster that lists this one as a peer retries
      # only once a minute, so the threshold is just below that rate. A short burst leaves the window before `for` has elapsed.
      - alert: TidegateGossipDropped
        expr: |
          sum by (job, instance, reason) (increase(tidegate_gossip_dropped_total{reason!~"own|replay|unaddressed|unknown_boot|unknown_sender|rate_limited"}[5m])) > 3
            unless on (job, instance) tidegate_maintenance == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is dropping gossip: {{ $labels.reason }}"
          description: "The sender is not part of this cluster, or it uses different keys."
          runbook_url: docs/runbook.md#tidegategossipdropped
      # Does not fire for a cluster that has no keys at all.
      - alert: TidegateGossipPlaintext
        expr: |
          tidegate_gossip_authenticated == 0 and tidegate_gossip_sealing_key > 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has gossip keys but still accepts plaintext"
          description: "The migration to encrypted gossip is incomplete. Anyone who can reach the gossip port can join."
          runbook_url: docs/runbook.md#tidegategossipplaintext
      - alert: TidegateLimitTableFull
        expr: |
          sum by (job, instance, rule) (increase(tidegate_limit_untracked_total[10m])) > 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The rate limit of {{ $labels.rule }} is not enforced for all clients on {{ $labels.instance }}"
          description: "There are more active clients than the limit can track (max_keys)."
          runbook_url: docs/runbook.md#tidegatelimittablefull
      - alert: TidegateAccessLogDropped
        expr: |
          sum by (job, instance) (increase(tidegate_access_log_dropped_total[10m])) > 0
            unless on (job, instance) tidegate_maintenance == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is dropping access log lines"
          description: "The disk is full, or the disk or log reader cannot keep up."
          runbook_url: docs/runbook.md#tidegateaccesslogdropped
      - alert: TidegateStateNotWritten
        expr: |
          (sum by (job, instance) (increase(tidegate_state_writes_total{result="failed"}[10m])) > 0
            or max by (job, instance) (tidegate_disk_stalled) == 1)
            unless on (job, instance) tidegate_maintenance == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write its state"
          description: "After a restart, the node could lose its ID and overrides, or fall back to an older configuration."
          runbook_url: docs/runbook.md#tidegatestatenotwritten
