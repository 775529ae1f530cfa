# Alerts for Prometheus: rule_files: ["alerts.yaml"]. The nodes are scraped under the job name `dstore`. `make test-alerts` checks them.
groups:
  - name: dstore
    rules:
      - alert: DstoreNodeDown
        expr: up{job="dstore"} == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The cluster serves while a majority of the voters answers. Start the node again, or replace it before the next one fails."

      - alert: DstoreNoLeader
        expr: sum by (job, range) (dstore_raft_is_leader) < 1
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "nobody leads range {{ $labels.range }}: clients are not served"
          description: "A majority of the voters must run and reach each other. `dstore cluster status` shows who is missing."

      - alert: DstoreAllDown
        expr: sum by (job) (up{job="dstore"}) == 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "no node answers"
          description: "Either all are down, or Prometheus does not reach them."

      - alert: DstoreReplicasDiffer
        expr: max by (job, range) (dstore_replicas_differing) > 0
        labels: { severity: critical }
        annotations:
          summary: "replicas of range {{ $labels.range }} hold different data"
          description: "A disk, a machine or DSTORE has changed data unnoticed. The console and `dstore cluster check` name the node."

      - alert: DstoreRangesUnavailable
        expr: min by (job) (dstore_placement_ranges_leaderless) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} ranges have no leader: their keys are not served"
          description: "A majority of their copies is down. `dstore cluster status` names the ranges and the nodes."

      - alert: DstoreTooFewCopies
        expr: min by (job) (dstore_placement_ranges_short) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} ranges have too few live copies"
          description: "Start the nodes that are down, or add nodes. `dstore cluster status` says what the repair waits for."

      - alert: DstoreSecondSiteLags
        expr: max by (job) (dstore_second_site_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the second site may lack the writes of the last {{ $value | humanizeDuration }}"
          description: "The loss of the main site would lose them. Look at the link between the sites, and at `dstore cluster status`."

      - alert: DstoreSecondSiteIncomplete
        expr: max by (job) (dstore_second_site_lag_is_lower_bound) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the second site may lack writes of any age"
          description: "Its first copy is not complete, or it has not caught up since nodes restarted. See `dstore cluster status`."

      - alert: DstoreUnbalanced
        expr: dstore_placement_assigned_bytes > 1.5 * (dstore_placement_share_bytes > 1e9)
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} holds far more than its share"
          description: "Its place has too few nodes, other disks are full, or one key is very large."

      - alert: DstorePlannerPaused
        expr: max by (job) (dstore_placement_paused) == 1
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "the planner is paused: nothing is repaired or balanced"
          description: "Run `dstore cluster placement --resume`."

      - alert: DstoreNotReady
        expr: dstore_ready == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs but serves no clients"
          description: "Its /readyz and its log say why."

      - alert: DstoreGrowthRefused
        expr: dstore_growth_refused == 1
        labels: { severity: critical }
        annotations:
          summary: "writes that add data are refused: disks are full"
          description: "Enlarge the disks under a majority of each range's replicas, or delete keys. `INFO persistence` tells which disks are full."

      - alert: DstoreEvictsKeysInUse
        expr: sum by (job, db) (rate(dstore_database_evicted_keys_in_use_total[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "database {{ $labels.db }} evicts keys that are in use"
          description: "They were read within the last minute, so the cache is smaller than what its clients need. Raise its limit, or cache less."

      - alert: DstoreQuotaNearlyFull
        expr: >-
          max by (job, db) (dstore_database_size_bytes / ignoring (policy) dstore_database_limit_bytes{policy="noeviction"}) > 0.9
          or max by (job) (dstore_shared_size_bytes / ignoring (policy) dstore_shared_limit_bytes{policy="noeviction"}) > 0.9
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.db }}database {{ . }}{{ else }}the space that databases share{{ end }} is {{ $value | humanizePercentage }} full, and evicts nothing"
          description: "At the limit, writes that add data are refused. Raise `maxmemory-db` for a database with its own limit, or `maxmemory` for those that share one. Or delete keys."

      - alert: DstoreDatabaseFull
        expr: max by (job, db) (dstore_database_full) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "database {{ $labels.db }} is at its limit, and refuses writes that add data"
          description: "Its policy finds nothing to evict. Raise its limit, or delete keys. A volatile policy evicts only keys with an expiry."

      - alert: DstoreDiskLow
        expr: dstore_disk_space{level="ample"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} is nearly full"
          description: "Less is free than free_bytes_floor."

      - alert: DstoreDiskFillsUp
        expr: predict_linear(dstore_disk_free_bytes[6h], 4 * 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} is full in four days if data grows as in the last hours"

      - alert: DstoreDiskStalled
        expr: max_over_time(dstore_disk_stalled[1m]) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} keeps standing still"
          description: "`dstore doctor` measures it. If dstore_log_writer_starved is 1, the node lacks processor time instead."

      - alert: DstoreSlowSyncs
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(dstore_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "one in a hundred syncs of {{ $labels.instance }} takes more than 0.1 s"
          description: >-
            Another program uses the disk, or it is too slow for this load. But if dstore_sync_run_delay_seconds_total grows nearly as fast as
            dstore_sync_seconds_sum, the node lacks processor time.

      - alert: DstoreSlowWrites
        expr: histogram_quantile(0.99, sum by (job, le) (rate(dstore_command_seconds_bucket{kind="write"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "one in a hundred writes takes more than 0.25 s"
          description: "Look at the syncs and the processor time of the leader, and at SLOWLOG."

      - alert: DstoreFallsBehind
        expr: max by (job, range) (dstore_raft_commit_index) - on (job, range) group_right () dstore_raft_applied_index > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} log entries behind in range {{ $labels.range }}"

      - alert: DstoreRestarts
        expr: changes(dstore_incarnation[15m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} was started {{ $value }} times within 15 minutes"
          description: "The last lines of its log say why it ends: journalctl -u dstore"

      - alert: DstoreClientsClosed
        expr: increase(dstore_clients_closed_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} disconnects clients that use too much memory"
          description: "Its log names them. They do not read their replies, or memory_bytes_max is too small for them."

      - alert: DstoreCertificateExpires
        expr: dstore_tls_certificate_expiry_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "the TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the {{ $labels.certificate }} certificate. The node reads the new file by itself."

      # A node that is cut off knows only older times, so the lowest age counts.
      - alert: DstoreArchiveBehind
        expr: min by (job) (dstore_archive_age_seconds) > 300
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "the writes of the last {{ $value | humanizeDuration }} may not be archived"
          description: "They could be neither restored nor undone. Look at dstore cluster status, or at the output of dstore backup --follow."

      - alert: DstoreArchiveFails
        expr: min by (job) (dstore_archive_failures) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "backups or the archive cannot be stored"
          description: "dstore cluster status shows the failure, and for how long the nodes can keep their logs."

      - alert: DstoreNobodyArchives
        expr: max by (job) (dstore_archive_lease_held) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "backup_to is set, but no node runs the backups"
          description: "Is a node with this setting up? See dstore cluster status."

      # Under heavy writes the log always lasts only minutes, which matters once the archive is behind.
      - alert: DstoreArchiveLogRunsOut
        expr: min by (job) (dstore_archive_log_left_seconds) < 900 and min by (job) (dstore_archive_age_seconds) > 90
        labels: { severity: critical }
        annotations:
          summary: "a node can keep its log for the archive for only {{ $value | humanizeDuration }}"
          description: "After that the archive may have a gap. Bring it back, or raise archive_log_bytes_max."

      - alert: DstoreArchiveLogGivenUp
        expr: dstore_archive_log_given_up_timestamp_seconds
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} no longer keeps its log: the archive may lack the writes since {{ $value | humanizeTimestamp }}"
          description: "Unless another node has them, the gap lasts until the next backup. dstore cluster status gives the reason."

      - alert: DstoreArchiveGap
        expr: min by (job) (dstore_archive_gap_age_seconds) < 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "the archive has a gap within the last day"
          description: "Its times can be neither restored nor undone. dstore cluster status names them."

      - alert: DstoreBackupOld
        expr: min by (job) (dstore_backup_age_seconds) > 36 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the last complete backup is {{ $value | humanizeDuration }} old"
          description: "Look at dstore cluster status, or at the job that runs dstore backup."

      - alert: DstoreNoBackup
        expr: count by (job) (dstore_node_info) unless count by (job) (dstore_backup_age_seconds)
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "the cluster knows of no backup"
          description: "Replicas do not protect against mistakes. Set backup_to on the nodes."

      - alert: DstoreVersionsDiffer
        expr: count by (job) (count by (job, version) (dstore_node_info)) > 1
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "nodes have run different versions for a day"
          description: "Finish the upgrade: it cannot become final before the last node has the new version."

      - alert: DstoreUpgradeOpen
        expr: min by (job) (dstore_upgrade_open) == 1
        for: 14d
        labels: { severity: info }
        annotations:
          summary: "an upgrade has been open for two weeks"
          description: "New features wait for it. If you will not go back, run dstore cluster upgrade --finalize."
