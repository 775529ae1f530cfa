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

  - name: ranges lack copies and then leaders; what a node believes that is cut off does not count
    interval: 1m
    input_series:
      - { series: 'dstore_placement_ranges_short{job="dstore", instance="a"}', values: "4x30" }
      - { series: 'dstore_placement_ranges_short{job="dstore", instance="b"}', values: "9x30" }
      - { series: 'dstore_placement_ranges_leaderless{job="dstore", instance="a"}', values: "0x15 2x15" }
      - { series: 'dstore_placement_ranges_leaderless{job="dstore", instance="b"}', values: "9x30" }
    alert_rule_test:
      - { eval_time: 10m, alertname: DstoreRangesUnavailable, exp_alerts: [] }
      - eval_time: 20m
        alertname: DstoreRangesUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, job: dstore }
            exp_annotations:
              summary: "2 ranges have no leader: their keys are not served"
              description: "A majority of their copies is down. `dstore cluster status` names the ranges and the nodes."
      - { eval_time: 10m, alertname: DstoreTooFewCopies, exp_alerts: [] }
      - eval_time: 20m
        alertname: DstoreTooFewCopies
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "4 ranges have too few live copies"
              description: "Start the nodes that are down, or add nodes. `dstore cluster status` says what the repair waits for."

  - name: the second site is cut off, which only its own node notices in an idle cluster
    interval: 1m
    input_series:
      - { series: 'dstore_second_site_lag_seconds{job="dstore", instance="a"}', values: "0x20" }
      - { series: 'dstore_second_site_lag_seconds{job="dstore", instance="b"}', values: "0+60x20" }
    alert_rule_test:
      - { eval_time: 5m, alertname: DstoreSecondSiteLags, exp_alerts: [] }
      - eval_time: 10m
        alertname: DstoreSecondSiteLags
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "the second site may lack the writes of the last 10m 0s"
              description: "The loss of the main site would lose them. Look at the link between the sites, and at `dstore cluster status`."

  - name: the second site has not caught up since a restart
    interval: 1m
    input_series:
      - { series: 'dstore_second_site_lag_is_lower_bound{job="dstore", instance="a"}', values: "1x20" }
    alert_rule_test:
      - { eval_time: 2m, alertname: DstoreSecondSiteIncomplete, exp_alerts: [] }
      - eval_time: 10m
        alertname: DstoreSecondSiteIncomplete
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "the second site may lack writes of any age"
              description: "Its first copy is not complete, or it has not caught up since nodes restarted. See `dstore cluster status`."

  - name: a pause is forgotten, and a node fills up; little data need not be even
    interval: 1m
    input_series:
      - { series: 'dstore_placement_paused{job="dstore", instance="a"}', values: "1x180" }
      - { series: 'dstore_placement_assigned_bytes{job="dstore", instance="a"}', values: "8e9x180" }
      - { series: 'dstore_placement_share_bytes{job="dstore", instance="a"}', values: "4e9x180" }
      - { series: 'dstore_placement_assigned_bytes{job="dstore", instance="b"}', values: "8e6x180" }
      - { series: 'dstore_placement_share_bytes{job="dstore", instance="b"}', values: "4e6x180" }
    alert_rule_test:
      - { eval_time: 1h, alertname: DstoreUnbalanced, exp_alerts: [] }
      - eval_time: 3h
        alertname: DstoreUnbalanced
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore, instance: a }
            exp_annotations:
              summary: "a holds far more than its share"
              description: "Its place has too few nodes, other disks are full, or one key is very large."
      - { eval_time: 1h, alertname: DstorePlannerPaused, exp_alerts: [] }
      - eval_time: 3h
        alertname: DstorePlannerPaused
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "the planner is paused: nothing is repaired or balanced"
              description: "Run `dstore cluster placement --resume`."

  - name: one cache keeps evicting keys in use; another did so once
    interval: 1m
    input_series:
      - { series: 'dstore_database_evicted_keys_in_use_total{job="dstore", instance="a", db="1"}', values: "0+50x10 500x10" }
      - { series: 'dstore_database_evicted_keys_in_use_total{job="dstore", instance="b", db="1"}', values: "0x20" }
      - { series: 'dstore_database_evicted_keys_in_use_total{job="dstore", instance="a", db="2"}', values: "0 0 9x18" }
    alert_rule_test:
      - { eval_time: 4m, alertname: DstoreEvictsKeysInUse, exp_alerts: [] }
      - eval_time: 9m
        alertname: DstoreEvictsKeysInUse
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore, db: "1" }
            exp_annotations:
              summary: "database 1 evicts keys that are in use"
              description: "They were read within the last minute, so the cache is smaller than what its clients need. Raise its limit, or cache less."
      - { eval_time: 15m, alertname: DstoreEvictsKeysInUse, exp_alerts: [] }

  - name: a database has nothing left to evict
    interval: 1m
    input_series:
      - { series: 'dstore_database_full{job="dstore", instance="a", db="1"}', values: "0x10" }
      - { series: 'dstore_database_full{job="dstore", instance="a", db="4"}', values: "0x4 1x5" }
      - { series: 'dstore_database_full{job="dstore", instance="b", db="4"}', values: "0x4 1x5" }
    alert_rule_test:
      - { eval_time: 4m, alertname: DstoreDatabaseFull, exp_alerts: [] }
      - eval_time: 8m
        alertname: DstoreDatabaseFull
        exp_alerts:
          - exp_labels: { severity: critical, job: dstore, db: "4" }
            exp_annotations:
              summary: "database 4 is at its limit, and refuses writes that add data"
              description: "Its policy finds nothing to evict. Raise its limit, or delete keys. A volatile policy evicts only keys with an expiry."

  - name: a queue and the shared databases fill up; a full cache is as it should be
    interval: 1m
    input_series:
      - { series: 'dstore_database_size_bytes{job="dstore", instance="a", db="1"}', values: "1000x10" }
      - { series: 'dstore_database_limit_bytes{job="dstore", instance="a", db="1", policy="allkeys-lru"}', values: "1000x10" }
      - { series: 'dstore_database_size_bytes{job="dstore", instance="a", db="2"}', values: "500x4 950x5" }
      - { series: 'dstore_database_limit_bytes{job="dstore", instance="a", db="2", policy="noeviction"}', values: "1000x10" }
      - { series: 'dstore_database_size_bytes{job="dstore", instance="b", db="2"}', values: "500x4 950x5" }
      - { series: 'dstore_database_limit_bytes{job="dstore", instance="b", db="2", policy="noeviction"}', values: "1000x10" }
      - { series: 'dstore_shared_size_bytes{job="dstore", instance="a"}', values: "100x4 1840x5" }
      - { series: 'dstore_shared_limit_bytes{job="dstore", instance="a", policy="noeviction"}', values: "2000x10" }
    alert_rule_test:
      - { eval_time: 4m, alertname: DstoreQuotaNearlyFull, exp_alerts: [] }
      - eval_time: 8m
        alertname: DstoreQuotaNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore, db: "2" }
            exp_annotations:
              summary: "database 2 is 95% full, and evicts nothing"
              description: "At the limit, writes that add data are refused. Raise `maxmemory-db` for a database with its own limit, or `maxmemory` for those that share one. Or delete keys."
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "the space that databases share is 92% full, and evicts nothing"
              description: "At the limit, writes that add data are refused. Raise `maxmemory-db` for a database with its own limit, or `maxmemory` for those that share one. Or delete keys."

  - name: the archive stops and the backup grows old, while one node is cut off
    interval: 1m
    input_series:
      - { series: 'dstore_archive_age_seconds{job="dstore", instance="a"}', values: "20x10 60+60x20" }
      - { series: 'dstore_archive_age_seconds{job="dstore", instance="b"}', values: "9000+60x31" }
      - { series: 'dstore_backup_age_seconds{job="dstore", instance="a"}', values: "129000+60x31" }
    alert_rule_test:
      - { eval_time: 10m, alertname: DstoreArchiveBehind, exp_alerts: [] }
      - { eval_time: 10m, alertname: DstoreBackupOld, exp_alerts: [] }
      - eval_time: 25m
        alertname: DstoreArchiveBehind
        exp_alerts:
          - exp_labels: { severity: critical, job: dstore }
            exp_annotations:
              summary: "the writes of the last 15m 0s may not be archived"
              description: "They could be neither restored nor undone. Look at dstore cluster status, or at the output of dstore backup --follow."
      - eval_time: 25m
        alertname: DstoreBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "the last complete backup is 1d 12h 15m 0s old"
              description: "Look at dstore cluster status, or at the job that runs dstore backup."

  - name: the bucket is away until a node gives its log up
    interval: 1m
    input_series:
      - { series: 'dstore_archive_failures{job="dstore", instance="a"}', values: "0x2 1x12" }
      - { series: 'dstore_archive_age_seconds{job="dstore", instance="a"}', values: "20x2 80+60x12" }
      - { series: 'dstore_archive_log_left_seconds{job="dstore", instance="a"}', values: "540x2 480-60x8" }
      - { series: 'dstore_archive_log_given_up_timestamp_seconds{job="dstore", instance="a"}', values: "_x12 1798761600x3" }
    alert_rule_test:
      - { eval_time: 2m, alertname: DstoreArchiveLogRunsOut, exp_alerts: [] }
      - { eval_time: 4m, alertname: DstoreArchiveFails, exp_alerts: [] }
      - eval_time: 6m
        alertname: DstoreArchiveFails
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "backups or the archive cannot be stored"
              description: "dstore cluster status shows the failure, and for how long the nodes can keep their logs."
      - eval_time: 6m
        alertname: DstoreArchiveLogRunsOut
        exp_alerts:
          - exp_labels: { severity: critical, job: dstore }
            exp_annotations:
              summary: "a node can keep its log for the archive for only 5m 0s"
              description: "After that the archive may have a gap. Bring it back, or raise archive_log_bytes_max."
      - { eval_time: 10m, alertname: DstoreArchiveLogGivenUp, exp_alerts: [] }
      - eval_time: 13m
        alertname: DstoreArchiveLogGivenUp
        exp_alerts:
          - exp_labels: { severity: critical, job: dstore, instance: a }
            exp_annotations:
              summary: "a no longer keeps its log: the archive may lack the writes since 2027-01-01 00:00:00 +0000 UTC"
              description: "Unless another node has them, the gap lasts until the next backup. dstore cluster status gives the reason."

  - name: the lease on the backups moves, and later no node takes it
    interval: 1m
    input_series:
      - { series: 'dstore_archive_lease_held{job="dstore", instance="a"}', values: "1 0 1 1 0x5" }
    alert_rule_test:
      - { eval_time: 3m, alertname: DstoreNobodyArchives, exp_alerts: [] }
      - eval_time: 7m
        alertname: DstoreNobodyArchives
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "backup_to is set, but no node runs the backups"
              description: "Is a node with this setting up? See dstore cluster status."

  - name: a gap in the archive is a warning for one day
    interval: 1m
    input_series:
      - { series: 'dstore_archive_gap_age_seconds{job="dstore", instance="a"}', values: "86000+60x10" }
    alert_rule_test:
      - eval_time: 1m
        alertname: DstoreArchiveGap
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore }
            exp_annotations:
              summary: "the archive has a gap within the last day"
              description: "Its times can be neither restored nor undone. dstore cluster status names them."
      - { eval_time: 10m, alertname: DstoreArchiveGap, exp_alerts: [] }

  - name: one of two clusters has no backup, and its CA expires
    interval: 4m
    input_series:
      - { series: 'dstore_node_info{job="dstore", instance="a"}', values: "1x370" }
      - { series: 'dstore_node_info{job="other", instance="b"}', values: "1x370" }
      - { series: 'dstore_backup_age_seconds{job="other", instance="b"}', values: "60x370" }
      - { series: 'dstore_tls_certificate_expiry_seconds{job="dstore", instance="a", certificate="node"}', values: "9000000" }
      - { series: 'dstore_tls_certificate_expiry_seconds{job="dstore", instance="a", certificate="ca"}', values: "86460" }
    alert_rule_test:
      - eval_time: 1m
        alertname: DstoreCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: dstore, instance: a, certificate: ca }
            exp_annotations:
              summary: "the TLS certificate of a expires in 1d 0h 0m 0s"
              description: "Replace the ca certificate. The node reads the new file by itself."
      - eval_time: 24h5m
        alertname: DstoreNoBackup
        exp_alerts:
          - exp_labels: { severity: info, job: dstore }
            exp_annotations:
              summary: "the cluster knows of no backup"
              description: "Replicas do not protect against mistakes. Set backup_to on the nodes."
