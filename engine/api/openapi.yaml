# Describes the HTTP API. A test sends the example of each operation, and checks the answer.
openapi: 3.1.0
info:
  title: ringscrape
  version: 0.3.0
  description: 'Answers may get more fields. Routes of Prometheus for queries, rules and OTLP answer with an error that says why an agent does not serve them.'
servers: [{url: ../..}]
security: [{}, {user: []}, {token: []}]
paths:
  /-/healthy:
    get:
      operationId: getHealthy
      summary: Whether the process works.
      responses:
        '200': {description: Success., content: {text/plain: {schema: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /health:
    get:
      operationId: getHealth
      summary: Whether the process works.
      responses:
        '200': {description: Success., content: {text/plain: {schema: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /-/ready:
    get:
      operationId: getReady
      summary: Whether the node scrapes.
      responses:
        '200': {description: Success., content: {text/plain: {schema: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /ready:
    get:
      operationId: getReadyAlias
      summary: Whether the node scrapes.
      responses:
        '200': {description: Success., content: {text/plain: {schema: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /metrics:
    get:
      operationId: getMetrics
      summary: The process' own metrics.
      responses:
        '200': {description: Success., content: {text/plain: {schema: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /version:
    get:
      operationId: getVersion
      summary: The version.
      responses:
        '200':
          description: Success.
          content: {application/json: {schema: {type: object, properties: {version: {type: string}}}}}
        default: {$ref: '#/components/responses/Error'}
  /-/reload:
    get:
      operationId: getReload
      summary: Reload the configuration. Needs --web.enable-reload.
      responses:
        '200': {description: Success.}
        '405': {description: The flag is not given., content: {text/plain: {schema: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
    post:
      operationId: postReload
      summary: Reload the configuration. Needs --web.enable-lifecycle or --web.enable-reload.
      responses: {'200': {description: Success.}, default: {$ref: '#/components/responses/Error'}}
    put:
      operationId: putReload
      summary: Reload the configuration. Needs --web.enable-lifecycle or --web.enable-reload.
      responses: {'200': {description: Success.}, default: {$ref: '#/components/responses/Error'}}
  /-/quit:
    post:
      operationId: postQuit
      summary: Stop the process. Needs --web.enable-lifecycle.
      responses:
        '200': {description: Success., content: {text/plain: {schema: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
    put:
      operationId: putQuit
      summary: Stop the process. Needs --web.enable-lifecycle.
      responses:
        '200': {description: Success., content: {text/plain: {schema: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/openapi.yaml:
    get:
      operationId: getOpenapiYaml
      summary: This file.
      responses:
        '200': {description: Success., content: {application/yaml: {schema: {type: object}}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/features:
    get:
      operationId: getFeatures
      summary: 'What this agent can do, as Prometheus lists it.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      api: {type: object}
                      prometheus: {type: object}
                      scrape: {type: object}
                      service_discovery_providers: {type: object}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/status/buildinfo:
    get:
      operationId: getStatusBuildinfo
      summary: 'The version, as Prometheus gives it.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      application: {type: string}
                      branch: {type: string}
                      buildDate: {type: string}
                      buildUser: {type: string}
                      goVersion: {type: string}
                      revision: {type: string}
                      version: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/status/config:
    get:
      operationId: getStatusConfig
      summary: 'The configuration files, without secrets.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties: {path: {type: string}, scrapeConfigFiles: {type: array}, yaml: {type: string}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/status/flags:
    get:
      operationId: getStatusFlags
      summary: The values of all flags.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties: {status: {const: success}, data: {type: object, additionalProperties: {type: string}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/status/runtimeinfo:
    get:
      operationId: getStatusRuntimeinfo
      summary: The start and the last reload.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      CWD: {type: string}
                      hostname: {type: string}
                      lastConfigTime: {type: string}
                      lastReloadError: {type: string}
                      reloadConfigSuccess: {type: boolean}
                      serverTime: {type: string}
                      startTime: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/status/walreplay:
    get:
      operationId: getStatusWalreplay
      summary: 'Zeros, because scraping never waits for a replay.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties: {current: {type: integer}, max: {type: integer}, min: {type: integer}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/targets:
    get:
      operationId: getTargets
      summary: This node's targets.
      parameters:
      - {name: state, in: query, description: Which targets., schema: {enum: [active, dropped, any]}}
      - {name: scrapePool, in: query, description: The name of a job., schema: {type: string}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      activeTargets:
                        type: array
                        items:
                          type: object
                          properties:
                            discoveredLabels: {type: object}
                            globalUrl: {type: string}
                            health: {type: string}
                            labels: {type: object}
                            lastError: {type: string}
                            lastScrape: {type: string}
                            lastScrapeDuration: {type: number}
                            scrapeInterval: {type: string}
                            scrapePool: {type: string}
                            scrapeTimeout: {type: string}
                            scrapeUrl: {type: string}
                      droppedTargetCounts: {type: object}
                      droppedTargets: {type: array, items: {type: object}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/targets/metadata:
    get:
      operationId: getTargetsMetadata
      summary: Metadata by target.
      parameters:
      - {name: match_target, in: query, description: A selector of targets., schema: {type: string}}
      - {name: metric, in: query, description: The name of a metric., schema: {type: string}}
      - {name: limit, in: query, description: The most items., schema: {type: integer}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: array
                    items:
                      type: object
                      properties:
                        target: {type: object}
                        metric: {type: string}
                        type: {type: string}
                        help: {type: string}
                        unit: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/metadata:
    get:
      operationId: getMetadata
      summary: Metadata by metric.
      parameters:
      - {name: metric, in: query, description: The name of a metric., schema: {type: string}}
      - {name: limit, in: query, description: The most items., schema: {type: integer}}
      - {name: limit_per_metric, in: query, description: The most items for each metric., schema: {type: integer}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    additionalProperties:
                      type: array
                      items:
                        type: object
                        properties: {type: {type: string}, help: {type: string}, unit: {type: string}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/targets/relabel_steps:
    get:
      operationId: getTargetsRelabelSteps
      summary: What each of a job's relabel_configs makes of some labels.
      parameters:
      - {name: scrapePool, in: query, description: The name of a job., schema: {type: string}, required: true, example: shop}
      - {name: labels, in: query, description: The labels as a JSON object., schema: {type: string}, required: true, example: '{}'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data: {type: object, properties: {steps: {type: array, items: {type: object}}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/scrape_pools:
    get:
      operationId: getScrapePools
      summary: The names of the jobs.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data: {type: object, properties: {scrapePools: {type: array, items: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/scrape_pools/config:
    get:
      operationId: getScrapePoolsConfig
      summary: 'A job as its file has it, without secrets.'
      parameters:
      - {name: scrapePool, in: query, description: The name of a job., schema: {type: string}, required: true, example: shop}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties: {status: {const: success}, data: {type: object, properties: {yaml: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/discovery:
    get:
      operationId: getDiscovery
      summary: The state of each source of targets.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data: {type: object, properties: {monitors: {type: array}, sources: {type: array}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/discovery/jobs:
    get:
      operationId: getDiscoveryJobs
      summary: The numbers of targets by job.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data: {type: object, properties: {jobs: {type: array, items: {type: object}}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/discovery/targets:
    get:
      operationId: getDiscoveryTargets
      summary: 'Discovered targets, with what each rule did.'
      parameters:
      - {name: job, in: query, description: The name of a job., schema: {type: string}}
      - {name: state, in: query, description: Which targets., schema: {enum: [active, dropped, invalid, duplicate]}}
      - {name: search, in: query, description: A text to look for., schema: {type: string}}
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}}
      - {name: offset, in: query, description: How many items to skip., schema: {type: integer, minimum: 0}}
      - {name: limit, in: query, description: The most items., schema: {type: integer, minimum: 0}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      hasMore: {type: boolean}
                      targets: {type: array, items: {type: object}}
                      thisNode: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/overview:
    get:
      operationId: getOverview
      summary: This node's figures and endpoints.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      endpoints: {type: array, items: {type: object}}
                      notDone: {type: array}
                      nowMs: {type: integer}
                      samplesLost: {type: integer}
                      samplesPerSecond: {type: number}
                      samplesTotal: {type: integer}
                      scrapes: {type: object}
                      shards: {type: integer}
                      slotsMissed: {type: integer}
                      startedMs: {type: integer}
                      targets: {type: integer}
                      version: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/history:
    get:
      operationId: getHistory
      summary: The figures of the last hour.
      parameters: [{name: scope, in: query, description: Whether to ask all nodes., schema: {enum: [self, all]}}]
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      missing: {type: array}
                      nodes: {type: array, items: {type: object}}
                      nowMs: {type: integer}
                      points: {type: array, items: {type: object}}
                      stepMs: {type: integer}
                      thisNode: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/routing:
    get:
      operationId: getRouting
      summary: 'This node''s tenants, spreading and rate limits.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data: {type: object, properties: {endpoints: {type: array, items: {type: object}}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/pushes:
    get:
      operationId: getPushes
      summary: The senders that push to this node.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      enabled: {type: boolean}
                      nowMs: {type: integer}
                      samples: {type: integer}
                      series: {type: integer}
                      senderCount: {type: integer}
                      senders: {type: array, items: {type: object}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/write:
    post:
      operationId: write
      summary: Takes remote write 1.0 or 2.0, with --web.enable-remote-write-receiver.
      description: As in vmagent, /api/v1/push does the same, and both paths also have the prefix /prometheus.
      parameters:
      - {name: extra_label, in: query, description: 'NAME=VALUE, which all series get. It may be repeated.', schema: {type: string}}
      responses:
        '204': {description: The samples are in the WAL.}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/target:
    get:
      operationId: getTarget
      summary: A target and its last scrapes.
      parameters:
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}, required: true, example: job=shop}
      - {name: job, in: query, description: The name of a job., schema: {type: string}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      intervalMs: {type: integer}
                      isStored: {type: boolean}
                      job: {type: string}
                      key: {type: string}
                      labels: {type: object}
                      last: {type: [object, 'null']}
                      missing: {type: array}
                      nowMs: {type: integer}
                      owner: {type: [string, 'null']}
                      thisNode: {type: string}
                      timeoutMs: {type: integer}
                      url: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/target/series:
    get:
      operationId: getTargetSeries
      summary: The series of a target's last scrape.
      parameters:
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}, required: true, example: job=shop}
      - {name: job, in: query, description: The name of a job., schema: {type: string}}
      - {name: stage, in: query, description: Before or after metric_relabel_configs., schema: {enum: [before, after]}}
      - {name: match, in: query, description: A selector of series., schema: {type: string}}
      - {name: limit, in: query, description: The most items., schema: {type: integer, minimum: 0}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties: {hasMore: {type: boolean}, series: {type: array, items: {type: object}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/target/error-body:
    post:
      operationId: postTargetErrorBody
      summary: The body that came with a target's last error. Needs --web.enable-bodies.
      parameters:
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}, required: true, example: job=shop}
      - {name: job, in: query, description: The name of a job., schema: {type: string}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data: {type: object, properties: {body: {type: [string, 'null']}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/target/fetch:
    post:
      operationId: postTargetFetch
      summary: Fetch a target now. Needs --web.enable-bodies.
      parameters:
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}, required: true, example: job=shop}
      - {name: job, in: query, description: The name of a job., schema: {type: string}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      body: {type: [string, 'null']}
                      durationS: {type: number}
                      error: {type: string}
                      isCut: {type: boolean}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cardinality:
    get:
      operationId: getCardinality
      summary: The numbers of the cluster's series.
      parameters:
      - {name: by, in: query, description: What a row stands for., schema: {enum: [job, target, metric, label, value, change]}}
      - {name: sort, in: query, description: The figure to sort by., schema: {enum: [series, values, grown, churned]}}
      - {name: stage, in: query, description: Before or after metric_relabel_configs., schema: {enum: [before, after]}}
      - {name: job, in: query, description: The name of a job., schema: {type: string}}
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}}
      - {name: metric, in: query, description: The name of a metric., schema: {type: string}}
      - {name: label, in: query, description: The name of a label., schema: {type: string}}
      - {name: limit, in: query, description: The most items., schema: {type: integer, minimum: 0}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      by: {type: string}
                      hasChanges: {type: boolean}
                      hasMore: {type: boolean}
                      hiddenSeries: {type: integer}
                      logged: {type: [integer, 'null']}
                      missing: {type: array}
                      nodes: {type: array, items: {type: string}}
                      rows: {type: array, items: {type: object}}
                      rowsInAll: {type: [object, 'null']}
                      series: {type: [integer, 'null']}
                      sort: {type: string}
                      stage: {type: string}
                      target: {type: [string, 'null']}
                      targets: {type: [integer, 'null']}
                      thisNode: {type: string}
                      warnings: {type: array}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cardinality/aggregated:
    get:
      operationId: getCardinalityAggregated
      summary: What each aggregation rule saves.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties: {missing: {type: array}, rows: {type: array, items: {type: object}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cardinality/refused:
    get:
      operationId: getCardinalityRefused
      summary: The series that limits leave out.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties: {missing: {type: array}, rows: {type: array, items: {type: object}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/explain/rules:
    get:
      operationId: getExplainRules
      summary: A job's rules as YAML.
      parameters:
      - {name: job, in: query, description: The name of a job., schema: {type: string}, required: true, example: shop}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      metricRelabelConfigs: {type: [string, 'null']}
                      relabelConfigs: {type: [string, 'null']}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/explain/series:
    get:
      operationId: getExplainSeries
      summary: What becomes of some series.
      parameters:
      - {name: match, in: query, description: A selector of series., schema: {type: string}, example: x}
      - {name: job, in: query, description: The name of a job., schema: {type: string}}
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}}
      - {name: limit, in: query, description: The most items., schema: {type: integer, minimum: 0}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      asked: {type: integer}
                      candidates: {type: integer}
                      effect: {type: [object, 'null']}
                      matched: {type: integer}
                      notes: {type: array}
                      summary: {type: string}
                      targets: {type: array, items: {type: object}}
                      thisNode: {type: string}
        default: {$ref: '#/components/responses/Error'}
    post:
      operationId: postExplainSeries
      summary: Try other metric_relabel_configs. Needs --web.enable-bodies.
      parameters:
      - {name: job, in: query, description: The name of a job., schema: {type: string}, required: true, example: shop}
      - {name: match, in: query, description: A selector of series., schema: {type: string}}
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}}
      - {name: limit, in: query, description: The most items., schema: {type: integer, minimum: 0}}
      requestBody:
        required: true
        content: {application/yaml: {schema: {type: array, items: {type: object}}, example: [{target_label: team, replacement: b}]}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      asked: {type: integer}
                      candidates: {type: integer}
                      effect: {type: [object, 'null']}
                      matched: {type: integer}
                      notes: {type: array}
                      summary: {type: string}
                      targets: {type: array, items: {type: object}}
                      thisNode: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/explain/targets:
    post:
      operationId: postExplainTargets
      summary: Try other relabel_configs.
      parameters:
      - {name: job, in: query, description: The name of a job., schema: {type: string}, required: true, example: shop}
      requestBody:
        required: true
        content: {application/yaml: {schema: {type: array, items: {type: object}}, example: [{target_label: team, replacement: b}]}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      after: {type: object}
                      before: {type: object}
                      changed: {type: integer}
                      checked: {type: integer}
                      discovered: {type: integer}
                      targets: {type: array, items: {type: object}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster:
    get:
      operationId: getCluster
      summary: 'The members, and the moves of the last hour.'
      parameters: [{name: scope, in: query, description: Whether to ask all nodes., schema: {enum: [self, all]}}]
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      drift: {type: array}
                      enabled: {type: boolean}
                      foundedMs: {type: [integer, 'null']}
                      founderId: {type: string}
                      isIsolated: {type: boolean}
                      isReady: {type: boolean}
                      isStandingStill: {type: boolean}
                      members: {type: array, items: {type: object}}
                      minimumSize: {type: integer}
                      moves: {type: array, items: {type: object}}
                      name: {type: string}
                      nowMs: {type: integer}
                      targets: {type: integer}
                      targetsRefused: {type: integer}
                      targetsUnowned: {type: integer}
                      targetsUnscraped: {type: integer}
                      thisNode: {type: string}
                      waitsFor: {type: string}
                      warnings: {type: array}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster/fitness:
    get:
      operationId: getClusterFitness
      summary: The problems and the backlog of each node.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      incidents: {type: array, items: {type: object}}
                      nodes: {type: array, items: {type: object}}
                      silent: {type: array, items: {type: string}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster/configs:
    get:
      operationId: getClusterConfigs
      summary: The status of the stored configurations.
      parameters: [{name: name, in: query, description: The name of a configuration., schema: {type: string}}]
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties: {configs: {type: array, items: {$ref: '#/components/schemas/ConfigStatus'}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster/targets:
    get:
      operationId: getClusterTargets
      summary: A page of the cluster's targets.
      parameters:
      - {name: scope, in: query, description: Whether to ask all nodes., schema: {enum: [self, all]}}
      - {name: job, in: query, description: The name of a job., schema: {type: string}}
      - {name: node, in: query, description: The name of an owner., schema: {type: string}}
      - {name: config, in: query, description: The name of a stored configuration., schema: {type: string}}
      - {name: state, in: query, description: Which targets., schema: {enum: [up, down, unknown, unowned, moving]}}
      - {name: sort, in: query, description: 'One of health, url, owner, last_scrape, duration, samples and size. A minus before it reverses the order.', schema: {type: string}}
      - {name: search, in: query, description: A text to look for., schema: {type: string}}
      - {name: per_job, in: query, description: The most targets of each job., schema: {type: integer, minimum: 0}}
      - {name: offset, in: query, description: How many items to skip., schema: {type: integer, minimum: 0}}
      - {name: limit, in: query, description: The most items., schema: {type: integer, minimum: 0}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      hasMore: {type: boolean}
                      jobs: {type: array, items: {type: object}}
                      matched: {type: integer}
                      nowMs: {type: integer}
                      offset: {type: integer}
                      targets: {type: array, items: {type: object}}
                      thisNode: {type: string}
                      total: {type: integer}
                      warnings: {type: array}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster/owner:
    get:
      operationId: getClusterOwner
      summary: 'Which node scrapes a target, and why.'
      parameters:
      - {name: target, in: query, description: 'A URL, an instance, a key or labels.', schema: {type: string}, required: true, example: job=shop}
      - {name: without, in: query, description: Answers as if this node had left., schema: {type: string}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      matched: {type: integer}
                      nowMs: {type: integer}
                      owners: {type: array, items: {type: object}}
                      thisNode: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster/what-if:
    get:
      operationId: getClusterWhatIf
      summary: What would move if a node left.
      parameters:
      - {name: leave, in: query, description: The name of the node., schema: {type: string}, required: true, example: node-1}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      leave: {type: string}
                      moved: {type: integer}
                      nodes: {type: array, items: {type: object}}
                      targets: {type: integer}
                      unowned: {type: integer}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster/drain:
    post:
      operationId: postClusterDrain
      summary: Hand all targets over. Needs --web.enable-lifecycle.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties: {status: {const: success}, data: {type: object, properties: {drained: {type: boolean}}}}
        '409':
          description: No other node could take the targets.
          content: {application/json: {schema: {$ref: '#/components/schemas/Error'}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster/undrain:
    post:
      operationId: postClusterUndrain
      summary: Take targets again. Needs --web.enable-lifecycle.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties: {status: {const: success}, data: {type: object, properties: {drained: {type: boolean}}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v1/cluster/forget:
    post:
      operationId: postClusterForget
      summary: Declare a silent node dead. Needs --web.enable-forget.
      parameters:
      - {name: node, in: query, description: The name of the node., schema: {type: string}, required: true, example: node-9}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data: {type: object, properties: {forgotten: {type: array, items: {type: string}}}}
        '409':
          description: 'The node is unknown, or still answers.'
          content: {application/json: {schema: {$ref: '#/components/schemas/Error'}}}
        default: {$ref: '#/components/responses/Error'}
  /api/v0/web/peers:
    get:
      operationId: getApiV0WebPeers
      summary: 'The members, as Alloy lists them.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: array
                items:
                  type: object
                  properties:
                    name: {type: string}
                    addr: {type: string}
                    isSelf: {type: boolean}
                    state: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /debug/ring:
    get:
      operationId: getDebugRing
      summary: 'The members, as Grafana Agent lists them to a client that accepts JSON.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {type: object, properties: {now: {type: string}, shards: {type: array, items: {type: object}}}}
            text/html: {schema: {type: string, description: 'The page /cluster, after the redirect.'}}
        '303': {description: Other clients are sent to the page /cluster.}
        default: {$ref: '#/components/responses/Error'}
    post:
      operationId: postDebugRing
      summary: Declare a silent node dead. Needs --web.enable-forget.
      parameters:
      - {name: forget, in: query, description: The name of the node., schema: {type: string}, required: true, example: node-9}
      responses:
        '302': {description: Success.}
        '409':
          description: 'The node is unknown, or still answers.'
          content: {application/json: {schema: {$ref: '#/components/schemas/Error'}}}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/configs:
    get:
      operationId: getAgentConfigs
      summary: The stored configurations.
      parameters:
      - {name: details, in: query, description: Adds items., schema: {type: boolean}}
      - {name: status, in: query, description: Adds the status of each., schema: {type: boolean}, example: true}
      - {name: contents, in: query, description: Adds the YAML of each., schema: {type: boolean}}
      - {name: prefix, in: query, description: How the names begin., schema: {type: string}}
      - {name: search, in: query, description: A text to look for., schema: {type: string}}
      - {name: managed_by, in: query, description: The owner., schema: {type: string}}
      - {name: after, in: query, description: The next of the page before., schema: {type: string}}
      - {name: limit, in: query, description: The most items., schema: {type: integer, minimum: 1}}
      - {name: stale, in: query, description: Answers even while the store does not., schema: {type: boolean}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      configs: {type: array, items: {type: string}}
                      items:
                        type: array
                        items:
                          type: object
                          properties:
                            bytes: {type: integer}
                            changed_by: {type: string}
                            changed_ms: {type: integer}
                            managed_by: {type: string}
                            name: {type: string}
                            revision: {type: integer}
                            status: {$ref: '#/components/schemas/ConfigStatus'}
                            value: {type: string}
                      revision: {type: integer}
                      total: {type: integer}
                      next: {type: string}
                      store_error: {type: string}
        default: {$ref: '#/components/responses/Error'}
    post:
      operationId: postAgentConfigs
      summary: 'Make several changes, or none.'
      parameters: [{name: dry_run, in: query, description: Changes nothing., schema: {type: boolean}}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                managed_by: {type: string}
                changes:
                  type: array
                  items:
                    type: object
                    properties:
                      action: {enum: [put, delete]}
                      name: {type: string}
                      value: {type: string}
                      if_revision: {type: integer}
                      if_absent: {type: boolean}
            example: {changes: [{action: put, name: other, value: 'scrape_configs: []'}]}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: object
                    properties:
                      revision: {type: integer}
                      dry_run: {type: boolean}
                      changes: {type: array, items: {type: object}}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/configs/{name}:
    get:
      operationId: getAgentConfigsByName
      summary: A configuration without secrets. Needs --config.enable-read-api.
      parameters:
      - {name: name, in: path, description: The name of the configuration., schema: {type: string}, required: true, example: team}
      - {name: stale, in: query, description: Answers even while the store does not., schema: {type: boolean}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties: {status: {const: success}, data: {type: object, properties: {value: {type: string}}}}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/configs/{name}/status:
    get:
      operationId: getAgentConfigsByNameStatus
      summary: 'Where a configuration runs, with its errors and its lag.'
      parameters:
      - {name: name, in: path, description: The name of the configuration., schema: {type: string}, required: true, example: team}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties: {status: {const: success}, data: {$ref: '#/components/schemas/ConfigStatus'}}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/config/{name}:
    put:
      operationId: putAgentConfigByName
      summary: Store a configuration.
      parameters:
      - {name: name, in: path, description: The name of the configuration., schema: {type: string}, required: true, example: team}
      - {name: dry_run, in: query, description: Changes nothing., schema: {type: boolean}}
      - {name: managed_by, in: query, description: The new owner., schema: {type: string}}
      requestBody:
        required: true
        content: {application/yaml: {schema: {type: object}, example: {scrape_configs: [{job_name: till}]}}}
      responses:
        '200':
          description: Success.
          content:
            application/json: {schema: {type: object, properties: {status: {const: success}, data: {type: object}}}}
        '201':
          description: Created.
          content:
            application/json: {schema: {type: object, properties: {status: {const: success}, data: {type: object}}}}
        default: {$ref: '#/components/responses/Error'}
    post:
      operationId: postAgentConfigByName
      summary: Store a configuration.
      parameters:
      - {name: name, in: path, description: The name of the configuration., schema: {type: string}, required: true, example: team}
      - {name: dry_run, in: query, description: Changes nothing., schema: {type: boolean}}
      - {name: managed_by, in: query, description: The new owner., schema: {type: string}}
      requestBody:
        required: true
        content: {application/yaml: {schema: {type: object}, example: {scrape_configs: [{job_name: till}]}}}
      responses:
        '200':
          description: Success.
          content:
            application/json: {schema: {type: object, properties: {status: {const: success}, data: {type: object}}}}
        '201':
          description: Created.
          content:
            application/json: {schema: {type: object, properties: {status: {const: success}, data: {type: object}}}}
        default: {$ref: '#/components/responses/Error'}
    delete:
      operationId: deleteAgentConfigByName
      summary: Delete a configuration.
      parameters:
      - {name: name, in: path, description: The name of the configuration., schema: {type: string}, required: true, example: team}
      - {name: dry_run, in: query, description: Changes nothing., schema: {type: boolean}}
      responses:
        '200':
          description: Success.
          content:
            application/json: {schema: {type: object, properties: {status: {const: success}, data: {type: object}}}}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/instances:
    get:
      operationId: getAgentInstances
      summary: The names of the configurations that this node scrapes.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties: {status: {const: success}, data: {type: array, items: {type: string}}}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/metrics/instances:
    get:
      operationId: getAgentMetricsInstances
      summary: The names of the configurations that this node scrapes.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties: {status: {const: success}, data: {type: array, items: {type: string}}}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/targets:
    get:
      operationId: getAgentTargets
      summary: 'This node''s targets, as Grafana Agent lists them.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: array
                    items:
                      type: object
                      properties:
                        discovered_labels: {type: object}
                        endpoint: {type: string}
                        instance: {type: string}
                        labels: {type: object}
                        last_scrape: {type: string}
                        scrape_duration_ms: {type: integer}
                        scrape_error: {type: string}
                        state: {type: string}
                        target_group: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/metrics/targets:
    get:
      operationId: getAgentMetricsTargets
      summary: 'This node''s targets, as Grafana Agent lists them.'
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                type: object
                properties:
                  status: {const: success}
                  data:
                    type: array
                    items:
                      type: object
                      properties:
                        discovered_labels: {type: object}
                        endpoint: {type: string}
                        instance: {type: string}
                        labels: {type: object}
                        last_scrape: {type: string}
                        scrape_duration_ms: {type: integer}
                        scrape_error: {type: string}
                        state: {type: string}
                        target_group: {type: string}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/logs/instances:
    get:
      operationId: getAgentLogsInstances
      summary: An empty list.
      responses:
        '200':
          description: Success.
          content:
            application/json: {schema: {type: object, properties: {status: {const: success}, data: {type: array}}}}
        default: {$ref: '#/components/responses/Error'}
  /agent/api/v1/logs/targets:
    get:
      operationId: getAgentLogsTargets
      summary: An empty list.
      responses:
        '200':
          description: Success.
          content:
            application/json: {schema: {type: object, properties: {status: {const: success}, data: {type: array}}}}
        default: {$ref: '#/components/responses/Error'}
components:
  securitySchemes: {user: {type: http, scheme: basic}, token: {type: http, scheme: bearer}}
  responses:
    Error:
      description: Why the request has failed.
      content: {application/json: {schema: {$ref: '#/components/schemas/Error'}}, text/plain: {schema: {type: string}}}
  schemas:
    Error:
      type: object
      properties:
        status: {const: error}
        errorType: {type: string}
        error: {type: string}
        data:
          type: object
          properties:
            error: {type: string}
            errors: {type: array, items: {type: object, properties: {name: {type: string}, error: {type: string}}}}
    ConfigStatus:
      type: object
      properties:
        name: {type: string}
        is_running: {type: boolean}
        refusals: {type: array}
        since_ms: {type: [integer, 'null']}
        jobs: {type: array, items: {type: string}}
        endpoints: {type: array, items: {type: string}}
        targets: {type: integer}
        up: {type: integer}
        down: {type: integer}
        last_error: {type: string}
        last_error_ms: {type: [integer, 'null']}
        owners: {type: object}
        applied: {type: object}
        lag_ms: {type: integer}
        receiver_error: {type: string}
