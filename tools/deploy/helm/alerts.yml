# Alert rules for the server that stores the metrics of ringscrape; see engine/docs/operating.md.
groups:
- name: ringscrape
  rules:
  - alert: RingscrapeDown
    expr: up == 0 and on (job, instance) max_over_time(ringscrape_build_info[1d])
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The process does not answer."
      description: "Start it again; what it scraped and did not send is on its disk."
  - alert: RingscrapeReloadFailed
    expr: |
      max_over_time(prometheus_config_last_reload_successful[5m]) == 0
      and on (job, instance) ringscrape_build_info
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The configuration file is wrong."
      description: "The previous one stays in force, and a restart would fail. /config shows the error."
  - alert: RingscrapeDiscoveryFailing
    expr: |
      (increase(prometheus_sd_refresh_failures_total[10m]) > 0
      or increase(prometheus_sd_kubernetes_failures_total[10m]) > 0
      or increase(prometheus_sd_file_read_errors_total[10m]) > 0)
      and on (job, instance) ringscrape_build_info
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "A source of targets keeps failing."
      description: "Its last targets stay in force. /service-discovery shows the error."
  - alert: RingscrapeMonitorNotApplied
    # One alert for each object, however many nodes report it.
    expr: max without (instance, pod) (ringscrape_kubernetes_monitor_problem) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.object }} is {{ $labels.state }}."
      description: "A refused object is not scraped, and a stale one uses an old Secret. Run ringscrape explain {{ $labels.object }}."
  - alert: RingscrapeInvalidTargets
    expr: ringscrape_scrape_pool_failed_targets > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Job {{ $labels.scrape_job }} has targets that cannot be scraped."
      description: "Run ringscrape explain --state invalid."
  - alert: RingscrapeScrapeLimitHit
    expr: increase(ringscrape_scrapes_total{result=~".*_limit"}[5m]) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Scrapes fail for {{ $labels.result }}."
      description: "/targets?state=down lists the targets. Raise the limit or drop series."
  - alert: RingscrapeSeriesRefused
    expr: sum by (job, scrape_job, metric, limit) (ringscrape_series_refused) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Job {{ $labels.scrape_job }} has too many series of {{ $labels.metric }}."
      description: "{{ $value }} new ones are left out. Drop the label that grows, or raise {{ $labels.limit }}."
  - alert: RingscrapeSeriesBudgetNearlyFull
    expr: max by (job, scrape_job, scope) (ringscrape_series_budget_wanted / ringscrape_series_budget) > 0.9
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Job {{ $labels.scrape_job }} is under a series_budget that is {{ $value | humanizePercentage }} full."
      description: "Above 100% its largest targets lose series. Drop series, or raise the budget."
  - alert: RingscrapeScrapesMissed
    expr: |
      sum without (cause) (rate(ringscrape_slots_missed_total[5m]))
      > 0.01 * sum without (result) (rate(ringscrape_scrapes_total[5m]))
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "More than 1% of the scrapes do not take place."
      description: "If ringscrape_slots_missed_total has the cause late, add CPU or nodes."
  - alert: RingscrapeRemoteWriteBehind
    expr: ringscrape_remote_storage_lag_seconds > 120
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.url }} is {{ $value | humanizeDuration }} behind."
      description: "Samples wait on disk. The overview page shows the last error of the receiver."
  - alert: RingscrapeAggregationLate
    expr: ringscrape_aggregation_lag_seconds > 120
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "Aggregation rule {{ $labels.rule }} is {{ $value | humanizeDuration }} late."
      description: "Its inputs wait on disk. Check the CPU, the disk, and scrapes with long timeouts."
  - alert: RingscrapeSamplesRefused
    # A counter may be above 0 at its first scrape, also after a restart. So the alerts on losses
    # look for a rise, for a new series and for a new process.
    expr: |
      increase(ringscrape_remote_storage_samples_refused_total[10m]) > 0
      or (max_over_time(ringscrape_remote_storage_samples_refused_total[10m]) > 0
        unless ringscrape_remote_storage_samples_refused_total offset 10m)
      or (max_over_time(ringscrape_remote_storage_samples_refused_total[10m]) > 0
        and on (job, instance) time() - process_start_time_seconds < 600)
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.url }} refuses samples ({{ $labels.cause }})."
      description: "They are not sent again. The overview page shows the series and the answer."
  - alert: RingscrapeLogNearCap
    expr: ringscrape_wal_cap_ratio > 0.8
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "Unsent samples of {{ $labels.remote_name }} will soon be deleted."
      description: "Repair the receiver, or raise the cap {{ $labels.cause }}."
  - alert: RingscrapeSamplesLost
    expr: |
      increase(ringscrape_wal_lost_samples_total[10m]) > 0
      or (max_over_time(ringscrape_wal_lost_samples_total[10m]) > 0
        unless ringscrape_wal_lost_samples_total offset 10m)
      or (max_over_time(ringscrape_wal_lost_samples_total[10m]) > 0
        and on (job, instance) time() - process_start_time_seconds < 600)
      or increase(prometheus_remote_storage_samples_dropped_total{cause=~"too_old|max_disk_usage|malformed|not_in_otlp|.*tenants?"}[10m]) > 0
      or (max_over_time(prometheus_remote_storage_samples_dropped_total{cause=~"too_old|max_disk_usage|malformed|not_in_otlp|.*tenants?"}[10m]) > 0
        unless prometheus_remote_storage_samples_dropped_total{cause=~"too_old|max_disk_usage|malformed|not_in_otlp|.*tenants?"} offset 10m)
      or (max_over_time(prometheus_remote_storage_samples_dropped_total{cause=~"too_old|max_disk_usage|malformed|not_in_otlp|.*tenants?"}[10m]) > 0
        and on (job, instance) time() - process_start_time_seconds < 600)
    labels: {severity: critical}
    annotations:
      summary: "Unsent samples were dropped ({{ $labels.cause }})."
      description: "Repair the receiver, the disk or the tenant's label, or raise the cap."
  - alert: RingscrapeSamplesDoubtful
    expr: |
      increase(ringscrape_remote_storage_samples_doubtful_total[10m]) > 0
      or (max_over_time(ringscrape_remote_storage_samples_doubtful_total[10m]) > 0
        unless ringscrape_remote_storage_samples_doubtful_total offset 10m)
      or (max_over_time(ringscrape_remote_storage_samples_doubtful_total[10m]) > 0
        and on (job, instance) time() - process_start_time_seconds < 600)
    labels: {severity: info}
    annotations:
      summary: "{{ $labels.url }} may lack samples."
      description: "They were refused as out of order, but may have arrived before a crash or a timeout."
  - alert: RingscrapeSamplesUnaccounted
    expr: |
      ringscrape_remote_storage_unaccounted_samples > 0
      unless ringscrape_remote_storage_unaccounted_samples == ringscrape_remote_storage_unaccounted_samples offset 1h
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} samples for {{ $labels.url }} are neither sent, pending nor counted as lost."
      description: "Check the receiver for gaps, and report this as a bug."
  - alert: RingscrapeSamplesStranded
    # The peer that shows a backlog changes in a rollout.
    expr: sum without (instance, pod) (ringscrape_cluster_stranded_samples) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $value }} unsent samples are on the disks of nodes that are down."
      description: "`ringscrape cluster status` names the nodes. Start them with their disks before the receiver returns."
  - alert: RingscrapeSamplesUnaccounted
    expr: |
      ringscrape_remote_storage_unaccounted_samples > 0
      unless ringscrape_remote_storage_unaccounted_samples == ringscrape_remote_storage_unaccounted_samples offset 1h
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} samples for {{ $labels.url }} are neither sent, pending nor counted as lost."
      description: "Check the receiver for gaps, and report this as a bug."
  - alert: RingscrapeSamplesStranded
    # The peer that shows a backlog changes in a rollout.
    expr: sum without (instance, pod) (ringscrape_cluster_stranded_samples) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $value }} unsent samples are on the disks of nodes that are down."
      description: "`ringscrape cluster status` names the nodes. Start them with their disks before the receiver returns."
  - alert: RingscrapeBacklogWithoutEndpoint
    expr: ringscrape_wal_orphaned_samples > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "No endpoint continues {{ $labels.remote_name }}, which has unsent samples."
      description: "Add that name to former_names of the endpoint that is to get them. They are deleted after 24 hours."
  - alert: RingscrapeLogNotWritten
    expr: increase(ringscrape_wal_not_durable_records_total[5m]) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The WAL cannot be written."
      description: "Samples are in memory only. Free or repair the disk before a restart."
  - alert: RingscrapeStorageFault
    expr: increase(ringscrape_storage_faults_total[10m]) > 0 or ringscrape_storage_usable == 0
    labels: {severity: critical}
    annotations:
      summary: "The storage folder was deleted, was replaced or is read-only."
      description: "The process' log says which, and whether it is written anew. Do not restart before that."
  - alert: RingscrapeLogDamaged
    # Damage that is found at the start is counted before the first scrape.
    expr: |
      increase(ringscrape_wal_damage_total{cause!="torn_tail"}[10m]) > 0
      or (ringscrape_wal_damage_total{cause!="torn_tail"} > 0
        and on (job, instance) time() - process_start_time_seconds < 600)
    labels: {severity: warning}
    annotations:
      summary: "A damaged part of the WAL was skipped ({{ $labels.cause }})."
      description: "Run `ringscrape wal verify`, and check the disk."
  - alert: RingscrapeMemoryShort
    expr: |
      process_resident_memory_bytes > ignoring (source) (0.8 * ringscrape_memory_limit_bytes)
      or ringscrape_memory_refused_targets > 0
      or sum without (result) (increase(ringscrape_scrapes_total{result="memory_limit"}[5m])) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "Memory is short: large scrapes fail or new targets are left out."
      description: "The log names the target or job. Repair it or raise the limit; see the runbook."
  - alert: RingscrapeOpenFilesNearLimit
    expr: process_open_fds > 0.9 * process_max_fds and on (job, instance) ringscrape_build_info
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The process is close to its limit of open files."
      description: "Raise LimitNOFILE or ulimit -n above the number of targets."
  - alert: RingscrapeTargetsUnscraped
    expr: ringscrape_cluster_unscraped_targets > 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "No node scrapes {{ $value }} targets."
      description: "Run ringscrape cluster status, and ringscrape cluster forget for a node that is gone."
  - alert: RingscrapeNodeIsolated
    expr: ringscrape_cluster_isolated == 1
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "The node reaches less than half of its cluster."
      description: "Check the other nodes and the network between them."
  - alert: RingscrapeClusterSplit
    expr: |
      (cluster_node_gossip_alive_peers and on (job, instance) ringscrape_build_info)
      < on (job, namespace, cluster, cluster_name) group_left
      count by (job, namespace, cluster, cluster_name) (cluster_node_info{state="participant"})
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The node sees only {{ $value }} members, fewer than are running, so targets are scraped twice."
      description: "Check that its --cluster.join-addresses resolve and can be reached."
  - alert: RingscrapeNodeUnfit
    # A node that cannot tell whether it is well again takes its targets back now and then.
    expr: max_over_time(ringscrape_cluster_unfit[5m]) == 1
    for: 7m
    labels: {severity: warning}
    annotations:
      summary: "The node is worse off than its peers ({{ $labels.cause }}) and has given up targets."
      description: "`ringscrape cluster status` names the problem. Other nodes scrape in its place."
  - alert: RingscrapeNodeCrashing
    expr: ringscrape_cluster_recent_crashes >= 3
    labels: {severity: warning}
    annotations:
      summary: "The node was killed or has crashed {{ $value }} times in five minutes."
      description: "Check its last log lines and its memory limit."
  - alert: RingscrapeConfigurationsDiffer
    expr: ringscrape_cluster_drifted_jobs > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Nodes have different settings for {{ $value }} jobs."
      description: "/cluster names the jobs and nodes. Give all nodes the same file and reload."
  - alert: RingscrapeClockSkew
    expr: abs(ringscrape_cluster_clock_skew_seconds) > 0.5
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The clock of {{ $labels.node }} is off."
      description: "Let all nodes follow the same time servers."
  - alert: RingscrapeStoreDown
    expr: ringscrape_config_store_up == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The store of configurations does not answer."
      description: "Scraping goes on, and changes are refused. /configs shows the error."
