# For `promtool test rules`. The first test has half an hour of health, and then most faults.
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
  - {series: 'ringscrape_push_requests_total{result="written"}', values: 0+100x60}
  - {series: 'ringscrape_push_requests_total{result="not_ready"}', values: 0x53 9x6}
  - {series: 'ringscrape_push_requests_total{result="disk"}', values: 0x30 5+5x30}
  - {series: 'ringscrape_config_store_up', values: 1x30 0x30}
  - {series: 'ringscrape_aggregation_lag_seconds', values: 10x30 60+60x30}
  - {series: 'prometheus_config_last_reload_successful', values: 1x10 0x2 1x16 0x30}
  - {series: 'prometheus_sd_refresh_failures_total', values: 0x5 1x24 2+1x30}
  - {series: 'ringscrape_scrape_pool_failed_targets', values: 0x30 1x30}
  - {series: 'ringscrape_scrapes_total{result="sample_limit"}', values: 0x30 1+1x30}
  - {series: 'ringscrape_remote_storage_lag_seconds{instance="a"}', values: 5x30 60+60x30}
  - {series: 'ringscrape_remote_storage_lag_seconds{instance="b"}', values: 5x30 60+60x30}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 30m, exp_samples: []}
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 1h
    exp_samples:
    - {labels: '{alertname="RingscrapeReloadFailed"}', value: 1}
    - {labels: '{alertname="RingscrapeDiscoveryFailing"}', value: 1}
    - {labels: '{alertname="RingscrapeInvalidTargets"}', value: 1}
    - {labels: '{alertname="RingscrapeScrapeLimitHit"}', value: 1}
    - {labels: '{alertname="RingscrapeRemoteWriteBehind"}', value: 1}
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
    - {labels: '{alertname="RingscrapePushesRefused"}', value: 1}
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
        description: "42 new ones are left out. Drop the metric until its exporter is repaired, or raise series_limit."
        runbook_url: http://127.0.0.1:9095/runbooks#series-are-left-out
  - {alertname: RingscrapeSeriesBudgetNearlyFull, eval_time: 20m}
  - alertname: RingscrapeSeriesBudgetNearlyFull
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, scrape_job: shop, scope: job}
      exp_annotations:
        summary: "Job shop is under a series_budget that is 95% full."
        description: "Above 100% its largest targets lose series. Drop series, or raise the budget."
        runbook_url: http://127.0.0.1:9095/runbooks#series-are-left-out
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
  - {series: 'ringscrape_wal_lost_samples_total{cluster="once",instance="once"}', values: 0x20 1x30}
  - {series: 'ringscrape_wal_lost_samples_total{cluster="new",instance="new"}', values: _x21 1x30}
  - {series: 'ringscrape_wal_lost_samples_total{cluster="before",instance="before"}', values: _x20 1 0x30}
  - {series: 'ringscrape_wal_lost_samples_total{cluster="after",instance="after"}', values: 1x50}
  - {series: 'prometheus_remote_storage_samples_dropped_total{cluster="once",instance="once",cause="no_tenant"}', values: 0x20 1x30}
  - {series: 'prometheus_remote_storage_samples_dropped_total{cluster="new",instance="new",cause="no_tenant"}', values: _x21 1x30}
  - {series: 'prometheus_remote_storage_samples_dropped_total{cluster="before",instance="before",cause="no_tenant"}', values: _x20 1 0x30}
  - {series: 'prometheus_remote_storage_samples_dropped_total{cluster="after",instance="after",cause="no_tenant"}', values: 1x50}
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
# Silence: of all agents, of one member, of one pod of a DaemonSet, and of one single process.
- interval: 1m
  input_series:
  - {series: 'ringscrape_build_info{job="all",instance="a",pod="a"}', values: 1x20}
  - {series: 'ringscrape_build_info{job="all",instance="b",pod="b"}', values: 1x20}
  - {series: 'ringscrape_build_info{job="member",instance="a",pod="a"}', values: 1x60}
  - {series: 'ringscrape_build_info{job="member",instance="b",pod="b"}', values: 1x20}
  - {series: 'cluster_node_peers{job="member",instance="a",state="participant"}', values: 2x60}
  - {series: 'prometheus_target_scrape_pool_targets{job="member",instance="a",scrape_job="small"}', values: 0x60}
  - {series: 'prometheus_target_scrape_pool_targets{job="member",instance="b",scrape_job="small"}', values: 1x20}
  - {series: 'ringscrape_build_info{job="pod",instance="c",pod="c"}', values: 1x60}
  - {series: 'ringscrape_build_info{job="pod",instance="d",pod="d"}', values: 1x20}
  - {series: 'kube_pod_info{pod="d"}', values: 1x60}
  - {series: 'ringscrape_build_info{job="single",instance="a"}', values: 1x60}
  - {series: 'ringscrape_build_info{job="single",instance="b"}', values: 1x20}
  promql_expr_test:
  - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 22m, exp_samples: []}
  - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
    eval_time: 1h
    exp_samples:
    - {labels: '{alertname="RingscrapeSamplesNotArriving",job="all"}', value: 1}
    - {labels: '{alertname="RingscrapeSamplesNotArriving",job="member"}', value: 1}
    - {labels: '{alertname="RingscrapeSamplesNotArriving",job="pod"}', value: 1}
    - {labels: '{alertname="RingscrapeSamplesNotArriving",job="single"}', value: 1}
