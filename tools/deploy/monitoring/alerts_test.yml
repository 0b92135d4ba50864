# For `promtool test rules`: half an hour of health, then the faults of disks and clusters.
# The other alerts fire against a running process in tests/surface/monitoring.rs.
rule_files: [alerts.yml]
tests:
- interval: 1m
  input_series:
  - {series: 'up', values: 1x30 0x30}
  - {series: 'ringscrape_build_info', values: 1x30 1x30}
  - {series: 'ringscrape_scrapes_total{result="ok"}', values: 0+100x60}
  - {series: 'ringscrape_slots_missed_total{cause="late"}', values: 0x30 5+5x30}
  - {series: 'ringscrape_kubernetes_monitor_problem{object="probe/a/b",state="stale"}', values: _x10 1x5}
  - {series: 'ringscrape_kubernetes_monitor_problem{object="probe/a/c",state="refused",instance="a"}', values: _x31 1x29}
  - {series: 'ringscrape_kubernetes_monitor_problem{object="probe/a/c",state="refused",instance="b"}', values: _x31 1x29}
  - {series: 'ringscrape_wal_cap_ratio', values: 0.5x30 0.9x30}
  - {series: 'ringscrape_wal_lost_samples_total', values: 0x30 1+1x30}
  - {series: 'ringscrape_remote_storage_unaccounted_samples', values: 0x30 1x30}
  - {series: 'ringscrape_cluster_stranded_samples{instance="a"}', values: 0x30 500x28 0}
  - {series: 'ringscrape_cluster_stranded_samples{instance="b"}', values: 0x59 500}
  - {series: 'ringscrape_wal_orphaned_samples', values: _x31 500x29}
  - {series: 'ringscrape_wal_not_durable_records_total', values: 0x30 1+1x30}
  - {series: 'ringscrape_storage_faults_total{cause="deleted"}', values: 0x55 1x5}
  - {series: 'ringscrape_wal_damage_total{cause="torn_tail"}', values: 0+1x60}
  - {series: 'ringscrape_wal_damage_total{cause="frame"}', values: 0x55 1x5}
  - {series: 'ringscrape_memory_limit_bytes{source="cgroup"}', values: 100x30 100x30}
  - {series: 'process_resident_memory_bytes', values: 70x30 85x30}
  - {series: 'process_max_fds', values: 100x30 100x30}
  - {series: 'process_open_fds', values: 50x30 95x30}
  - {series: 'ringscrape_cluster_unscraped_targets', values: 0x30 156x30}
  - {series: 'ringscrape_cluster_isolated', values: 0x30 1x30}
  - {series: 'cluster_node_gossip_alive_peers', values: 2x30 1x30}
  - {series: 'cluster_node_info{state="participant"}', values: 1x60}
  - {series: 'cluster_node_info{state="participant",instance="b"}', values: 1x60}
  - {series: 'ringscrape_cluster_unfit{cause="receiver"}', values: 0x30 1x30}
  - {series: 'ringscrape_cluster_recent_crashes', values: 1x30 3x30}
  - {series: 'ringscrape_cluster_drifted_jobs', values: 0x30 1x30}
  - {series: 'ringscrape_cluster_clock_skew_seconds', values: 0.1x30 -2x30}
  - {series: 'ringscrape_config_store_up', values: 1x30 0x30}
  - {series: 'ringscrape_aggregation_lag_seconds', values: 10x30 60+60x30}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 30m, exp_samples: []}
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 1h
    exp_samples:
    - {labels: '{alertname="RingscrapeDown"}', value: 1}
    - {labels: '{alertname="RingscrapeMonitorNotApplied"}', value: 1}
    - {labels: '{alertname="RingscrapeScrapesMissed"}', value: 1}
    - {labels: '{alertname="RingscrapeLogNearCap"}', value: 1}
    - {labels: '{alertname="RingscrapeSamplesLost"}', value: 1}
    - {labels: '{alertname="RingscrapeSamplesUnaccounted"}', value: 1}
    - {labels: '{alertname="RingscrapeSamplesStranded"}', value: 1}
    - {labels: '{alertname="RingscrapeBacklogWithoutEndpoint"}', value: 1}
    - {labels: '{alertname="RingscrapeLogNotWritten"}', value: 1}
    - {labels: '{alertname="RingscrapeStorageFault"}', value: 1}
    - {labels: '{alertname="RingscrapeLogDamaged"}', value: 1}
    - {labels: '{alertname="RingscrapeMemoryShort"}', value: 1}
    - {labels: '{alertname="RingscrapeOpenFilesNearLimit"}', value: 1}
    - {labels: '{alertname="RingscrapeTargetsUnscraped"}', value: 1}
    - {labels: '{alertname="RingscrapeNodeIsolated"}', value: 1}
    - {labels: '{alertname="RingscrapeClusterSplit"}', value: 1}
    - {labels: '{alertname="RingscrapeNodeUnfit"}', value: 1}
    - {labels: '{alertname="RingscrapeNodeCrashing"}', value: 1}
    - {labels: '{alertname="RingscrapeConfigurationsDiffer"}', value: 1}
    - {labels: '{alertname="RingscrapeClockSkew"}', value: 1}
    - {labels: '{alertname="RingscrapeStoreDown"}', value: 1}
    - {labels: '{alertname="RingscrapeAggregationLate"}', value: 1}
