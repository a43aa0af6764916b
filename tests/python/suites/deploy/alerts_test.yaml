# Checks that each alert fires under its condition and not in a healthy cluster. Run with `promtool test rules alerts_test.yaml`.
rule_files: [../../../../deploy/helm/quorate/files/alerts.yaml]
evaluation_interval: 1m
tests:
  # A healthy cluster, with the namespace label that Kubernetes adds.
  - interval: 1m
    input_series:
      - { series: 'up{namespace="q", job="quorate-peers", instance="a"}', values: 1x200 }
      - { series: 'quorate_ready{namespace="q", job="quorate-peers", instance="a"}', values: 1x200 }
      - { series: 'quorate_definitions_not_applied{namespace="q", job="quorate-peers", instance="a"}', values: 0x200 }
      - { series: 'quorate_start_timestamp_seconds{namespace="q", job="quorate-peers", instance="a"}', values: 5x200 }
      - { series: 'quorate_group_leader{namespace="q", job="quorate-peers", instance="a", group="1"}', values: 1x200 }
      - { series: 'quorate_group_leader{namespace="q", job="quorate-peers", instance="b", group="1"}', values: 0x200 }
      - { series: 'quorate_group_quorum_age_seconds{namespace="q", job="quorate-peers", instance="a", group="1"}', values: 0.2x200 }
      - { series: 'quorate_group_voters{namespace="q", job="quorate-peers", instance="a", group="1"}', values: 2x200 }
      - { series: 'quorate_group_applied_index{namespace="q", job="quorate-peers", instance="a", group="1"}', values: 0+9x200 }
      - { series: 'quorate_group_applied_index{namespace="q", job="quorate-peers", instance="b", group="1"}', values: 0+9x200 }
      - { series: 'quorate_group_replication_lag_entries{namespace="q", job="quorate-peers", instance="a", group="1", node="2"}', values: 7x200 }
      - { series: 'quorate_standby_lag_seconds{namespace="q", job="quorate-peers", instance="a", standby="9"}', values: 0.1x200 }
      - { series: 'quorate_group_term{namespace="q", job="quorate-peers", instance="a", group="1"}', values: 3x200 }
      - { series: 'quorate_group_invariant_violations{namespace="q", job="quorate-peers", instance="a", group="1"}', values: 0x200 }
      - { series: 'quorate_disk_low{namespace="q", job="quorate-peers", instance="a"}', values: 0x200 }
      - { series: 'quorate_log_damaged_entries{namespace="q", job="quorate-peers", instance="a"}', values: 0x200 }
      - { series: 'quorate_disk_free_bytes{namespace="q", job="quorate-peers", instance="a"}', values: 10000000000x200 }
      - { series: 'quorate_memory_high{namespace="q", job="quorate-peers", instance="a"}', values: 0x200 }
      - { series: 'quorate_memory_used_bytes{namespace="q", job="quorate-peers", instance="a"}', values: 500x200 }
      - { series: 'quorate_memory_limit_bytes{namespace="q", job="quorate-peers", instance="a"}', values: 1000x200 }
      - { series: 'quorate_fsync_seconds_bucket{namespace="q", job="quorate-peers", instance="a", le="0.01"}', values: 0+600x200 }
      - { series: 'quorate_fsync_seconds_bucket{namespace="q", job="quorate-peers", instance="a", le="+Inf"}', values: 0+600x200 }
      - { series: 'quorate_publish_seconds_bucket{namespace="q", job="quorate-peers", instance="a", le="0.01"}', values: 0+600x200 }
      - { series: 'quorate_publish_seconds_bucket{namespace="q", job="quorate-peers", instance="a", le="+Inf"}', values: 0+600x200 }
      - { series: 'quorate_published_messages_total{namespace="q", job="quorate-peers", instance="a"}', values: 0+6000x200 }
      - { series: 'quorate_publish_refused_total{namespace="q", job="quorate-peers", instance="a", reason="TOPIC_NOT_FOUND"}', values: 0+6000x200 }
      - { series: 'quorate_publish_refused_total{namespace="q", job="quorate-peers", instance="a", reason="OVERLOADED"}', values: 0+6x200 }
      - { series: 'quorate_queue_messages{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="s", state="dead_lettered"}', values: 4x200 }
      - { series: 'quorate_queue_messages{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="s", state="acked"}', values: 0+5x200 }
      - { series: 'quorate_queue_failed_messages{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="s"}', values: 4x200 }
      - { series: 'quorate_queue_messages{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="delay", state="dead_lettered"}', values: 0+50x200 }
      - { series: 'quorate_queue_messages{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="delay", state="acked"}', values: 0x200 }
      - { series: 'quorate_queue_failed_messages{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="delay"}', values: 0x200 }
      - { series: 'quorate_queue_dead_letters_full{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="s"}', values: 0x200 }
      - { series: 'quorate_queue_dead_letters_expiry_timestamp_seconds{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="s"}', values: 604800x200 }
      - { series: 'quorate_queue_oldest_due_timestamp_seconds{namespace="q", vhost="/", job="quorate-peers", instance="a", group="1", queue="s"}', values: 0+60x200 }
      - { series: 'quorate_link_blocked{namespace="q", job="quorate-peers", instance="a", link="l"}', values: 0x170 1x2 0x28 }
      - { series: 'quorate_tls_certificate_expiry_seconds{namespace="q", job="quorate-peers", instance="a", port="client"}', values: 2592000x200 }
      - { series: 'quorate_build_info{namespace="q", job="quorate-peers", instance="a", version="1.0.0"}', values: 1x200 }
      - { series: 'quorate_build_info{namespace="q", job="quorate-peers", instance="b", version="1.0.0"}', values: 1x200 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 180m }

  # A cluster outside Kubernetes, without a namespace label, that triggers every alert.
  - interval: 1m
    input_series:
      - { series: 'up{job="q", instance="a"}', values: 1x200 }
      - { series: 'up{job="q", instance="b"}', values: 1x20 0x180 }
      - { series: 'up{job="another", instance="x"}', values: 0x200 }
      - { series: 'quorate_ready{job="q", instance="a"}', values: 0x200 }
      - { series: 'quorate_start_timestamp_seconds{job="q", instance="a"}', values: 0+300x200 }
      - { series: 'quorate_group_leader{job="q", instance="a", group="1"}', values: 0x200 }
      - { series: 'quorate_group_leader{job="q", instance="a", group="2"}', values: 1x200 }
      - { series: 'quorate_group_quorum_age_seconds{job="q", instance="a", group="2"}', values: 0+60x200 }
      - { series: 'quorate_group_voters{job="q", instance="a", group="1"}', values: 3x200 }
      - { series: 'quorate_group_applied_index{job="q", instance="a", group="1"}', values: 5x200 }
      - { series: 'quorate_group_replication_lag_entries{job="q", instance="a", group="1", node="2"}', values: 50000x200 }
      - { series: 'quorate_standby_lag_seconds{job="q", instance="a", standby="9"}', values: 90x200 }
      - { series: 'quorate_group_term{job="q", instance="a", group="1"}', values: 0+1x200 }
      - { series: 'quorate_group_invariant_violations{job="q", instance="a", group="1"}', values: 1x200 }
      - { series: 'quorate_disk_low{job="q", instance="a"}', values: 1x200 }
      - { series: 'quorate_log_damaged_entries{job="q", instance="a"}', values: 1x200 }
      - { series: 'quorate_disk_free_bytes{job="q", instance="a"}', values: 10000000000-10000000x200 }
      - { series: 'quorate_memory_high{job="q", instance="a"}', values: 1x200 }
      - { series: 'quorate_node_fault{job="q", instance="a", cause="NODE_SLOW"}', values: 1x200 }
      - { series: 'quorate_memory_used_bytes{job="q", instance="b"}', values: 990x200 }
      - { series: 'quorate_memory_limit_bytes{job="q", instance="b"}', values: 1000x200 }
      - { series: 'quorate_fsync_seconds_bucket{job="q", instance="a", le="0.01"}', values: 0+300x200 }
      - { series: 'quorate_fsync_seconds_bucket{job="q", instance="a", le="0.5"}', values: 0+600x200 }
      - { series: 'quorate_fsync_seconds_bucket{job="q", instance="a", le="+Inf"}', values: 0+600x200 }
      - { series: 'quorate_publish_seconds_bucket{job="q", instance="a", le="1"}', values: 0+300x200 }
      - { series: 'quorate_publish_seconds_bucket{job="q", instance="a", le="4"}', values: 0+600x200 }
      - { series: 'quorate_publish_seconds_bucket{job="q", instance="a", le="+Inf"}', values: 0+600x200 }
      - { series: 'quorate_published_messages_total{job="q", instance="a"}', values: 0x200 }
      - { series: 'quorate_publish_refused_total{job="q", instance="a", reason="NO_QUORUM"}', values: 0+60x200 }
      - { series: 'quorate_queue_messages{job="q", instance="a", vhost="/", group="1", queue="s", state="dead_lettered"}', values: 0+40x200 }
      - { series: 'quorate_queue_messages{job="q", instance="a", vhost="/", group="1", queue="s", state="acked"}', values: 0+4x200 }
      - { series: 'quorate_queue_failed_messages{job="q", instance="a", vhost="/", group="1", queue="s"}', values: 0+40x200 }
      - { series: 'quorate_queue_dead_letters_full{job="q", instance="a", vhost="/", group="1", queue="s"}', values: 1x200 }
      - { series: 'quorate_queue_dead_letters_expiry_timestamp_seconds{job="q", instance="a", vhost="/", group="1", queue="s"}', values: 80000x200 }
      - { series: 'quorate_queue_oldest_due_timestamp_seconds{job="q", instance="a", vhost="/", group="1", queue="s"}', values: 0x200 }
      - { series: 'quorate_link_blocked{job="q", instance="a", link="l"}', values: 1x200 }
      - { series: 'quorate_definitions_not_applied{job="q", instance="a"}', values: 1x200 }
      - { series: 'quorate_tls_certificate_expiry_seconds{job="q", instance="a", port="client"}', values: 86400x200 }
      - { series: 'quorate_build_info{job="q", instance="a", version="1.0.0"}', values: 1x200 }
      - { series: 'quorate_build_info{job="q", instance="b", version="1.1.0"}', values: 1x200 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="QuorateNodeDown"}', value: 1 }
          - { labels: '{alertname="QuorateNodeNotReady"}', value: 1 }
          - { labels: '{alertname="QuorateNodeFaulty"}', value: 1 }
          - { labels: '{alertname="QuorateNodeRestarting"}', value: 1 }
          - { labels: '{alertname="QuorateGroupWithoutLeader"}', value: 2 }
          - { labels: '{alertname="QuorateGroupUnderReplicated"}', value: 1 }
          - { labels: '{alertname="QuorateReplicationLagging"}', value: 1 }
          - { labels: '{alertname="QuorateStandbyBehind"}', value: 1 }
          - { labels: '{alertname="QuorateFrequentLeaderChanges"}', value: 1 }
          - { labels: '{alertname="QuorateCounterMismatch"}', value: 1 }
          - { labels: '{alertname="QuorateDiskLow"}', value: 1 }
          - { labels: '{alertname="QuorateLogDamaged"}', value: 1 }
          - { labels: '{alertname="QuorateMemoryHigh"}', value: 2 }
          - { labels: '{alertname="QuorateFsyncSlow"}', value: 1 }
          - { labels: '{alertname="QuorateConfirmSlow"}', value: 1 }
          - { labels: '{alertname="QuoratePublishesRefused"}', value: 1 }
          - { labels: '{alertname="QuorateDeadLettersGrow"}', value: 1 }
          - { labels: '{alertname="QuorateDeadLettersExpiring"}', value: 1 }
          - { labels: '{alertname="QuorateDeadLettersFull"}', value: 1 }
          - { labels: '{alertname="QuorateQueueFailing"}', value: 1 }
          - { labels: '{alertname="QuorateLinkBlocked"}', value: 1 }
          - { labels: '{alertname="QuorateCertificateExpires"}', value: 1 }
          - { labels: '{alertname="QuorateDefinitionsNotApplied"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"QuorateDiskFilling|QuorateQueueBehind|QuorateVersionsMixed"})
        eval_time: 180m
        exp_samples:
          - { labels: '{alertname="QuorateDiskFilling"}', value: 1 }
          - { labels: '{alertname="QuorateQueueBehind"}', value: 1 }
          - { labels: '{alertname="QuorateVersionsMixed"}', value: 1 }

  # The standby `s` is far behind, with an unknown lag. It still has old messages, an old membership and the deleted group 2.
  - interval: 1m
    input_series:
      - { series: 'quorate_standby_lag_seconds{job="q", instance="a", standby="9"}', values: Inf Inf Inf Inf Inf Inf Inf Inf 90x70 }
      - { series: 'quorate_group_replication_lag_entries{job="q", instance="a", group="1", node="9"}', values: 50000x70 }
      - { series: 'quorate_group_leader{job="q", instance="a", group="1"}', values: 1x70 }
      - { series: 'quorate_group_voters{job="q", instance="a", group="1"}', values: 1x70 }
      - { series: 'quorate_group_applied_index{job="q", instance="a", group="1"}', values: 50005x70 }
      - { series: 'quorate_group_role{job="q", instance="s", group="1", role="learner"}', values: 1x70 }
      - { series: 'quorate_group_role{job="q", instance="s", group="2", role="learner"}', values: 1x70 }
      - { series: 'quorate_group_leader{job="q", instance="s", group="2"}', values: 0x70 }
      - { series: 'quorate_group_voters{job="q", instance="s", group="1"}', values: 3x70 }
      - { series: 'quorate_queue_dead_letters_full{job="q", instance="s", vhost="/", group="1", queue="s"}', values: 1x70 }
      - { series: 'quorate_queue_dead_letters_expiry_timestamp_seconds{job="q", instance="s", vhost="/", group="1", queue="s"}', values: 0x70 }
      - { series: 'quorate_queue_oldest_due_timestamp_seconds{job="q", instance="s", vhost="/", group="1", queue="s"}', values: 0x70 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="QuorateStandbyBehind"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="QuorateStandbyBehind"}', value: 1 }

  # A standby does not make up for a missing voter.
  - interval: 1m
    input_series:
      - { series: 'quorate_group_voters{job="q", instance="a", group="1"}', values: 3x10 }
      - { series: 'quorate_group_applied_index{job="q", instance="a", group="1"}', values: 5x10 }
      - { series: 'quorate_group_applied_index{job="q", instance="b", group="1"}', values: 5x10 }
      - { series: 'quorate_group_applied_index{job="q", instance="s", group="1"}', values: 5x10 }
      - { series: 'quorate_group_role{job="q", instance="s", group="1", role="learner"}', values: 1x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateGroupUnderReplicated"}', value: 1 }

  # A consumer that requeues every message is failing. One that also acks most of them is not.
  - interval: 1m
    input_series:
      - { series: 'quorate_queue_redelivered_total{job="q", group="1", queue="loop"}', values: 0+40x30 }
      - { series: 'quorate_queue_messages{job="q", group="1", queue="loop", state="acked"}', values: 0x30 }
      - { series: 'quorate_queue_redelivered_total{job="q", group="1", queue="busy"}', values: 0+40x30 }
      - { series: 'quorate_queue_messages{job="q", group="1", queue="busy", state="acked"}', values: 0+400x30 }
    promql_expr_test:
      - expr: count by (queue) (ALERTS{alertstate="firing", alertname="QuorateQueueFailing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{queue="loop"}', value: 1 }

  # A drop counts, however many messages are acked.
  - interval: 1m
    input_series:
      - { series: 'quorate_messages_removed_total{job="q", group="1", cause="rejected"}', values: 0+1x30 }
      - { series: 'quorate_messages_removed_total{job="q", group="1", cause="acked"}', values: 0+400x30 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="QuorateMessagesDropped"}', value: 1 }

  # Queues that are reported without a name trigger the same alerts as named ones.
  - interval: 1m
    input_series:
      - { series: 'quorate_queue_messages{job="q", group="1", state="dead"}', values: 0+4x70 }
      - { series: 'quorate_queue_failed_messages{job="q", group="1"}', values: 0+4x70 }
      - { series: 'quorate_queue_dead_letters_full{job="q", group="1"}', values: 1x70 }
      - { series: 'quorate_queue_dead_letters_full{job="q", group="1", queue="s"}', values: 1x70 }
      - { series: 'quorate_queue_dead_letters_expiry_timestamp_seconds{job="q", group="1"}', values: 80000x70 }
      - { series: 'quorate_queue_oldest_due_timestamp_seconds{job="q", group="1"}', values: 0x70 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", queue=""})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="QuorateDeadLettersGrow"}', value: 1 }
          - { labels: '{alertname="QuorateDeadLettersExpiring"}', value: 1 }
          - { labels: '{alertname="QuorateDeadLettersFull"}', value: 1 }
          - { labels: '{alertname="QuorateQueueBehind"}', value: 1 }
    alert_rule_test:
      - alertname: QuorateDeadLettersFull
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: warning, job: q, group: "1" }
            exp_annotations:
              summary: Queue (name omitted) of q has reached its dead-letter limit
              description: The queue drops its oldest dead letters, or refuses publishes.
          - exp_labels: { severity: warning, job: q, group: "1", queue: s }
            exp_annotations:
              summary: Queue s of q has reached its dead-letter limit
              description: The queue drops its oldest dead letters, or refuses publishes.