# A dead node is one alert, whether or not discovery still lists it.
- interval: 1m
  input_series:
  - {series: 'ringscrape_build_info{job="listed",instance="a"}', values: 1x40}
  - {series: 'ringscrape_build_info{job="listed",instance="b"}', values: 1x20 stale}
  - {series: 'up{job="listed",instance="b"}', values: 1x20 0x20}
  - {series: 'cluster_node_peers{job="listed",instance="a",state="dead"}', values: 0x20 1x20}
  - {series: 'ringscrape_build_info{job="gone",instance="a"}', values: 1x40}
  - {series: 'ringscrape_build_info{job="gone",instance="c"}', values: 1x40}
  - {series: 'cluster_node_peers{job="gone",instance="a",state="dead"}', values: 0x20 1x20}
  - {series: 'cluster_node_peers{job="gone",instance="c",state="dead"}', values: 0x20 1x20}
  promql_expr_test:
  - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 24m, exp_samples: []}
  - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="RingscrapeDown",job="listed"}', value: 1}
    - {labels: '{alertname="RingscrapeDown",job="gone"}', value: 1}
# Only the job that has lost its targets fires, until they are back.
- interval: 1m
  input_series:
  - {series: 'ringscrape_build_info{job="j",instance="a"}', values: 1x200}
  - {series: 'ringscrape_build_info{job="j",instance="b"}', values: 1x200}
  - {series: 'prometheus_target_scrape_pool_targets{job="j",instance="a",scrape_job="emptied"}', values: 5x20 0x160 5x20}
  - {series: 'prometheus_target_scrape_pool_targets{job="j",instance="a",scrape_job="unused"}', values: 0x200}
  - {series: 'prometheus_target_scrape_pool_targets{job="j",instance="a",scrape_job="removed"}', values: 5x20 stale}
  - {series: 'prometheus_target_scrape_pool_targets{job="j",instance="a",scrape_job="moved"}', values: 1x20 0x180}
  - {series: 'prometheus_target_scrape_pool_targets{job="j",instance="b",scrape_job="moved"}', values: 0x20 1x180}
  - {series: 'prometheus_target_scrape_pool_targets{job="prometheus",scrape_job="foreign"}', values: 1x20 0x180}
  promql_expr_test:
  - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 24m, exp_samples: []}
  - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="RingscrapeJobVanished",job="j"}', value: 1}
  - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
    eval_time: 3h
    exp_samples:
    - {labels: '{alertname="RingscrapeJobVanished",job="j"}', value: 1}
  - {expr: 'max_over_time(ALERTS{alertstate="firing"}[5m])', eval_time: 190m, exp_samples: []}