- interval: 1m
  input_series:
  - {series: 'ringscrape_series_refused{instance="a",scrape_job="shop",metric="m",limit="series_limit"}', values: _x10 30x30}
  - {series: 'ringscrape_series_refused{instance="b",scrape_job="shop",metric="m",limit="series_limit"}', values: _x10 12x30}
  - {series: 'ringscrape_series_budget{scrape_job="shop",scope="job"}', values: 100x40}
  - {series: 'ringscrape_series_budget_wanted{scrape_job="shop",scope="job"}', values: 80x10 95x30}
  alert_rule_test:
  - {alertname: RingscrapeSeriesRefused, eval_time: 12m}
  - alertname: RingscrapeSeriesRefused
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, scrape_job: shop, metric: m, limit: series_limit}
      exp_annotations:
        summary: "Job shop has too many series of m."
        description: "42 new ones are left out. Drop the label that grows, or raise series_limit."
  - {alertname: RingscrapeSeriesBudgetNearlyFull, eval_time: 20m}
  - alertname: RingscrapeSeriesBudgetNearlyFull
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, scrape_job: shop, scope: job}
      exp_annotations:
        summary: "Job shop is under a series_budget that is 95% full."
        description: "Above 100% its largest targets lose series. Drop series, or raise the budget."
# One loss: in a running process, in a new series, just before a restart, and just after one.
- interval: 1m
  input_series:
  - {series: 'ringscrape_remote_storage_samples_refused_total{instance="once"}', values: 0x20 1x30}
  - {series: 'ringscrape_remote_storage_samples_refused_total{instance="new"}', values: _x21 1x30}
  - {series: 'ringscrape_remote_storage_samples_refused_total{instance="before"}', values: _x20 1 0x30}
  - {series: 'ringscrape_remote_storage_samples_refused_total{instance="after"}', values: 1x50}
  - {series: 'ringscrape_remote_storage_samples_doubtful_total{instance="once"}', values: 0x20 1x30}
  - {series: 'ringscrape_remote_storage_samples_doubtful_total{instance="new"}', values: _x21 1x30}
  - {series: 'ringscrape_remote_storage_samples_doubtful_total{instance="before"}', values: _x20 1 0x30}
  - {series: 'ringscrape_remote_storage_samples_doubtful_total{instance="after"}', values: 1x50}
  - {series: 'ringscrape_wal_lost_samples_total{instance="once"}', values: 0x20 1x30}
  - {series: 'ringscrape_wal_lost_samples_total{instance="new"}', values: _x21 1x30}
  - {series: 'ringscrape_wal_lost_samples_total{instance="before"}', values: _x20 1 0x30}
  - {series: 'ringscrape_wal_lost_samples_total{instance="after"}', values: 1x50}
  - {series: 'prometheus_remote_storage_samples_dropped_total{instance="once",cause="no_tenant"}', values: 0x20 1x30}
  - {series: 'prometheus_remote_storage_samples_dropped_total{instance="new",cause="no_tenant"}', values: _x21 1x30}
  - {series: 'prometheus_remote_storage_samples_dropped_total{instance="before",cause="no_tenant"}', values: _x20 1 0x30}
  - {series: 'prometheus_remote_storage_samples_dropped_total{instance="after",cause="no_tenant"}', values: 1x50}
  - {series: 'prometheus_remote_storage_samples_dropped_total{cause="write_relabelled"}', values: 0+9x50}
  - {series: 'process_start_time_seconds{instance="after"}', values: 0x20 1230x30}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 18m, exp_samples: []}
  - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
    eval_time: 27m
    exp_samples:
    - {labels: '{alertname="RingscrapeSamplesRefused",severity="warning"}', value: 4}
    - {labels: '{alertname="RingscrapeSamplesDoubtful",severity="info"}', value: 4}
    - {labels: '{alertname="RingscrapeSamplesLost",severity="critical"}', value: 8}
  - {expr: ALERTS, eval_time: 40m, exp_samples: []}
