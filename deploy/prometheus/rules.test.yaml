# promtool test rules rules.test.yaml

rule_files: [rules.yaml]
evaluation_interval: 1m

tests:
  - name: each failure fires its alert
    interval: 1m
    input_series:
      - { series: 'tidegate_ready{job="lb",instance="a"}', values: "0x180" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web",state="up"}', values: "0x180" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web",state="down"}', values: "2x180" }
      - { series: 'tidegate_sessions_total{job="lb",instance="a",rule="web",reason="ok"}', values: "0+600x180" }
      - { series: 'tidegate_sessions_total{job="lb",instance="a",rule="web",reason="no_local_port"}', values: "0+60x180" }
      - { series: 'tidegate_requests_total{job="lb",instance="a",rule="site",route="a",code="2xx"}', values: "0+600x180" }
      - { series: 'tidegate_requests_total{job="lb",instance="a",rule="site",route="a",code="5xx"}', values: "0+60x180" }
      - { series: 'tidegate_accept_pauses_total{job="lb",instance="a",cause="emfile"}', values: "0+1x180" }
      - { series: 'tidegate_descriptor_shortage{job="lb",instance="a"}', values: "1x180" }
      - { series: 'tidegate_memory_pressure{job="lb",instance="a",step="stop_compressing"}', values: "1x180" }
      - { series: 'tidegate_members{job="lb",instance="a",state="failed"}', values: "1x180" }
      - { series: 'tidegate_peers_in_maintenance{job="lb",instance="a",state="failed"}', values: "0x180" }
      - { series: 'tidegate_peers_in_maintenance{job="lb",instance="a",state="running"}', values: "0x180" }
      - { series: 'tidegate_gossip_alone{job="lb",instance="a"}', values: "1x180" }
      - { series: 'tidegate_breaker_open{job="lb",instance="a",rule="site",backend="10.0.1.1:80"}', values: "1x180" }
      - { series: 'tidegate_config_ok{job="lb",instance="a"}', values: "0x180" }
      - { series: 'tidegate_config_drift{job="lb",instance="a"}', values: "1x180" }
      # Test time starts at the Unix epoch. This certificate expires after 3 hours, and the next series is 30 minutes
      # overdue.
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="certificate",name="www"}', values: "10800x180" }
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="revocation_list",name="ca"}', values: "1800x180" }
      - { series: 'tidegate_acme_placeholder{job="lb",instance="a",name="new"}', values: "1x180" }
      - { series: 'tidegate_acme_consecutive_failures{job="lb",instance="a",name="new",reason="validation",error="dns"}', values: "3x180" }
      - { series: 'tidegate_certificates_ok{job="lb",instance="a"}', values: "0x180" }
      - { series: 'tidegate_gossip_duplicates{job="lb",instance="a"}', values: "1x180" }
      - { series: 'tidegate_gossip_clones{job="lb",instance="a"}', values: "1x180" }
      - { series: 'tidegate_gossip_dropped_total{job="lb",instance="a",reason="unknown_key"}', values: "0+60x180" }
      - { series: 'tidegate_jwks_fetches_total{job="lb",instance="a",source="down",result="failed"}', values: "0+6x180" }
      - { series: 'tidegate_jwks_fetches_total{job="lb",instance="a",source="down",result="ok"}', values: "1x180" }
      - { series: 'tidegate_jwks_fetches_total{job="lb",instance="a",source="flaky",result="failed"}', values: "0+1x180" }
      - { series: 'tidegate_jwks_fetches_total{job="lb",instance="a",source="flaky",result="ok"}', values: "0+1x180" }
      - { series: 'tidegate_limit_untracked_total{job="lb",instance="a",rule="web"}', values: "0+9x180" }
      - { series: 'tidegate_access_log_dropped_total{job="lb",instance="a"}', values: "0+9x180" }
      - { series: 'tidegate_state_writes_total{job="lb",instance="a",result="failed"}', values: "0+1x180" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="TidegateAcceptPauses"}', value: 1 }
          - { labels: '{alertname="TidegateAccessLogDropped"}', value: 1 }
          - { labels: '{alertname="TidegateAcmeOrderFailed"}', value: 1 }
          - { labels: '{alertname="TidegateAcmePlaceholder"}', value: 1 }
          - { labels: '{alertname="TidegateBackendDown"}', value: 1 }
          - { labels: '{alertname="TidegateCertificateEnds"}', value: 1 }
          - { labels: '{alertname="TidegateCertificateExpires"}', value: 1 }
          - { labels: '{alertname="TidegateCertificatesRefused"}', value: 1 }
          - { labels: '{alertname="TidegateCircuitOpen"}', value: 1 }
          - { labels: '{alertname="TidegateClonedNode"}', value: 1 }
          - { labels: '{alertname="TidegateConfigDrift"}', value: 1 }
          - { labels: '{alertname="TidegateConfigRefused"}', value: 1 }
          - { labels: '{alertname="TidegateDescriptorShortage"}', value: 1 }
          - { labels: '{alertname="TidegateDuplicateNode"}', value: 1 }
          - { labels: '{alertname="TidegateGossipDropped"}', value: 1 }
          - { labels: '{alertname="TidegateJwksFetchFailed"}', value: 1 }
          - { labels: '{alertname="TidegateLimitTableFull"}', value: 1 }
          - { labels: '{alertname="TidegateMemoryPressure"}', value: 1 }
          - { labels: '{alertname="TidegateNoBackend"}', value: 1 }
          - { labels: '{alertname="TidegateNoLocalPort"}', value: 1 }
          - { labels: '{alertname="TidegateNoNode"}', value: 1 }
          - { labels: '{alertname="TidegateNodeAlone"}', value: 1 }
          - { labels: '{alertname="TidegateNodeFailed"}', value: 1 }
          - { labels: '{alertname="TidegateRequestsFail"}', value: 1 }
          - { labels: '{alertname="TidegateRevocationsOverdue"}', value: 1 }
          - { labels: '{alertname="TidegateSessionsFail"}', value: 1 }
          - { labels: '{alertname="TidegateStateNotWritten"}', value: 1 }

  - name: a stalled disk raises an alert although no write fails
    interval: 1m
    input_series:
      - { series: 'tidegate_state_writes_total{job="lb",instance="a",result="failed"}', values: "0x20" }
      - { series: 'tidegate_disk_stalled{job="lb",instance="a"}', values: "1x20" }
      - { series: 'tidegate_disk_stalled{job="lb",instance="b"}', values: "0x20" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="TidegateStateNotWritten",alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{instance="a"}', value: 1 }

  - name: a route has no backend when all its groups with a nonzero weight are down
    interval: 1m
    input_series:
      - { series: 'tidegate_ready{job="lb",instance="a"}', values: "1x60" }
      # Another group serves the route.
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web/canary",state="up"}', values: "2x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web/canary",state="down"}', values: "0x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web/canary#2",state="up"}', values: "0x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web/canary#2",state="down"}', values: "1x60" }
      - { series: 'tidegate_group_weight{job="lb",instance="a",rule="web/canary"}', values: "90x60" }
      - { series: 'tidegate_group_weight{job="lb",instance="a",rule="web/canary#2"}', values: "10x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="upstream:next",state="up"}', values: "0x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="upstream:next",state="down"}', values: "1x60" }
      - { series: 'tidegate_group_bypassed{job="lb",instance="a",rule="upstream:next"}', values: "1x60" }
      # The other group gets no requests.
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web/blue",state="up"}', values: "0x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web/blue",state="down"}', values: "2x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web/blue#2",state="up"}', values: "2x60" }
      - { series: 'tidegate_group_weight{job="lb",instance="a",rule="web/blue"}', values: "1x60" }
      - { series: 'tidegate_group_weight{job="lb",instance="a",rule="web/blue#2"}', values: "0x60" }
      # Names that end in a number without being groups.
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="tcp",state="up"}', values: "1x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="tcp#2",state="up"}', values: "0x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="tcp#2",state="down"}', values: "1x60" }
    promql_expr_test:
      - expr: count by (alertname, rule) (ALERTS{alertstate="firing",alertname="TidegateNoBackend"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="TidegateNoBackend", rule="web/blue"}', value: 1 }
          - { labels: '{alertname="TidegateNoBackend", rule="tcp#2"}', value: 1 }

  - name: a stopped group with weight 0 raises no alert
    interval: 1m
    input_series:
      - { series: 'tidegate_ready{job="lb",instance="a"}', values: "1x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="upstream:blue",state="up"}', values: "0x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="upstream:blue",state="down"}', values: "1x60" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="upstream:blue",state="ejected"}', values: "1x60" }
      - { series: 'tidegate_group_weight{job="lb",instance="a",rule="upstream:blue"}', values: "0x60" }
      - { series: 'tidegate_group_idle{job="lb",instance="a",rule="upstream:blue"}', values: "1x60" }
      - { series: 'tidegate_breaker_open{job="lb",instance="a",rule="upstream:red",backend="r"}', values: "1x60" }
      - { series: 'tidegate_group_idle{job="lb",instance="a",rule="upstream:red"}', values: "1x60" }
      # This group was restarted many times, and has a weight again.
      - { series: 'tidegate_backend_up{job="lb",instance="a",rule="upstream:green",backend="g"}', values: "1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1x30" }
      - { series: 'tidegate_group_idle{job="lb",instance="a",rule="upstream:green"}', values: "1x30" }
    promql_expr_test:
      - expr: count by (alertname, rule) (ALERTS)
        eval_time: 50m
        exp_samples: []

  - name: no node was ever scraped
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="TidegateNoNode"}', value: 1 }]

  - name: all nodes of one cluster stop exporting metrics
    interval: 1m
    input_series:
      - { series: 'tidegate_ready{job="lb",instance="a"}', values: "1x30 _x90" }
      - { series: 'tidegate_ready{job="lb",instance="b"}', values: "1x32 _x88" }
      - { series: 'tidegate_ready{job="other",instance="c"}', values: "1x120" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples: [{ labels: '{alertname="TidegateNoNode", job="lb"}', value: 1 }]

  - name: an unfinished migration to encrypted gossip
    interval: 1m
    input_series:
      - { series: 'tidegate_ready{job="lb",instance="a"}', values: "1x1500" }
      - { series: 'tidegate_gossip_authenticated{job="lb",instance="a"}', values: "0x1500" }
      - { series: 'tidegate_gossip_sealing_key{job="lb",instance="a"}', values: "1x1500" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 23h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples: [{ labels: '{alertname="TidegateGossipPlaintext"}', value: 1 }]

  - name: a flapping backend alerts, and occasional restarts do not
    interval: 1m
    input_series:
      - { series: 'tidegate_ready{job="lb",instance="a"}', values: "1x180" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web",state="up"}', values: "2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5 2x2 1x5" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web",state="down"}', values: "0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5 0x2 1x5" }
      - { series: 'tidegate_backend_up{job="lb",instance="a",rule="web",backend="10.0.1.1:80"}', values: "1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5 1x2 0x5" }
      - { series: 'tidegate_backend_up{job="lb",instance="a",rule="web",backend="10.0.1.2:80"}', values: "1x40 0x2 1x40 0x2 1x40 0x2 1x40 0x2" }
    promql_expr_test:
      - expr: count by (alertname, backend) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples: [{ labels: '{alertname="TidegateBackendFlaps", backend="10.0.1.1:80"}', value: 1 }]

  - name: an error rate that oscillates around the threshold pages once
    interval: 1m
    input_series:
      - { series: 'tidegate_ready{job="lb",instance="a"}', values: "1x110" }
      - { series: 'tidegate_requests_total{job="lb",instance="a",rule="site",route="a",code="2xx"}', values: "0+540x110" }
      - { series: 'tidegate_requests_total{job="lb",instance="a",rule="site",route="a",code="5xx"}', values: "0+60x9 600+12x7 696+60x9 1296+12x7 1392+60x9 1992+12x7 2088+60x9 2688+12x7 2784+60x9 3384+12x7 3480+60x9 4080+12x7" }
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[80m]) >= 80)
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="TidegateRequestsFail"}', value: 1 }]

  - name: normal operation fires no alert
    interval: 1m
    input_series:
      # A rolling restart.
      - { series: 'tidegate_ready{job="lb",instance="a"}', values: "1x30 0 _ 1x148" }
      - { series: 'tidegate_ready{job="lb",instance="b"}', values: "1x40 0 _ 1x138" }
      - { series: 'tidegate_config_drift{job="lb",instance="a"}', values: "0x30 1x10 0x140" }
      # One backend is drained permanently, and one restarts.
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web",state="drain"}', values: "1x180" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web",state="up"}', values: "2x60 1x5 2x115" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="web",state="down"}', values: "0x60 1x5 0x115" }
      # An operator drained all backends of a rule.
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="old",state="up"}', values: "0x180" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="old",state="drain"}', values: "2x180" }
      # Traffic is very low, and 25% of sessions fail.
      - { series: 'tidegate_sessions_total{job="lb",instance="a",rule="web",reason="ok"}', values: "0+3x180" }
      - { series: 'tidegate_sessions_total{job="lb",instance="a",rule="web",reason="upstream_reset"}', values: "0+1x180" }
      # Rejections by configured limits are not failures.
      - { series: 'tidegate_sessions_total{job="lb",instance="a",rule="api",reason="rate_limited"}', values: "0+6000x180" }
      - { series: 'tidegate_requests_total{job="lb",instance="a",rule="api",route="a",code="4xx"}', values: "0+6000x180" }
      # Nodes rejoin.
      - { series: 'tidegate_gossip_dropped_total{job="lb",instance="a",reason="unknown_boot"}', values: "0+60x180" }
      # A port scan.
      - { series: 'tidegate_gossip_dropped_total{job="lb",instance="a",reason="too_short"}', values: "0x60 1000x120" }
      # The cluster deliberately uses plaintext gossip.
      - { series: 'tidegate_gossip_authenticated{job="lb",instance="a"}', values: "0x180" }
      - { series: 'tidegate_gossip_sealing_key{job="lb",instance="a"}', values: "0x180" }
      # Renewed with 30 days left.
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="certificate",name="www"}', values: "2592000x180" }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[3h])
        eval_time: 3h
        exp_samples: []

  # At the evaluation time of 2 hours, each certificate has the time left that its comment states.
  - name: expiry alerts follow the lifetime
    interval: 1m
    input_series:
      # 53 of 160 hours: due for renewal.
      - { series: 'tidegate_certificate_start_timestamp_seconds{job="lb",instance="a",kind="certificate",name="due",file="a.crt"}', values: "-378000+0x180" }
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="certificate",name="due",file="a.crt"}', values: "198000+0x180" }
      # 20 of 160 hours.
      - { series: 'tidegate_certificate_start_timestamp_seconds{job="lb",instance="a",kind="certificate",name="overdue",file="b.crt"}', values: "-496800+0x180" }
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="certificate",name="overdue",file="b.crt"}', values: "79200+0x180" }
      # 10 of 160 hours.
      - { series: 'tidegate_certificate_start_timestamp_seconds{job="lb",instance="a",kind="certificate",name="ending",file="c.crt"}', values: "-532800+0x180" }
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="certificate",name="ending",file="c.crt"}', values: "43200+0x180" }
      # 6 of 90 days.
      - { series: 'tidegate_certificate_start_timestamp_seconds{job="lb",instance="a",kind="certificate",name="long",file="d.crt"}', values: "-7257600+0x180" }
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="certificate",name="long",file="d.crt"}', values: "525600+0x180" }
      # 20 of 160 hours, and the CA has asked for a renewal in 2 hours.
      - { series: 'tidegate_certificate_start_timestamp_seconds{job="lb",instance="a",kind="certificate",name="scheduled"}', values: "-496800+0x180" }
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="certificate",name="scheduled"}', values: "79200+0x180" }
      - { series: 'tidegate_acme_renewal_timestamp_seconds{job="lb",instance="a",name="scheduled"}', values: "14400x180" }
      # 20 of 160 hours, and the next attempt is in 2 hours.
      - { series: 'tidegate_certificate_start_timestamp_seconds{job="lb",instance="a",kind="certificate",name="failing"}', values: "-496800+0x180" }
      - { series: 'tidegate_certificate_expiry_timestamp_seconds{job="lb",instance="a",kind="certificate",name="failing"}', values: "79200+0x180" }
      - { series: 'tidegate_acme_renewal_timestamp_seconds{job="lb",instance="a",name="failing"}', values: "14400x180" }
      - { series: 'tidegate_acme_consecutive_failures{job="lb",instance="a",name="failing",reason="validation",error="dns"}', values: "5x180" }
    promql_expr_test:
      - expr: count by (alertname, name) (ALERTS{alertstate="firing",alertname=~"TidegateCertificate.*"})
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="TidegateCertificateEnds",name="ending"}', value: 1 }
          - { labels: '{alertname="TidegateCertificateExpires",name="ending"}', value: 1 }
          - { labels: '{alertname="TidegateCertificateExpires",name="failing"}', value: 1 }
          - { labels: '{alertname="TidegateCertificateExpires",name="long"}', value: 1 }
          - { labels: '{alertname="TidegateCertificateExpires",name="overdue"}', value: 1 }

  - name: a single failed request on a quiet route is not an incident
    interval: 1m
    input_series:
      - { series: 'tidegate_requests_total{job="lb",instance="a",rule="site",route="blog",code="5xx"}', values: 0x5 1x30 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertname="TidegateRouteFails"}[30m])', eval_time: 30m, exp_samples: [] }

  - name: a maintenance page is not an incident, but errors after it are
    interval: 1m
    input_series:
      - { series: 'tidegate_requests_total{job="lb",instance="a",rule="site",route="blog",code="5xx"}', values: 0x5 60+60x35 }
      - { series: 'tidegate_maintenance_responses_total{job="lb",instance="a",rule="site",route="blog"}', values: _x6 60+60x19 1200x15 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{rule="site",alertstate="firing"}[25m])', eval_time: 25m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{rule="site",alertstate="firing"})
        eval_time: 35m
        exp_samples: [{ labels: '{alertname="TidegateRequestsFail"}', value: 1 }]

  - name: shedding low priority is not an incident
    interval: 1m
    input_series:
      - { series: 'tidegate_requests_total{job="lb",instance="a",rule="site",route="bots",code="5xx"}', values: 0x5 60+60x20 }
      - { series: 'tidegate_low_priority_shed_total{job="lb",instance="a",rule="site",route="bots"}', values: _x6 60+60x20 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{rule="site",alertstate="firing"}[25m])', eval_time: 25m, exp_samples: [] }

  - name: failed first orders raise an alert only if they are the majority
    interval: 1m
    input_series:
      - { series: 'tidegate_acme_on_demand_new_names{job="quiet",instance="a",result="order_failed"}', values: 2x40 }
      - { series: 'tidegate_acme_on_demand_new_names{job="quiet",instance="a",result="issued"}', values: 0x40 }
      - { series: 'tidegate_acme_on_demand_new_names{job="busy",instance="a",result="order_failed"}', values: 9x40 }
      - { series: 'tidegate_acme_on_demand_new_names{job="busy",instance="a",result="issued"}', values: 40x40 }
      - { series: 'tidegate_acme_on_demand_new_names{job="broken",instance="a",result="order_failed"}', values: 8x40 }
      - { series: 'tidegate_acme_on_demand_new_names{job="broken",instance="a",result="issued"}', values: 1x40 }
    promql_expr_test:
      - expr: count by (job, result) (ALERTS{alertname="TidegateOnDemandFails",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{ labels: '{job="broken",result="order_failed"}', value: 1 }]

  - name: on-demand renewals raise an alert only if many names are affected
    interval: 1m
    input_series:
      - { series: 'tidegate_acme_on_demand_names{job="churn",instance="a",state="valid"}', values: 95x40 }
      - { series: 'tidegate_acme_on_demand_names{job="churn",instance="a",state="denied"}', values: 5x40 }
      - { series: 'tidegate_acme_on_demand_names{job="broken",instance="a",state="valid"}', values: 80x40 }
      - { series: 'tidegate_acme_on_demand_names{job="broken",instance="a",state="denied"}', values: 20x40 }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="TidegateOnDemandFails",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{ labels: '{job="broken"}', value: 1 }]

  - name: standbys fire an alert only without a primary
    interval: 1m
    input_series:
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="db",state="up"}', values: "1x20 0x10" }
      - { series: 'tidegate_backend_states{job="lb",instance="a",rule="db",state="standby"}', values: "2x20 3x10" }
    promql_expr_test:
      - expr: count(ALERTS{rule="db"})
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{rule="db",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="TidegateNoBackend"}', value: 1 }]

  - name: kernel alerts ignore short gaps and nodes in maintenance
    interval: 1m
    input_series:
      - { series: 'tidegate_kernel_unavailable{job="lb",instance="a"}', values: "0 1 0 0 1x6" }
      - { series: 'tidegate_kernel_unavailable{job="lb",instance="b"}', values: 1x10 }
      - { series: 'tidegate_maintenance{job="lb",instance="b"}', values: 1x10 }
      - { series: 'tidegate_floating_ip_standbys_behind{job="lb",instance="a",address="10.0.0.9"}', values: "0 1 0 0 1x6" }
      - { series: 'tidegate_floating_ip_standbys_behind{job="lb",instance="c",address="10.0.0.9"}', values: 0x10 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertname=~"TidegateKernel.*",alertstate="firing"}[5m])', eval_time: 5m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertname=~"TidegateKernel.*",alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="TidegateKernelUnavailable"}', value: 1 }
          - { labels: '{alertname="TidegateKernelStandbyBehind"}', value: 1 }