# Refusals are critical from 1 %, but not requests that were kept in part. A disk that stays full is
# one alert, also without targets.
- interval: 1m
  input_series:
  - {series: 'ringscrape_remote_storage_samples_refused_total{job="few"}', values: 0+1x20}
  - {series: 'prometheus_remote_storage_samples_total{job="few"}', values: 0+1000x20}
  - {series: 'ringscrape_remote_storage_samples_refused_total{job="many"}', values: 0+50x20}
  - {series: 'prometheus_remote_storage_samples_total{job="many"}', values: 0+1000x20}
  - {series: 'ringscrape_remote_storage_samples_refused_total{job="partly",cause="refused_undivided"}', values: 0+1000x20}
  - {series: 'ringscrape_remote_storage_samples_refused_total{job="partly",cause="series_limit"}', values: 0+50x20}
  - {series: 'ringscrape_remote_storage_samples_refused_total{job="partly",cause="refused"}', values: 0+1x20}
  - {series: 'prometheus_remote_storage_samples_total{job="partly"}', values: 0x20}
  - {series: 'ringscrape_wal_not_durable_records_total{job="full"}', values: 0 9x20}
  - {series: 'ringscrape_cluster_unfit{job="full",cause="log"}', values: 0 1x20}
  promql_expr_test:
  - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="RingscrapeSamplesRefused",job="few"}', value: 1}
    - {labels: '{alertname="RingscrapeSamplesRefused",job="many"}', value: 1}
    - {labels: '{alertname="RingscrapeSamplesRefused",job="partly"}', value: 3}
    - {labels: '{alertname="RingscrapeSamplesLost",job="many"}', value: 1}
    - {labels: '{alertname="RingscrapeLogNotWritten",job="full"}', value: 1}
# Harmless: a rollout, scale-ins, a receiver's restart, and another pod at an agent's old address.
- interval: 1m
  input_series:
  - {series: 'ringscrape_build_info{job="rollout",instance="old",pod="a"}', values: 1x20 stale}
  - {series: 'up{job="rollout",instance="old",pod="a"}', values: 1x20 0 stale}
  - {series: 'up{job="rollout",instance="old",pod="other"}', values: _x30 0x30}
  - {series: 'ringscrape_build_info{job="rollout",instance="new",pod="a"}', values: _x23 1x40}
  - {series: 'kube_pod_info{pod="a"}', values: 1x60}
  - {series: 'ringscrape_build_info{job="cluster",instance="a"}', values: 1x60}
  - {series: 'ringscrape_build_info{job="cluster",instance="b"}', values: 1x20}
  - {series: 'cluster_node_info{job="cluster",instance="b"}', values: 1x20}
  - {series: 'cluster_node_peers{job="cluster",instance="a",state="participant"}', values: 2x20 1x40}
  - {series: 'ringscrape_build_info{job="hosts",instance="c",pod="c"}', values: 1x60}
  - {series: 'ringscrape_build_info{job="hosts",instance="d",pod="d"}', values: 1x20}
  - {series: 'kube_pod_info{pod="d"}', values: 1x20 stale}
  - {series: 'ringscrape_build_info{job="scraped",instance="a"}', values: 1x60}
  - {series: 'ringscrape_build_info{job="scraped",instance="b"}', values: 1x20 stale}
  - {series: 'ringscrape_build_info{job="restart",instance="a"}', values: 1x20 _x3 1x40}
  - {series: 'ringscrape_remote_storage_lag_seconds{job="restart"}', values: 1x20 60+60x4 1x35}
  promql_expr_test:
  - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}
