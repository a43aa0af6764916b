# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate-dashboard
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
    grafana_dashboard: '1'
data:
  quorate.json: |
    {
      "title": "Quorate",
      "uid": "quorate",
      "tags": [
        "quorate"
      ],
      "schemaVersion": 39,
      "version": 1,
      "editable": true,
      "refresh": "30s",
      "time": {
        "from": "now-1h",
        "to": "now"
      },
      "templating": {
        "list": [
          {
            "name": "datasource",
            "type": "datasource",
            "query": "prometheus",
            "label": "Data source"
          },
          {
            "name": "job",
            "type": "query",
            "label": "Cluster",
            "datasource": {
              "type": "prometheus",
              "uid": "${datasource}"
            },
            "query": {
              "query": "label_values(quorate_ready, job)",
              "refId": "job"
            },
            "includeAll": true,
            "multi": true,
            "refresh": 2,
            "current": {
              "text": "All",
              "value": "$__all"
            }
          }
        ]
      },
      "panels": [
        {
          "id": 1,
          "type": "stat",
          "title": "Nodes ready",
          "description": "Nodes that are serving as voters in all of their groups",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 4,
            "w": 6,
            "x": 0,
            "y": 0
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(quorate_ready{job=~\"$job\"})",
              "legendFormat": "ready",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 2,
          "type": "stat",
          "title": "Groups without a leader",
          "description": "Publishes to the virtual hosts of these groups are not confirmed",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 4,
            "w": 6,
            "x": 6,
            "y": 0
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "count(sum by (group) (quorate_group_leader{job=~\"$job\"}) == 0) or vector(0)",
              "legendFormat": "groups",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0,
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "red",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          }
        },
        {
          "id": 3,
          "type": "stat",
          "title": "Inconsistent queues",
          "description": "Queues whose counters do not add up. Any value above 0 is a bug in Quorate",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 4,
            "w": 6,
            "x": 12,
            "y": 0
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(max by (group) (quorate_group_invariant_violations{job=~\"$job\"}))",
              "legendFormat": "queues",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0,
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "red",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          }
        },
        {
          "id": 4,
          "type": "stat",
          "title": "Unsettled messages",
          "description": "Total of all queues",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 4,
            "w": 6,
            "x": 18,
            "y": 0
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(max by (group) (quorate_group_unsettled_messages{job=~\"$job\"}))",
              "legendFormat": "messages",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 5,
          "type": "row",
          "title": "Publishing and consuming",
          "collapsed": false,
          "gridPos": {
            "h": 1,
            "w": 24,
            "x": 0,
            "y": 4
          },
          "panels": []
        },
        {
          "id": 6,
          "type": "timeseries",
          "title": "Message rates",
          "description": "Messages per second, summed over all nodes",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 0,
            "y": 5
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(rate(quorate_published_messages_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "published",
              "refId": "A"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(rate(quorate_delivered_messages_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "delivered",
              "refId": "B"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(rate(quorate_settled_messages_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "settled",
              "refId": "C"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 7,
          "type": "timeseries",
          "title": "Confirm latency",
          "description": "Time from the arrival of a publish to its confirm",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 8,
            "y": 5
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "histogram_quantile(0.5, sum by (le) (rate(quorate_publish_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
              "legendFormat": "p50",
              "refId": "A"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "histogram_quantile(0.99, sum by (le) (rate(quorate_publish_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
              "legendFormat": "p99",
              "refId": "B"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "histogram_quantile(0.999, sum by (le) (rate(quorate_publish_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
              "legendFormat": "p99.9",
              "refId": "C"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 8,
          "type": "timeseries",
          "title": "Publishes refused",
          "description": "Refused publishes per second, by reason code",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 16,
            "y": 5
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum by (reason) (rate(quorate_publish_refused_total{job=~\"$job\"}[$__rate_interval]))",
              "legendFormat": "{{reason}}",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 9,
          "type": "timeseries",
          "title": "Connections and consumers",
          "description": "Open client connections and attached consumers",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 0,
            "y": 13
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(quorate_client_connections{job=~\"$job\"})",
              "legendFormat": "connections",
              "refId": "A"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(quorate_consumers{job=~\"$job\"})",
              "legendFormat": "consumers",
              "refId": "B"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 10,
          "type": "row",
          "title": "Queues",
          "collapsed": false,
          "gridPos": {
            "h": 1,
            "w": 24,
            "x": 0,
            "y": 21
          },
          "panels": []
        },
        {
          "id": 11,
          "type": "timeseries",
          "title": "Waiting",
          "description": "Ready and delayed messages of the ten queues that have the most",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 0,
            "y": 22
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "topk(10, sum by (group, queue) (max by (group, queue, state) (quorate_queue_messages{job=~\"$job\", state=~\"ready|delayed\"})))",
              "legendFormat": "{{queue}} ({{group}})",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 12,
          "type": "timeseries",
          "title": "Oldest",
          "description": "Age of the oldest ready or unacked message in the ten queues furthest behind. Above one minute, a queue is behind",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 8,
            "y": 22
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "topk(10, time() - min by (group, queue) (quorate_queue_oldest_due_timestamp_seconds{job=~\"$job\"}))",
              "legendFormat": "{{queue}} ({{group}})",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 13,
          "type": "timeseries",
          "title": "Failed messages",
          "description": "Messages per second that are dead-lettered, dropped or expire, except in delay queues",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 16,
            "y": 22
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "max by (group, queue) (rate(quorate_queue_failed_messages{job=~\"$job\"}[$__rate_interval])) > 0",
              "legendFormat": "{{queue}} ({{group}})",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 14,
          "type": "row",
          "title": "Groups",
          "collapsed": false,
          "gridPos": {
            "h": 1,
            "w": 24,
            "x": 0,
            "y": 30
          },
          "panels": []
        },
        {
          "id": 15,
          "type": "timeseries",
          "title": "Leaders per node",
          "description": "Number of groups that each node leads",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 0,
            "y": 31
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum by (instance) (quorate_group_leader{job=~\"$job\"})",
              "legendFormat": "{{instance}}",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 16,
          "type": "timeseries",
          "title": "Replication lag",
          "description": "Number of log entries by which each replica is behind its leader",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 8,
            "y": 31
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "max by (group, node) (quorate_group_replication_lag_entries{job=~\"$job\"})",
              "legendFormat": "group {{group}}, node {{node}}",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 17,
          "type": "timeseries",
          "title": "Elections",
          "description": "Increase of the Raft term in the last 15 minutes",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 16,
            "y": 31
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "max by (group) (delta(quorate_group_term{job=~\"$job\"}[15m]))",
              "legendFormat": "group {{group}}",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 18,
          "type": "row",
          "title": "Disk and memory",
          "collapsed": false,
          "gridPos": {
            "h": 1,
            "w": 24,
            "x": 0,
            "y": 39
          },
          "panels": []
        },
        {
          "id": 19,
          "type": "timeseries",
          "title": "Fsync latency",
          "description": "99th percentile of the group commits of each node",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 0,
            "y": 40
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "histogram_quantile(0.99, sum by (instance, le) (rate(quorate_fsync_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
              "legendFormat": "{{instance}}",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 20,
          "type": "timeseries",
          "title": "Free disk space",
          "description": "Free space on the data disk of each node",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 8,
            "y": 40
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "quorate_disk_free_bytes{job=~\"$job\"}",
              "legendFormat": "{{instance}}",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 21,
          "type": "timeseries",
          "title": "Log size",
          "description": "Total size of the log, and the live part that cannot be reclaimed yet",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 16,
            "y": 40
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "quorate_log_bytes{job=~\"$job\"}",
              "legendFormat": "{{instance}}",
              "refId": "A"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "quorate_log_live_bytes{job=~\"$job\"}",
              "legendFormat": "{{instance}} live",
              "refId": "B"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "min": 0
            },
            "overrides": []
          }
        },
        {
          "id": 22,
          "type": "timeseries",
          "title": "Memory usage",
          "description": "Memory usage as a fraction of each node's limit",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "h": 8,
            "w": 8,
            "x": 0,
            "y": 48
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "quorate_memory_used_bytes{job=~\"$job\"} / quorate_memory_limit_bytes{job=~\"$job\"}",
              "legendFormat": "{{instance}}",
              "refId": "A"
            }
          ],
          "fieldConfig": {
            "defaults": {
              "unit": "percentunit",
              "min": 0
            },
            "overrides": []
          }
        }
      ]
    }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: quorate
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  groups:
    - name: quorate
      rules:
        - alert: QuorateNodeDown
          expr: up == 0 and on (namespace, job) last_over_time(quorate_ready[1h])
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} is down
            description: Prometheus has not been able to scrape this node of {{ $labels.job }} for two minutes.
        - alert: QuorateNodeNotReady
          expr: quorate_ready == 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} is running but not ready
            description: The node is not serving as a voter in all of its groups. Its /readyz endpoint shows the reason.
        - alert: QuorateNodeFaulty
          expr: quorate_node_fault == 1
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} has the fault {{ $labels.cause }}
            description: The node runs, but its disk or network keeps it from making progress. `quorate cluster status` says
              what to check.
        - alert: QuorateNodeRestarting
          expr: changes(quorate_start_timestamp_seconds[30m]) > 3
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} keeps restarting
            description: The node has started {{ $value }} times in 30 minutes. Check the end of the previous run's log.
        - alert: QuorateGroupWithoutLeader
          expr: |
            sum by (namespace, job, group) (quorate_group_leader unless on (job, instance, group) quorate_group_role{role="learner"}) == 0
            or min by (namespace, job, group) (quorate_group_quorum_age_seconds) > 15
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: Group {{ $labels.group }} of {{ $labels.job }} has no leader with a majority
            description: Publishes and deliveries have stopped in the virtual host that this group serves.
        - alert: QuorateGroupUnderReplicated
          expr: |
            max by (namespace, job, group) (quorate_group_voters unless on (job, instance, group) quorate_group_role{role="learner"})
            > count by (namespace, job, group) (quorate_group_applied_index unless on (job, instance, group) quorate_group_role{role="learner"})
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Group {{ $labels.group }} of {{ $labels.job }} has fewer replicas than voters
            description: The group has {{ $value }} voters, but fewer nodes report metrics for it. One more failure could
              make it unavailable.
        - alert: QuorateReplicationLagging
          expr: |
            quorate_group_replication_lag_entries > 10000
            unless on (job, instance, node) label_replace(quorate_standby_lag_seconds, "node", "$1", "standby", "(.+)")
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.node }} is behind in group {{ $labels.group }} of {{ $labels.job }}
            description: The node is {{ $value }} log entries behind the leader. Its disk or network may be too slow for the
              load.
        - alert: QuorateStandbyBehind
          expr: max by (namespace, job, standby) (quorate_standby_lag_seconds) > 60
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Standby {{ $labels.standby }} of {{ $labels.job }} is behind
            description: Its lag is {{ $value | humanizeDuration }}. A promotion would lose the messages of this period.
        - alert: QuorateFrequentLeaderChanges
          expr: max by (namespace, job, group) (delta(quorate_group_term[15m])) > 5
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: Group {{ $labels.group }} of {{ $labels.job }} has frequent leader elections
            description: '{{ $value }} elections in 15 minutes. Each election briefly delays confirms.'
        - alert: QuorateCounterMismatch
          expr: quorate_group_invariant_violations > 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: Queue counters of group {{ $labels.group }} on {{ $labels.instance }} are inconsistent
            description: '{{ $value }} queues account for more or fewer messages than were routed to them. This is a bug in
              Quorate.'
        - alert: QuorateDiskLow
          expr: quorate_disk_low == 1
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: The data disk of {{ $labels.instance }} is nearly full
            description: Publishes through this node, and to groups that depend on it, are refused (DISK_LOW). Consuming continues.{{
              with printf "topk(1, quorate_largest_backlog_bytes{instance=%q})" $labels.instance | query }} The largest backlog
              is in {{ first . | label "queue" }} of virtual host {{ first . | label "vhost" }}.{{ end }}
        - alert: QuorateLogDamaged
          expr: quorate_log_damaged_entries > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Messages on the disk of {{ $labels.instance }} are damaged
            description: '{{ $value }} log entries have not been repaired from another node. Restart nodes that are down,
              then check this disk.'
        - alert: QuorateDiskFilling
          expr: predict_linear(quorate_disk_free_bytes[6h], 24 * 3600) < 0
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: The data disk of {{ $labels.instance }} will be full within a day
            description: Predicted from the last six hours. Messages are published faster than they are settled or expire.
        - alert: QuorateMemoryHigh
          expr: quorate_memory_high == 1 or quorate_memory_used_bytes / quorate_memory_limit_bytes > 0.95
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: Node {{ $labels.instance }} is near its memory limit
            description: Publishes through this node are refused (MEMORY_HIGH), and the operating system may kill it. Consuming
              continues.
        - alert: QuorateFsyncSlow
          expr: |
            histogram_quantile(0.99, sum by (namespace, job, instance, le) (rate(quorate_fsync_seconds_bucket[5m]))) > 0.1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: The disk of {{ $labels.instance }} is slow to sync
            description: The 99th percentile of fsync latency is {{ $value | humanizeDuration }}. Each confirm waits for a
              majority of the disks.
        - alert: QuorateConfirmSlow
          expr: |
            histogram_quantile(0.99, sum by (namespace, job, le) (rate(quorate_publish_seconds_bucket[5m]))) > 1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Publishes of {{ $labels.job }} are confirmed slowly
            description: The 99th percentile of confirm latency is {{ $value | humanizeDuration }}.
        - alert: QuoratePublishesRefused
          expr: |
            sum by (namespace, job, reason) (rate(quorate_publish_refused_total{reason=~"NO_QUORUM|OVERLOADED|DISK_LOW|MEMORY_HIGH|BACKLOG_FULL|LIMIT_REACHED|QUOTA_EXCEEDED|STORAGE_FAILED"}[5m]))
            > on (namespace, job) group_left 0.01 * sum by (namespace, job) (rate(quorate_published_messages_total[5m]))
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: '{{ $labels.job }} refuses publishes: {{ $labels.reason }}'
            description: '{{ $value | humanize }} publishes per second are refused, which is more than 1%.'
        - alert: QuorateDeadLettersGrow
          expr: |
            max by (namespace, vhost, job, group, queue) (delta(quorate_queue_messages{state=~"dead|dead_lettered"}[15m])) > 0
            and max by (namespace, vhost, job, group, queue) (delta(quorate_queue_failed_messages[15m])) > 0
          for: 30m
          labels:
            severity: warning
          annotations:
            summary: Queue {{ or $labels.queue "(name omitted)" }} of {{ $labels.job }} is dead-lettering messages
            description: For 30 minutes, messages have been rejected, have used up their attempts, have expired or did not
              fit.
        - alert: QuorateQueueFailing
          expr: |
            max by (namespace, vhost, job, group, queue) (delta(quorate_queue_failed_messages[5m])) > 30
            and max by (namespace, vhost, job, group, queue) (delta(quorate_queue_failed_messages[5m]))
            > max by (namespace, vhost, job, group, queue) (delta(quorate_queue_messages{state="acked"}[5m]))
            or max by (namespace, vhost, job, group, queue) (increase(quorate_queue_redelivered_total[5m])) > 30
            and max by (namespace, vhost, job, group, queue) (increase(quorate_queue_redelivered_total[5m]))
            > max by (namespace, vhost, job, group, queue) (delta(quorate_queue_messages{state="acked"}[5m]))
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: More messages fail than are acked in queue {{ $labels.queue }} of {{ $labels.job }}
            description: In five minutes, {{ $value | humanize }} messages were rejected, were requeued, expired or did not
              fit.
        - alert: QuorateMessagesDropped
          expr: |
            max by (namespace, vhost, job, group, cause) (
              increase(quorate_messages_removed_total{cause=~"rejected|delivery_limit|over_limit|dead_letter_limit|not_taken"}[5m])
            ) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: Virtual host {{ $labels.vhost }} of {{ $labels.job }} drops messages
            description: In five minutes, {{ $value | humanize }} messages ended with the cause {{ $labels.cause }}.
        - alert: QuorateDeadLettersExpiring
          expr: |
            min by (namespace, vhost, job, group, queue) (
              quorate_queue_dead_letters_expiry_timestamp_seconds unless on (job, instance, group) quorate_group_role{role="learner"}
            ) - time() < 86400
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Queue {{ or $labels.queue "(name omitted)" }} of {{ $labels.job }} will drop dead letters
            description: The oldest dead letter will be deleted in {{ $value | humanizeDuration }} unless it is redriven.
        - alert: QuorateDeadLettersFull
          expr: |
            max by (namespace, vhost, job, group, queue) (
              quorate_queue_dead_letters_full unless on (job, instance, group) quorate_group_role{role="learner"}
            ) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Queue {{ or $labels.queue "(name omitted)" }} of {{ $labels.job }} has reached its dead-letter limit
            description: The queue drops its oldest dead letters, or refuses publishes.
        - alert: QuorateQueueBehind
          expr: |
            time() - min by (namespace, vhost, job, group, queue) (
              quorate_queue_oldest_due_timestamp_seconds unless on (job, instance, group) quorate_group_role{role="learner"}
            ) > 60
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: Queue {{ or $labels.queue "(name omitted)" }} of {{ $labels.job }} is behind
            description: Its oldest ready or unacked message is {{ $value | humanizeDuration }} old.
        - alert: QuorateLinkBlocked
          expr: |
            avg_over_time((max by (namespace, vhost, job, link) (quorate_link_blocked))[5m:]) > 0.5
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Link {{ $labels.link }} of {{ $labels.job }} is blocked
            description: It moves no messages, so they pile up in its source. `quorate link describe` shows the reason.
        - alert: QuorateCertificateExpires
          expr: quorate_tls_certificate_expiry_seconds - time() < 7 * 24 * 3600
          for: 1h
          labels:
            severity: critical
          annotations:
            summary: A certificate of {{ $labels.instance }} expires soon
            description: Clients or other nodes will reject the certificate in {{ $value | humanizeDuration }}.
        - alert: QuorateDefinitionsNotApplied
          expr: quorate_definitions_not_applied == 1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: The definitions file of {{ $labels.instance }} is not applied
            description: '`quorate cluster status` shows the reason.'
        - alert: QuorateVersionsMixed
          expr: count by (namespace, job) (count by (namespace, job, version) (quorate_build_info)) > 1
          for: 2h
          labels:
            severity: info
          annotations:
            summary: The nodes of {{ $labels.job }} run different versions
            description: An upgrade has been incomplete for two hours. Older nodes refuse calls that they do not support (UPGRADING).
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: quorate
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
      app.kubernetes.io/component: peers
  namespaceSelector:
    matchNames:
      - quorate
  endpoints:
    - port: http
      path: /metrics
      interval: 15s
      scheme: http
