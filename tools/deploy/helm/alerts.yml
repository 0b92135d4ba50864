# Alert rules for the server that stores the metrics of ringscrape; see engine/docs/operating.md.
# Agents with the same `job`, `namespace` and `cluster` labels count as one installation.
# Every node serves the runbooks. Replace http://127.0.0.1:9095 with an address that you can reach.
groups:
- name: ringscrape
  rules:
  # Critical: samples are missing from queries.
  - alert: RingscrapeSamplesNotArriving
    # Agents that scrape themselves cannot report that they cannot send, so this looks for silence:
    # of all agents, of a cluster's member, of a pod that still exists, or of a single process
    # whose series have ended without a staleness marker.
    expr: |
      group by (job, namespace, cluster) (
        (max_over_time(ringscrape_build_info[1d])
          unless on (job, namespace, cluster) max_over_time(ringscrape_build_info[2m]))
        or (max by (job, namespace, cluster) (cluster_node_peers{state="participant"} and on (job, instance) ringscrape_build_info)
          > count by (job, namespace, cluster) (max_over_time(ringscrape_build_info[2m])))
        or ((max_over_time(ringscrape_build_info{pod!=""}[1d]) and on (namespace, cluster, pod) kube_pod_info)
          unless on (job, namespace, cluster, pod) (max_over_time(ringscrape_build_info[2m]) or max_over_time(cluster_node_info[1d])))
        or (max_over_time((ringscrape_build_info{pod=""} unless max_over_time(ringscrape_build_info[3m]))[1h:1m])
          unless on (job, namespace, cluster, instance) (max_over_time(ringscrape_build_info[2m]) or max_over_time(cluster_node_info[1d])))
      )
    for: 3m
    labels: {severity: critical}
    annotations:
      summary: "The agents' own metrics have stopped arriving, and probably their other samples too."
      description: "Run ringscrape cluster status on an agent. It names the cause, such as the receiver's answer."
      runbook_url: http://127.0.0.1:9095/runbooks#samples-do-not-arrive
  - alert: RingscrapeRemoteWriteBehind
    expr: max by (job, namespace, cluster, remote_name, url) (ringscrape_remote_storage_lag_seconds) > 120
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.url }} is {{ $value | humanizeDuration }} behind."
      description: "Samples wait on disk. ringscrape cluster status shows the receiver's answer, and how long the disk lasts."
      runbook_url: http://127.0.0.1:9095/runbooks#samples-are-late
  - alert: RingscrapeAggregationLate
    expr: max by (job, namespace, cluster, remote_name, rule) (ringscrape_aggregation_lag_seconds) > 120
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "Aggregation rule {{ $labels.rule }} is {{ $value | humanizeDuration }} late."
      description: "Its inputs wait on disk. Check the CPU, the disk, and scrapes with long timeouts."
      runbook_url: http://127.0.0.1:9095/runbooks#aggregation-is-late
  - alert: RingscrapeSamplesLost
    # A request that the receiver has kept in part is only a warning, unless it was too old or out
    # of order.
    expr: |
      group by (job, namespace, cluster, cause) (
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
        or label_replace(
          sum by (job, namespace, cluster, remote_name) (rate(ringscrape_remote_storage_samples_refused_total{cause!~"refused_undivided|series_limit"}[10m]))
          > 0.01 * sum by (job, namespace, cluster, remote_name) (rate(prometheus_remote_storage_samples_total[10m])
            or rate(ringscrape_remote_storage_samples_refused_total{cause="refused_undivided"}[10m])),
          "cause", "refused", "", "")
      )
    labels: {severity: critical}
    annotations:
      summary: "Samples have not reached their receiver, and are no longer waiting ({{ $labels.cause }})."
      description: "The runbook says for each cause how to stop the loss, and whether the samples can be recovered."
      runbook_url: http://127.0.0.1:9095/runbooks#samples-are-lost
  - alert: RingscrapeTargetsUnscraped
    expr: max by (job, namespace, cluster) (ringscrape_cluster_unscraped_targets > 0 or ringscrape_memory_refused_targets > 0)
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "No node scrapes {{ $value }} targets."
      description: "Nodes are unreachable, or have no room. Run ringscrape cluster status."
      runbook_url: http://127.0.0.1:9095/runbooks#targets-are-not-scraped
  - alert: RingscrapeDown
    # A dead pod leaves discovery and has no `up`, but its peers still list it.
    expr: |
      (up == 0 and on (job, instance, pod) max_over_time(ringscrape_build_info[1d]))
      or on (job, namespace, cluster)
      max by (job, namespace, cluster) (cluster_node_peers{state="dead"} and on (job, instance) ringscrape_build_info) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "A node is down."
      description: "ringscrape cluster status names it. Start it again with its disk, which has what it did not send."
      runbook_url: http://127.0.0.1:9095/runbooks#a-lost-node
  - alert: RingscrapeJobVanished
    # Once it fires, it goes on until the job has a target again or is removed.
    expr: |
      sum by (job, namespace, cluster, scrape_job) (prometheus_target_scrape_pool_targets and on (job, instance) ringscrape_build_info) == 0
      and on (job, namespace, cluster, scrape_job) (
        max_over_time(prometheus_target_scrape_pool_targets[30m]) > 0
        or max_over_time(ALERTS{alertname="RingscrapeJobVanished", alertstate="firing"}[1h]))
      unless on (job, namespace, cluster) ALERTS{alertname=~"RingscrapeSamplesNotArriving|RingscrapeTargetsUnscraped", alertstate="firing"}
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "Job {{ $labels.scrape_job }} has lost all its targets."
      description: "/service-discovery shows whether its sources find none, or its rules drop all."
      runbook_url: http://127.0.0.1:9095/runbooks#a-job-has-no-targets

  # Warnings: causes, and what may lead to missing samples.
  - alert: RingscrapeReloadFailed
    expr: |
      max_over_time(prometheus_config_last_reload_successful[5m]) == 0
      and on (job, instance) ringscrape_build_info
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The configuration file is wrong."
      description: "The previous one stays in force, and a restart would fail. /config shows the error."
      runbook_url: http://127.0.0.1:9095/runbooks#a-reload-has-failed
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
      runbook_url: http://127.0.0.1:9095/runbooks#discovery-fails
  - alert: RingscrapeMonitorNotApplied
    # One alert for each object, however many nodes report it.
    expr: max without (instance, pod) (ringscrape_kubernetes_monitor_problem) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.object }} is {{ $labels.state }}."
      description: "A refused object is not scraped, and a stale one uses an old Secret. Run ringscrape explain {{ $labels.object }}."
      runbook_url: http://127.0.0.1:9095/runbooks#a-monitor-is-not-applied
  - alert: RingscrapeInvalidTargets
    expr: ringscrape_scrape_pool_failed_targets > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Job {{ $labels.scrape_job }} has targets that cannot be scraped."
      description: "Run ringscrape explain --state invalid."
      runbook_url: http://127.0.0.1:9095/runbooks#targets-are-invalid
  - alert: RingscrapeScrapeLimitHit
    expr: increase(ringscrape_scrapes_total{result=~".*_limit", result!="memory_limit"}[5m]) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Scrapes fail for {{ $labels.result }}."
      description: "/targets?state=down lists the targets. Raise the limit or drop series."
      runbook_url: http://127.0.0.1:9095/runbooks#scrapes-exceed-a-limit
  - alert: RingscrapeSeriesRefused
    expr: sum by (job, scrape_job, metric, limit) (ringscrape_series_refused) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Job {{ $labels.scrape_job }} has too many series of {{ $labels.metric }}."
      description: "{{ $value }} new ones are left out. Drop the metric until its exporter is repaired, or raise {{ $labels.limit }}."
      runbook_url: http://127.0.0.1:9095/runbooks#series-are-left-out
  - alert: RingscrapeSeriesBudgetNearlyFull
    expr: max by (job, scrape_job, scope) (ringscrape_series_budget_wanted / ringscrape_series_budget) > 0.9
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Job {{ $labels.scrape_job }} is under a series_budget that is {{ $value | humanizePercentage }} full."
      description: "Above 100% its largest targets lose series. Drop series, or raise the budget."
      runbook_url: http://127.0.0.1:9095/runbooks#series-are-left-out
  - alert: RingscrapeScrapesMissed
    expr: |
      sum without (cause) (rate(ringscrape_slots_missed_total[5m]))
      > 0.01 * sum without (result) (rate(ringscrape_scrapes_total[5m]))
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "More than 1% of the scrapes do not take place."
      description: "If ringscrape_slots_missed_total has the cause late, add CPU or nodes."
      runbook_url: http://127.0.0.1:9095/runbooks#scrapes-are-missed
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
      runbook_url: http://127.0.0.1:9095/runbooks#samples-are-refused
  - alert: RingscrapePushesRefused
    expr: increase(ringscrape_push_requests_total{result!="written"}[5m]) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The node keeps refusing pushed samples ({{ $labels.result }})."
      description: "The overview page shows the senders and the answers."
      runbook_url: http://127.0.0.1:9095/runbooks#pushes-are-refused
  - alert: RingscrapeLogNearCap
    expr: ringscrape_wal_cap_ratio > 0.8
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Unsent samples of {{ $labels.remote_name }} will soon be deleted."
      description: "Repair the receiver, or raise the cap {{ $labels.cause }}."
      runbook_url: http://127.0.0.1:9095/runbooks#a-backlog-is-near-its-limit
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
      runbook_url: http://127.0.0.1:9095/runbooks#samples-may-be-missing
  - alert: RingscrapeSamplesUnaccounted
    expr: |
      ringscrape_remote_storage_unaccounted_samples > 0
      unless ringscrape_remote_storage_unaccounted_samples == ringscrape_remote_storage_unaccounted_samples offset 1h
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} samples for {{ $labels.url }} are neither sent, pending nor counted as lost."
      description: "Check the receiver for gaps, and report this as a bug."
      runbook_url: http://127.0.0.1:9095/runbooks#samples-may-be-missing
  - alert: RingscrapeSamplesStranded
    # The peer that shows a backlog changes in a rollout.
    expr: sum without (instance, pod) (ringscrape_cluster_stranded_samples) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} unsent samples are on the disks of nodes that are down."
      description: "`ringscrape cluster status` names the nodes. Start them with their disks before the receiver returns."
      runbook_url: http://127.0.0.1:9095/runbooks#a-lost-node
  - alert: RingscrapeBacklogWithoutEndpoint
    expr: ringscrape_wal_orphaned_samples > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "No endpoint continues {{ $labels.remote_name }}, which has unsent samples."
      description: "Add that name to former_names of the endpoint that is to get them. They are deleted after 24 hours."
      runbook_url: http://127.0.0.1:9095/runbooks#a-backlog-without-an-endpoint
  - alert: RingscrapeLogNotWritten
    # In a cluster the node gives up its targets, and then has nothing more to write.
    expr: |
      increase(ringscrape_wal_not_durable_records_total[2m]) > 0
      or max without (cause) (max_over_time(ringscrape_cluster_unfit{cause="log"}[2m])) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The WAL cannot be written: its disk is full, hangs or fails."
      description: "Samples are in memory only. Free or repair the disk before a restart."
      runbook_url: http://127.0.0.1:9095/runbooks#a-full-disk
  - alert: RingscrapeStorageFault
    expr: increase(ringscrape_storage_faults_total[10m]) > 0 or ringscrape_storage_usable == 0
    labels: {severity: warning}
    annotations:
      summary: "The storage folder was deleted, was replaced or is read-only."
      description: "The process' log says which, and whether it is written anew. Do not restart before that."
      runbook_url: http://127.0.0.1:9095/runbooks#a-deleted-or-read-only-folder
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
      runbook_url: http://127.0.0.1:9095/runbooks#a-damaged-wal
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
      runbook_url: http://127.0.0.1:9095/runbooks#memory-is-short
  - alert: RingscrapeOpenFilesNearLimit
    expr: process_open_fds > 0.9 * process_max_fds and on (job, instance) ringscrape_build_info
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The process is close to its limit of open files."
      description: "Raise LimitNOFILE or ulimit -n above the number of targets."
      runbook_url: http://127.0.0.1:9095/runbooks#open-files-run-out
  - alert: RingscrapeNodeIsolated
    expr: ringscrape_cluster_isolated == 1
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "The node reaches less than half of its cluster."
      description: "Check the other nodes and the network between them."
      runbook_url: http://127.0.0.1:9095/runbooks#a-split-cluster
  - alert: RingscrapeClusterSplit
    expr: |
      (cluster_node_gossip_alive_peers and on (job, instance) ringscrape_build_info)
      < on (job, namespace, cluster, cluster_name) group_left
      count by (job, namespace, cluster, cluster_name) (cluster_node_info{state="participant"})
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The node sees only {{ $value }} members, fewer than are running, so targets are scraped twice."
      description: "Check that its --cluster.join-addresses resolve and can be reached."
      runbook_url: http://127.0.0.1:9095/runbooks#a-split-cluster
  - alert: RingscrapeNodeUnfit
    # A node that cannot tell whether it is well again takes its targets back now and then.
    expr: max_over_time(ringscrape_cluster_unfit{cause!="log"}[5m]) == 1
    for: 7m
    labels: {severity: warning}
    annotations:
      summary: "The node is unfit ({{ $labels.cause }}) and has given up targets."
      description: "`ringscrape cluster status` names the problem. Other nodes scrape in its place."
      runbook_url: http://127.0.0.1:9095/runbooks#a-node-that-gives-up-its-targets
  - alert: RingscrapeNodeCrashing
    expr: ringscrape_cluster_recent_crashes >= 3
    labels: {severity: warning}
    annotations:
      summary: "The node was killed or has crashed {{ $value }} times in five minutes."
      description: "Check its last log lines and its memory limit."
      runbook_url: http://127.0.0.1:9095/runbooks#a-node-that-gives-up-its-targets
  - alert: RingscrapeConfigurationsDiffer
    expr: ringscrape_cluster_drifted_jobs > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Nodes have different settings for {{ $value }} jobs."
      description: "/cluster names the jobs and nodes. Give all nodes the same file and reload."
      runbook_url: http://127.0.0.1:9095/runbooks#configurations-differ
  - alert: RingscrapeClockSkew
    expr: abs(ringscrape_cluster_clock_skew_seconds) > 0.5
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The clock of {{ $labels.node }} is off."
      description: "Let all nodes follow the same time servers."
      runbook_url: http://127.0.0.1:9095/runbooks#clocks-differ
  - alert: RingscrapeStoreDown
    expr: ringscrape_config_store_up == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The store of configurations does not respond."
      description: "Scraping goes on, and changes are refused. /configs shows the error."
      runbook_url: http://127.0.0.1:9095/runbooks#the-store-is-down
