global:
  metric_name_validation_scheme: legacy
  external_labels: {a.b: c, fine: d}
scrape_configs:
- {job_name: a, metric_name_escaping_scheme: allow-utf-8}
- {job_name: b, metric_name_validation_scheme: ascii, metric_name_escaping_scheme: dashes}
- job_name: c
  relabel_configs: [{target_label: 'fine_${1}_$2'}, {target_label: '${1}.b'}]
  metric_relabel_configs: [{action: labelmap, replacement: 1$1}]
- {job_name: fine, metric_name_validation_scheme: utf8, relabel_configs: [{target_label: a.b}]}
remote_write:
- {url: 'http://127.0.0.1:9/', write_relabel_configs: [{action: lowercase, target_label: $1}]}
otlp: {translation_strategy: NoTranslation}
