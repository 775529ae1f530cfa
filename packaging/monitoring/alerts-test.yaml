# Situations, and the alerts that they must raise: make test-alerts
rule_files: ["alerts.yaml"]
evaluation_interval: 10s
tests:
  - name: one of three nodes is down, and another one leads
    interval: 10s
    input_series:
      - { series: 'up{job="dstore", instance="a"}', values: "1x2 0x20" }
      - { series: 'up{job="dstore", instance="b"}', values: "1x22" }
      - { series: 'dstore_raft_is_leader{job="dstore", instance="a", range="1"}', values: "1x2 stale" }
      - { series: 'dstore_raft_is_leader{job="dstore", instance="b", range="1"}', values: "0x2 1x20" }
    alert_rule_test:
      - { eval_time: 50s, alertname: DstoreNodeDown, exp_alerts: [] }
      - eval_time: 2m
        alertname: DstoreNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore, instance: a }
            exp_annotations:
              summary: "a does not answer"
              description: "The cluster serves while a majority of the voters answers. Start the node again, or replace it before the next one fails."
      - { eval_time: 2m, alertname: DstoreNoLeader, exp_alerts: [] }
      - { eval_time: 2m, alertname: DstoreAllDown, exp_alerts: [] }

  - name: nobody leads
    interval: 10s
    input_series:
      - { series: 'dstore_raft_is_leader{job="dstore", instance="a", range="1"}', values: "1 0x20" }
    alert_rule_test:
      - eval_time: 1m
        alertname: DstoreNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: dstore, range: "1" }
            exp_annotations:
              summary: "nobody leads range 1: clients are not served"
              description: "A majority of the voters must run and reach each other. `dstore cluster status` shows who is missing."

  - name: a node falls behind, and writes are slow
    interval: 1m
    input_series:
      - { series: 'dstore_raft_commit_index{job="dstore", instance="a", range="1"}', values: "50000x30" }
      - { series: 'dstore_raft_commit_index{job="dstore", instance="b", range="1"}', values: "100x30" }
      - { series: 'dstore_raft_applied_index{job="dstore", instance="a", range="1"}', values: "50000x30" }
      - { series: 'dstore_raft_applied_index{job="dstore", instance="b", range="1"}', values: "100x30" }
      - { series: 'dstore_command_seconds_bucket{job="dstore", instance="a", kind="write", le="0.1"}', values: "0+90x30" }
      - { series: 'dstore_command_seconds_bucket{job="dstore", instance="a", kind="write", le="1"}', values: "0+100x30" }
      - { series: 'dstore_command_seconds_bucket{job="dstore", instance="a", kind="write", le="+Inf"}', values: "0+100x30" }
    alert_rule_test:
      - eval_time: 20m
        alertname: DstoreFallsBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore, instance: b, range: "1" }
            exp_annotations: { summary: "b is 49900 log entries behind in range 1" }
      - eval_time: 20m
        alertname: DstoreSlowWrites
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "one in a hundred writes takes more than 0.25 s"
              description: "Look at the syncs and the processor time of the leader, and at SLOWLOG."

  - name: a replica differs until its node is removed
    interval: 1m
    input_series:
      - { series: 'dstore_replicas_differing{job="dstore", instance="a", range="1"}', values: "0 1 1 0" }
      - { series: 'dstore_replicas_differing{job="dstore", instance="b", range="1"}', values: "0 1 1 0" }
    alert_rule_test:
      - { eval_time: 30s, alertname: DstoreReplicasDiffer, exp_alerts: [] }
      - eval_time: 2m
        alertname: DstoreReplicasDiffer
        exp_alerts:
          - exp_labels: { severity: critical, job: dstore, range: "1" }
            exp_annotations:
              summary: "replicas of range 1 hold different data"
              description: "A disk, a machine or DSTORE has changed data unnoticed. The console and `dstore cluster check` name the node."
      - { eval_time: 4m, alertname: DstoreReplicasDiffer, exp_alerts: [] }
