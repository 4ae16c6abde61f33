# The admin API of tidegate; see reference/admin-api.md. tests/e2e/manual/schemas/admin_api.rs checks this file against running nodes.
openapi: 3.1.0
info:
  title: tidegate admin API
  version: '1'
  license: {name: MIT, identifier: MIT}
  description: Every GET route also accepts HEAD. Later versions may add fields to responses, so with `nodes=all` the response of an older node may lack required fields. Fields that end in `_s` are in seconds, and fields that end in `_ms` are in milliseconds. Without `admin.token_file`, metrics and status views need no token.
servers:
  - url: http://127.0.0.1:9900
security:
  - {token: []}
  - {}

paths:
  /livez:
    get:
      operationId: getLiveness
      tags: [Monitoring]
      summary: Check that the process responds
      security: []
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Liveness'}

  /readyz:
    get:
      operationId: getReadiness
      tags: [Monitoring]
      summary: Check that the node is ready for traffic
      security: []
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Readiness'}
        '503':
          description: The node is not ready.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Readiness'}

  /metrics:
    get:
      operationId: getMetrics
      tags: [Monitoring]
      summary: Get Prometheus metrics
      responses:
        '200':
          description: Success.
          content:
            text/plain:
              schema: {type: string}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/status:
    get:
      operationId: getStatus
      tags: [State]
      summary: Get the node status
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Status'}
                  - {$ref: '#/components/schemas/StatusByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/members:
    get:
      operationId: getMembers
      tags: [State]
      summary: List cluster members
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Members'}
                  - {$ref: '#/components/schemas/MembersByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/rules:
    get:
      operationId: getRules
      tags: [State]
      summary: List rules and their traffic
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Rules'}
                  - {$ref: '#/components/schemas/RulesByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/backends:
    get:
      operationId: getBackends
      tags: [State]
      summary: List backends and their health
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Backends'}
                  - {$ref: '#/components/schemas/BackendsByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/limits:
    get:
      operationId: getLimits
      tags: [State]
      summary: List rate limits
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Limits'}
                  - {$ref: '#/components/schemas/LimitsByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/ips:
    get:
      operationId: getFloatingIps
      tags: [State]
      summary: List the floating IPs and their holders
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/FloatingIps'}
                  - {$ref: '#/components/schemas/FloatingIpsByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/certificates:
    get:
      operationId: getCertificates
      tags: [State]
      summary: List the certificates from files and from ACME
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Certificates'}
                  - {$ref: '#/components/schemas/CertificatesByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/bans:
    get:
      operationId: getBans
      tags: [State]
      summary: List active bans
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Bans'}
                  - {$ref: '#/components/schemas/BansByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
    post:
      operationId: ban
      tags: [Overrides]
      summary: Ban a client on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/BanRequest'}
            example: {client: 203.0.113.7, for: 10m}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/limits/clients:
    get:
      operationId: getLimitedClients
      tags: [State]
      summary: List clients that limits reject or delay
      description: With `nodes=all`, the counts of all nodes are merged into one list.
      parameters:
        - name: rule
          in: query
          description: A rule with its routes, or one limit.
          schema: {type: string}
        - name: client
          in: query
          description: A key, address or network.
          schema: {type: string}
        - name: limit
          in: query
          description: Maximum number of clients. Values above 1000 count as 1000.
          schema: {type: integer, minimum: 0, default: 1000}
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/LimitedClients'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/explain:
    post:
      operationId: explain
      tags: [State]
      summary: Show how a request would be handled, without sending it
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ExplainRequest'}
            example: {url: 'https://example.com/api'}
      responses:
        '200':
          description: The explanation. The request uses POST only to keep credentials out of the URL.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/RequestExplanation'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/cache/explain:
    get:
      operationId: explainCache
      tags: [State]
      summary: Show whether a URL is cached and, if not, why
      description: Describes a GET request without sending it. It changes neither the cache nor its eviction order.
      parameters:
        - name: url
          in: query
          required: true
          description: The URL as clients request it. The scheme is optional, and a path is enough if `header` sets `Host`.
          schema: {type: string}
        - name: rule
          in: query
          description: Examine only this rule. The default is the HTTP rules that listen on the URL's port, or else all HTTP rules.
          schema: {type: string}
        - name: header
          in: query
          description: 'Request headers for selecting the route, each as `Name: value`. With `nodes=all`, they are sent to the peers.'
          schema: {type: array, items: {type: string}}
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/CacheExplanation'}
                  - {$ref: '#/components/schemas/CacheExplanationByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}

  /api/v1/config:
    get:
      operationId: getConfig
      tags: [State]
      summary: Get the running configuration
      parameters:
        - name: changed
          in: query
          description: Omit default values.
          schema: {type: boolean, default: false}
        - name: rule
          in: query
          description: Show only this rule.
          schema: {type: string}
        - name: format
          in: query
          description: Response format.
          schema: {type: string, enum: [json, yaml], default: json}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Config'}
            application/yaml:
              schema: {type: string}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '503':
          description: The node has too little free memory to render its configuration.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Error'}

  /api/v1/peers:
    get:
      operationId: testPeers
      tags: [State]
      summary: Test UDP and TCP connectivity with every peer
      description: Takes about 1 s, or 3 s if a peer does not respond.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Peers'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/overview:
    get:
      operationId: getOverview
      tags: [State]
      summary: Get a summary of the whole cluster
      parameters:
        - {$ref: '#/components/parameters/origin'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Overview'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '503': {$ref: '#/components/responses/Stopped'}

  /api/v1/overview/stream:
    get:
      operationId: streamOverview
      tags: [State]
      summary: Stream changes to the overview
      description: The first message is an `Overview` with the current Unix time in `now`. Later messages contain only the changed fields, or chart data in `history`, where `series.*.statuses` has one series per status class. If `since` is given, each `Event` is also sent, as a message named `happened`.
      parameters:
        - {$ref: '#/components/parameters/origin'}
        - {$ref: '#/components/parameters/since'}
        - {$ref: '#/components/parameters/after'}
        - {$ref: '#/components/parameters/kind'}
        - {$ref: '#/components/parameters/until'}
        - {$ref: '#/components/parameters/author'}
        - {$ref: '#/components/parameters/changes'}
        - {$ref: '#/components/parameters/maxChanges'}
        - {$ref: '#/components/parameters/lastEventId'}
      responses:
        '200':
          description: Success.
          content:
            text/event-stream:
              schema: {type: string}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/events:
    get:
      operationId: getEvents
      tags: [Events]
      summary: List the events of all nodes
      parameters:
        - {$ref: '#/components/parameters/since'}
        - {$ref: '#/components/parameters/after'}
        - {$ref: '#/components/parameters/kind'}
        - {$ref: '#/components/parameters/until'}
        - {$ref: '#/components/parameters/author'}
        - {$ref: '#/components/parameters/changes'}
        - {$ref: '#/components/parameters/maxChanges'}
        - name: wait
          in: query
          description: How long to wait for the first event, up to `30s`.
          schema: {type: string, default: 0s}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Events'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/events/stream:
    get:
      operationId: streamEvents
      tags: [Events]
      summary: Stream the events of all nodes
      description: The data of each message is one `Event`.
      parameters:
        - {$ref: '#/components/parameters/since'}
        - {$ref: '#/components/parameters/after'}
        - {$ref: '#/components/parameters/kind'}
        - {$ref: '#/components/parameters/until'}
        - {$ref: '#/components/parameters/author'}
        - {$ref: '#/components/parameters/changes'}
        - {$ref: '#/components/parameters/maxChanges'}
        - {$ref: '#/components/parameters/lastEventId'}
      responses:
        '200':
          description: Success.
          content:
            text/event-stream:
              schema: {type: string}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/connections:
    get:
      operationId: getConnections
      tags: [Connections]
      summary: List live connections
      parameters:
        - name: id
          in: query
          description: A connection ID.
          schema: {type: string}
        - name: client
          in: query
          description: An address or network.
          schema: {type: string}
        - name: backend
          in: query
          description: A backend, as configured or by address.
          schema: {type: string}
        - name: rule
          in: query
          description: A rule name.
          schema: {type: string}
        - name: sort
          in: query
          description: Sort order.
          schema: {type: string, enum: [bytes, upload, download, oldest, newest, idle], default: bytes}
        - name: limit
          in: query
          description: Maximum number of connections per node.
          schema: {type: integer, minimum: 0, maximum: 10000, default: 50}
        - {$ref: '#/components/parameters/nodes'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Connections'}
                  - {$ref: '#/components/schemas/ConnectionsByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/tail:
    post:
      operationId: tail
      tags: [Connections]
      summary: Follow the completed requests and connections of all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/TailRequest'}
            example: {filter: {status: 5xx}}
      responses:
        '200':
          description: The next batch, within 2 s. A tail expires after 10 s without a request.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/TailBatch'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/connections/kill:
    post:
      operationId: killConnections
      tags: [Connections]
      summary: Reset matching connections
      parameters:
        - {$ref: '#/components/parameters/nodes'}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/KillRequest'}
            example: {client: 203.0.113.7, rule: web}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: '#/components/schemas/Killed'}
                  - {$ref: '#/components/schemas/KilledByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/config/apply:
    post:
      operationId: applyConfig
      tags: [Shared configuration]
      summary: Validate a bundle on all nodes and activate it everywhere
      description: Requires the admin token. From another host, it also requires TLS.
      parameters:
        - {name: dry_run, in: query, description: Only validate., schema: {type: boolean}}
        - {name: message, in: query, description: 'A text to store with the revision. It becomes one line, and is truncated to 500 bytes.', schema: {type: string}}
        - {name: expect, in: query, description: 'The revision that must be current, or 0 for none.', schema: {type: integer}}
        - {name: allow_missing, in: query, description: Proceed without unreachable nodes if a majority takes part., schema: {type: boolean}}
        - {name: allow_removal, in: query, description: "Proceed although a rule loses all or most of its hosts, or a single file lacks a directory's hosts or rules.", schema: {type: boolean}}
        - {name: force, in: query, description: Proceed without nodes that cannot take part., schema: {type: boolean}}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Bundle'}
      responses:
        '200':
          description: The change was committed, was a valid dry run, or changed nothing.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ApplyReport'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409':
          description: Nothing was committed. The body is a report if other nodes were involved.
          content:
            application/json:
              schema: {anyOf: [{$ref: '#/components/schemas/ApplyReport'}, {$ref: '#/components/schemas/Error'}]}
        '408': {$ref: '#/components/responses/Timeout'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/config/rollback:
    post:
      operationId: rollBackConfig
      tags: [Shared configuration]
      summary: Apply the bundle of an earlier revision
      description: Requires the admin token. From another host, it also requires TLS.
      parameters:
        - {name: dry_run, in: query, description: Only validate., schema: {type: boolean}}
        - {name: message, in: query, description: 'A text to store with the revision. It becomes one line, and is truncated to 500 bytes.', schema: {type: string}}
        - {name: expect, in: query, description: 'The revision that must be current, or 0 for none.', schema: {type: integer}}
        - {name: allow_missing, in: query, description: Proceed without unreachable nodes if a majority takes part., schema: {type: boolean}}
        - {name: allow_removal, in: query, description: "Proceed although a rule loses all or most of its hosts, or a single file lacks a directory's hosts or rules.", schema: {type: boolean}}
        - {name: force, in: query, description: Proceed without nodes that cannot take part., schema: {type: boolean}}
        - {name: revision, in: query, description: The revision to restore. Defaults to the previous one., schema: {type: integer}}
        - {name: keep_files, in: query, description: 'Keep the current contents of all referenced files, not only of credential files.', schema: {type: boolean}}
        - {name: restore_files, in: query, description: 'Also restore credentials, network files, overrides files and secret variables, and proceed even if rejected clients regain access. Excludes `keep_files`, and requires `revision` if the current revision is a rollback.', schema: {type: boolean}}
      responses:
        '200':
          description: The change was committed, was a valid dry run, or changed nothing.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ApplyReport'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409':
          description: Nothing was committed. The body is a report if other nodes were involved.
          content:
            application/json:
              schema: {anyOf: [{$ref: '#/components/schemas/ApplyReport'}, {$ref: '#/components/schemas/Error'}]}
        '404': {$ref: '#/components/responses/NotFound'}

  /api/v1/config/history:
    get:
      operationId: getConfigHistory
      tags: [Shared configuration]
      summary: List the recent revisions
      responses:
        '200':
          description: The node's state and its revisions, newest first.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ConfigHistory'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '409': {$ref: '#/components/responses/Conflict'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /api/v1/config/diff:
    get:
      operationId: getConfigDiff
      tags: [Shared configuration]
      summary: Compare two revisions
      parameters:
        - {name: from, in: query, required: true, description: The revision with the old values., schema: {type: integer}}
        - {name: to, in: query, description: The revision with the new values. Defaults to the current one., schema: {type: integer}}
      responses:
        '200':
          description: The differences, with secrets masked.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ConfigDiff'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '409': {$ref: '#/components/responses/Conflict'}

  /api/v1/limits/show:
    post:
      operationId: showLimitKey
      tags: [State]
      summary: Show the usage of a rate limit key across the cluster
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/KeyRequest'}
            example: {key: 203.0.113.7}
      responses:
        '200':
          description: The key's usage. The request uses POST only to keep the key out of the URL.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/KeyUsage'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/limits/reset:
    post:
      operationId: resetLimitKey
      tags: [State]
      summary: Restore the full quota of a rate limit key on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/KeyRequest'}
            example: {key: 203.0.113.7}
      responses:
        '200':
          description: The usage that was cleared. `missing` lists the nodes that have not confirmed the reset.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/KeyUsage'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/cache/purge:
    post:
      operationId: purgeCache
      tags: [Cache]
      summary: Remove responses from the HTTP cache on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/PurgeRequest'}
            example: {urls: ['https://example.com/news']}
      responses:
        '200':
          description: The purge was issued. `missing` lists the nodes that have not confirmed it.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/PurgedByNode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/bans/lift:
    post:
      operationId: unban
      tags: [Overrides]
      summary: Lift a ban on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/UnbanRequest'}
            example: {client: 203.0.113.7}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/backends/drain:
    post:
      operationId: drainBackend
      tags: [Overrides]
      summary: Drain a backend on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/DrainRequest'}
            example: {rule: web, backend: '10.0.1.1:8081', keep_last: true}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/backends/drain/status:
    post:
      operationId: getDrainStatus
      tags: [Overrides]
      summary: Show what a drained backend still serves on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/UndrainRequest'}
            example: {backend: '10.0.1.1:8081'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/DrainStatus'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/backends/undrain:
    post:
      operationId: undrainBackend
      tags: [Overrides]
      summary: Return a drained backend to service on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/UndrainRequest'}
            example: {rule: web, backend: '10.0.1.1:8081'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/backends/add:
    post:
      operationId: addBackend
      tags: [Overrides]
      summary: Add a backend on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/AddRequest'}
            example: {rule: web, backend: '10.0.1.1:8081', weight: 2}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/backends/remove:
    post:
      operationId: removeBackend
      tags: [Overrides]
      summary: Remove a backend on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/RemoveRequest'}
            example: {rule: web, backend: '10.0.1.1:8081'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/backends/weight:
    post:
      operationId: setBackendWeight
      tags: [Overrides]
      summary: Change the weight of a backend on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/WeightRequest'}
            example: {rule: web, backend: '10.0.1.1:8081', weight: 3}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/reload:
    post:
      operationId: reload
      tags: [Lifecycle]
      summary: Reload the configuration of this node
      parameters:
        - name: explicit
          in: query
          description: With `false`, the reload waits for files that are being written, and emptied lists keep their entries.
          schema: {type: boolean, default: true}
      responses:
        '202':
          description: The reload has been requested.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ReloadStarted'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}

  /api/v1/notify/test:
    post:
      operationId: testWebhooks
      tags: [Lifecycle]
      summary: Send a sample message to each webhook of this node
      responses:
        '200':
          description: Every receiver has accepted the message.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}

  /api/v1/upgrade:
    post:
      operationId: upgrade
      tags: [Lifecycle]
      summary: Replace the running binary of this node
      description: Responds when the upgrade has succeeded or failed. After a 409, the node is unchanged.
      parameters:
        - name: timeout
          in: query
          description: Time for the new process to load its configuration and check the backends, at most `90s`.
          schema: {type: string, default: 60s}
      responses:
        '200':
          description: The new process is serving.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Upgraded'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}

  /api/v1/api-keys:
    get:
      operationId: getApiKeys
      tags: [Credentials]
      summary: List the API keys of a store
      parameters:
        - {$ref: '#/components/parameters/store'}
        - {$ref: '#/components/parameters/pageAfter'}
        - {$ref: '#/components/parameters/pageLimit'}
        - name: user
          in: query
          description: Lists only the keys of this user.
          schema: {type: string}
        - name: usage
          in: query
          description: Adds the current usage of each listed user.
          schema: {type: boolean}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ApiKeyList'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
    post:
      operationId: addApiKey
      tags: [Credentials]
      summary: Create an API key on all nodes
      parameters:
        - {$ref: '#/components/parameters/store'}
        - {$ref: '#/components/parameters/minCopies'}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ApiKeyRequest'}
            example: {user: acme, claims: {plan: pro}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/NewApiKey'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '503': {$ref: '#/components/responses/TooFewCopies'}

  /api/v1/api-keys/set:
    post:
      operationId: setApiKeys
      tags: [Credentials]
      summary: Change the claims of a user, or the expiry time of keys
      parameters:
        - {$ref: '#/components/parameters/store'}
        - {$ref: '#/components/parameters/minCopies'}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SetKeysRequest'}
            example: {user: acme, claims: {plan: team}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/StoreReceipt'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '503': {$ref: '#/components/responses/TooFewCopies'}

  /api/v1/api-keys/revoke:
    post:
      operationId: revokeApiKeys
      tags: [Credentials]
      summary: Revoke one API key or all keys of a user
      parameters:
        - {$ref: '#/components/parameters/store'}
        - {$ref: '#/components/parameters/minCopies'}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/RevokeKeysRequest'}
            example: {id: 9f86d081884c}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/StoreReceipt'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '503': {$ref: '#/components/responses/TooFewCopies'}

  /api/v1/api-keys/remove:
    post:
      operationId: removeApiUser
      tags: [Credentials]
      summary: Revoke all keys of a user, and clear the user's claims
      parameters:
        - {$ref: '#/components/parameters/store'}
        - {$ref: '#/components/parameters/minCopies'}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/RemoveUserRequest'}
            example: {user: acme}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/StoreReceipt'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '503': {$ref: '#/components/responses/TooFewCopies'}

  /api/v1/api-keys/import:
    post:
      operationId: importApiKeys
      tags: [Credentials]
      summary: Add existing API keys by their hashes
      parameters:
        - {$ref: '#/components/parameters/store'}
        - {$ref: '#/components/parameters/minCopies'}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ImportKeysRequest'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/StoreReceipt'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '503': {$ref: '#/components/responses/TooFewCopies'}

  /api/v1/tokens:
    get:
      operationId: getTokens
      tags: [Credentials]
      summary: List the admin tokens
      parameters:
        - {$ref: '#/components/parameters/pageAfter'}
        - {$ref: '#/components/parameters/pageLimit'}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/TokenList'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
    post:
      operationId: createToken
      tags: [Credentials]
      summary: Create an admin token on all nodes
      parameters:
        - {$ref: '#/components/parameters/minCopies'}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/TokenRequest'}
            example: {name: signup, role: api-keys, store: customers}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/NewToken'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '503': {$ref: '#/components/responses/TooFewCopies'}

  /api/v1/tokens/revoke:
    post:
      operationId: revokeToken
      tags: [Credentials]
      summary: Revoke an admin token on all nodes
      parameters:
        - {$ref: '#/components/parameters/minCopies'}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/RevokeTokenRequest'}
            example: {name: signup}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/StoreReceipt'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '503': {$ref: '#/components/responses/TooFewCopies'}

  /api/v1/splits:
    get:
      operationId: getSplits
      tags: [State]
      summary: List the group weights of routes
      parameters:
        - name: route
          in: query
          description: A rule, or `RULE/ROUTE`.
          schema: {type: string}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Splits'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
    post:
      operationId: setSplit
      tags: [Overrides]
      summary: Change the group weights of a route on all nodes
      description: The nodes first check the groups that gain traffic, which can take 10 s. The result has a warning for each node that did not apply the split.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SplitRequest'}
            example: {route: site/shop, weights: {app: 80, app-next: 20}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/splits/check:
    post:
      operationId: checkSplit
      tags: [Overrides]
      summary: Run the health checks of the groups that a split would give more traffic, on all nodes
      description: The weights do not change. Poll until `complete` is true, and then set the split.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SplitRequest'}
            example: {route: shop, weights: {blue: 0, green: 100}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/SplitProgress'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/splits/status:
    post:
      operationId: getSplitStatus
      tags: [Overrides]
      summary: Show what the groups to which a split gives weight 0 still serve on all nodes
      description: After setting a split, poll with the same body until `complete` is true.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SplitRequest'}
            example: {route: shop, weights: {blue: 0, green: 100}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/SplitProgress'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/splits/cut:
    post:
      operationId: cutSplit
      tags: [Overrides]
      summary: Close the connections of the groups to which a split gives weight 0, on all nodes
      description: The weights in the body must be in effect. The result has a warning for each node that did not confirm the cut.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SplitRequest'}
            example: {route: shop, weights: {blue: 0, green: 100}}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/maintenance:
    post:
      operationId: setMaintenance
      tags: [Lifecycle]
      summary: Start or end the maintenance of a node
      description: Returns 404 if no running node has the name, and 409 if it is the last ready node.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/MaintenanceRequest'}
            example: {enabled: true, node: lb2}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/keys/rotate:
    post:
      operationId: rotateKeys
      tags: [Lifecycle]
      summary: Replace the gossip key on all nodes
      description: Requires an admin token. Returns 409 if a node is away or cannot take part, and can then be repeated.
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}

  /api/v1/ips/move:
    post:
      operationId: moveFloatingIp
      tags: [Lifecycle]
      summary: Move a floating IP to another node
      description: Returns 404 if the address is not configured, and 409 if the node cannot take it.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/MoveIpRequest'}
            example: {address: 10.0.0.100, node: lb2}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/certificates/show:
    post:
      operationId: showCertificate
      tags: [State]
      summary: Show whether a name has a valid certificate and, if not, why
      description: Queries the `ask` endpoint if a rule has `on_demand`, but starts no order.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/RenewRequest'}
            example: {name: example.com}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/NameReport'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/certificates/order:
    post:
      operationId: orderCertificates
      tags: [Lifecycle]
      summary: Order on-demand certificates ahead of the first visitor
      description: Waits for the `ask` endpoint, but not for the CA. Returns 409 if background orders are disabled.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/OrderRequest'}
            example: {names: [example.com]}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/OrderedNames'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/certificates/renew:
    post:
      operationId: renewCertificate
      tags: [Lifecycle]
      summary: Renew an ACME certificate now
      description: Does not wait for the order. Returns 404 if the name is unknown, and 409 while the CA's `Retry-After` applies.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/RenewRequest'}
            example: {name: example.com}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/certificates/delete:
    post:
      operationId: deleteCertificate
      tags: [Lifecycle]
      summary: Delete an on-demand certificate or a fallback on all nodes
      description: Does not revoke the certificate. Returns 404 unless the name is an on-demand name or, with `fallback`, has a fallback.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/DeleteCertificateRequest'}
            example: {name: example.com}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/members/forget:
    post:
      operationId: forgetNode
      tags: [Lifecycle]
      summary: Make the cluster stop expecting a node that is gone
      description: Returns 404 if the node is unknown, and 409 if it is alive or suspect.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ForgetRequest'}
            example: {node: lb3}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Done'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}
        '408': {$ref: '#/components/responses/Timeout'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}

  /api/v1/backup:
    post:
      operationId: createBackup
      tags: [Lifecycle]
      summary: Write a backup into the state directory of this node
      parameters:
        - name: id
          in: query
          description: Waits up to 2 s for this backup, instead of starting one.
          schema: {type: string}
        - name: stored
          in: query
          description: Reports that the archive of the backup `id` is stored, which updates the metric of the last backup.
          schema: {type: boolean}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/BackupProgress'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}

  /api/v1/invitations:
    post:
      operationId: createInvitation
      tags: [Lifecycle]
      summary: Create a token with which one new host can join the cluster
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Invitation'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}

  /api/v1/leave:
    post:
      operationId: leave
      tags: [Lifecycle]
      summary: Leave the cluster and shut down gracefully
      responses:
        '202':
          description: The shutdown has started.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Leaving'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}

  /api/v1/session:
    post:
      operationId: signIn
      tags: [Dashboard]
      summary: Exchange the token for a session cookie
      description: The cookie is valid for 12 hours and allows reading. To make a change with it, a page must also send its `Origin` and the `X-Tidegate-Change` header.
      parameters:
        - name: link
          in: query
          description: Also return the code for a sign-in link. Requires a token.
          schema: {type: boolean}
        - name: X-Tidegate-Sign-In
          in: header
          description: The code of a sign-in link, instead of a token.
          schema: {type: string}
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Session'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
    delete:
      operationId: signOut
      tags: [Dashboard]
      summary: Clear the session cookie
      responses:
        '200':
          description: Success.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Session'}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /:
    get:
      operationId: getDashboard
      tags: [Dashboard]
      summary: Get the dashboard
      responses:
        '200':
          description: Success.
          content:
            text/html:
              schema: {type: string}
        '401':
          description: The sign-in page.
          content:
            text/html:
              schema: {type: string}
        '403': {$ref: '#/components/responses/Forbidden'}

  /dashboard/{file}:
    get:
      operationId: getAsset
      tags: [Dashboard]
      summary: Get a script or stylesheet
      security: []
      parameters:
        - name: file
          in: path
          description: File name.
          schema: {type: string}
          required: true
      responses:
        '200':
          description: Success.
          content:
            text/css:
              schema: {type: string}
            text/javascript:
              schema: {type: string}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '404': {$ref: '#/components/responses/NotFound'}

  /docs/:
    get:
      operationId: getManualContents
      tags: [Dashboard]
      summary: Get the table of contents of the manual
      responses:
        '200':
          description: Success.
          content:
            text/html:
              schema: {type: string}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /docs/search:
    get:
      operationId: searchManual
      tags: [Dashboard]
      summary: Search the manual
      parameters:
        - name: q
          in: query
          description: A question or keywords. Sections that match any word are listed by relevance.
          schema: {type: string}
      responses:
        '200':
          description: Success.
          content:
            text/html:
              schema: {type: string}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}

  /docs/{page}:
    get:
      operationId: getManualPage
      tags: [Dashboard]
      summary: Get a page of the manual
      parameters:
        - name: page
          in: path
          description: File name without `.md`. The pages of `docs/reference/` have the prefix `reference-`.
          schema: {type: string}
          required: true
      responses:
        '200':
          description: Success.
          content:
            text/html:
              schema: {type: string}
        '401': {$ref: '#/components/responses/Unauthorized'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NotFound'}

components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: The content of `admin.token_file`, or of `admin.read_token_file` for metrics and status views. A token from the credential store, or the token that the node has generated, also works.
  parameters:
    nodes:
      name: nodes
      in: query
      description: Query every node instead of only this one.
      schema: {type: string, enum: [all]}
    since:
      name: since
      in: query
      description: How far back to look, such as `10m`. Events default to `1h`, and also accept a date or a time in UTC.
      schema: {type: string}
    after:
      name: after
      in: query
      description: The `next` cursor of an earlier response. Takes precedence over `since`.
      schema: {type: string}
    kind:
      name: kind
      in: query
      description: Comma-separated event kinds.
      schema: {type: string}
    until:
      name: until
      in: query
      description: Only events before this time, which is written like `since`.
      schema: {type: string}
    author:
      name: author
      in: query
      description: Only the changes made with the token of this name, or from this client address.
      schema: {type: string}
    changes:
      name: changes
      in: query
      description: Only changes.
      schema: {type: boolean, default: false}
    maxChanges:
      name: max_changes
      in: query
      description: Omit all but this many of the latest changes. Other events are not affected.
      schema: {type: integer, minimum: 0, maximum: 4096}
    store:
      name: store
      in: query
      required: true
      description: The name in `auth.api_keys.store`.
      schema: {type: string}
    minCopies:
      name: min_copies
      in: query
      description: The number of nodes that must save the change. The default is 2 if the node knows of another node, and otherwise 1.
      schema: {type: integer, minimum: 1}
    pageAfter:
      name: after
      in: query
      description: The `next` field of the previous page.
      schema: {type: string}
    pageLimit:
      name: limit
      in: query
      description: The maximum number of items.
      schema: {type: integer, minimum: 1, maximum: 1000, default: 100}
    lastEventId:
      name: Last-Event-ID
      in: header
      description: Resumes a stream. Takes precedence over `after`.
      schema: {type: string}
    origin:
      name: origin
      in: query
      description: Origin of the calling page, used to compute `read_only`.
      schema: {type: string}
  responses:
    BadRequest:
      description: A parameter or the body is invalid.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}
    Unauthorized:
      description: The token is missing or wrong.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}
    Forbidden:
      description: The request failed the `Host`, `Origin` or TLS check, or the token's role does not allow it.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}
    NotFound:
      description: The rule, route, backend, ban, credential or page does not exist.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}
    Timeout:
      description: The body did not arrive within 10 s.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}
    Conflict:
      description: The request conflicts with the current state.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}
    TooLarge:
      description: The body exceeds the limit of the operation, which is 4 KiB for most.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}
    TooFewCopies:
      description: Too few nodes can save the change. A revocation applies nevertheless.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}
    Stopped:
      description: The node has stopped.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Error'}

  schemas:
    # These bodies have no complete type in the admin code, so their schemas are written by hand.
    Error:
      type: object
      required: [error]
      properties:
        error: {type: string, description: What failed and how to fix it.}
        last_of: {type: array, items: {type: string}, description: 'With `keep_last`, the rules and routes that would lose their last usable backend.'}

    Liveness:
      type: object
      required: [alive]
      properties:
        alive: {type: boolean}
        token_socket: {type: string, description: The ID of the Unix socket from which local commands fetch a generated token. Omitted with `admin.token_file`.}

    Readiness:
      type: object
      required: [ready, reasons]
      properties:
        ready: {type: boolean}
        reasons: {type: array, items: {type: string}, description: Why the node is not ready.}
        unknown: {type: array, items: {type: string}, description: The startup topics that may be outdated; omitted if there are none.}

    RequestExplanation:
      type: object
      description: Steps that the request does not reach are null or empty. The wording of descriptions may change.
      required: [node, rule, route, action, status, reason, client]
      properties:
        node: {type: [string, 'null']}
        rule: {type: string}
        route: {type: [string, 'null'], description: Empty for the default backends.}
        file: {type: string, description: 'The file and line of the route, if the configuration is a directory.'}
        action: {type: string, enum: [forward, cache, redirect, respond, reject]}
        status: {type: [integer, 'null'], description: Null unless tidegate generates the response.}
        reason: {type: string, description: As in the access log.}
        client: {type: string}
        tls: {type: [string, 'null']}
        path: {type: [string, 'null'], description: The normalized path.}
        candidates:
          type: array
          description: The other routes for this host and path, followed by the five closest of the rest.
          items:
            type: object
            properties:
              route: {type: string}
              file: {type: string}
              why: {type: string}
        forwarding: {type: string, description: 'How the kernel carries the traffic, if the rule has `forwarding: kernel`.'}
        access: {type: string}
        auth: {type: [string, 'null']}
        cors: {type: [string, 'null']}
        limits:
          type: array
          items:
            type: object
            properties:
              limit: {type: string}
              rate_text: {type: string}
              key: {type: [string, 'null'], description: Null if the client is exempt or its user is unknown.}
              cost: {type: integer}
              shadow: {type: boolean}
              remaining: {type: [integer, 'null']}
        concurrency: {type: array, items: {type: string}}
        location: {type: [string, 'null']}
        backend_target: {type: [string, 'null']}
        backend_headers: {type: array, items: {type: array, items: {type: string}}, description: Pairs of name and value.}
        groups:
          type: array
          items:
            type: object
            properties:
              name: {type: string}
              share: {type: number, description: The probability that the group receives this request.}
              selected: {type: [string, 'null'], description: The backend that a sticky session or a hash selects.}
              backends:
                type: array
                items:
                  type: object
                  properties:
                    address: {type: string}
                    state: {type: [string, 'null']}
        sticky: {type: [string, 'null']}
        mirror: {type: [string, 'null']}
        notes: {type: array, items: {type: string}}
        cache: {anyOf: [{$ref: '#/components/schemas/RuleExplanation'}, {type: 'null'}]}

    Connection:
      type: object
      required: [id, client, listener, rule, backends, protocol, state, since, age_s, bytes_up, bytes_down]
      properties:
        id: {type: string}
        client: {type: string, description: 'Client address, taken from a trusted PROXY header if there is one.'}
        listener: {type: string}
        rule: {type: string}
        backends: {type: array, items: {type: string}}
        protocol: {type: string, description: '`tcp`, `udp`, `http/1.1`, `http/2` or `http/3`.'}
        forwarding: {type: string, description: '`kernel` if the kernel carries the connection.'}
        state: {type: string, description: '`handshake`, `waiting`, `relaying`, `idle`, `reading`, `answering` or `closing`.'}
        since: {type: string, format: date-time}
        age_s: {type: number}
        idle_s: {type: number, description: Time since data last moved.}
        requests: {type: integer, description: In-flight HTTP requests.}
        bytes_up: {type: integer, description: 'Bytes from the client. For HTTP, bodies only.'}
        bytes_down: {type: integer, description: 'Bytes to the client. For HTTP, bodies only.'}
        tls_version: {type: string}
        server_name: {type: string, description: SNI name.}
        identity: {type: string, description: Identity in the client certificate.}

    Bundle:
      type: object
      required: [version, name, texts]
      properties:
        version: {type: integer, enum: [1]}
        name: {type: string, description: The file name for messages.}
        texts:
          type: array
          description: The name and text of each file. A single file has an empty name.
          items: {type: array, items: {type: string}, minItems: 2, maxItems: 2}
        variables: {type: object, additionalProperties: {type: string}}
        files: {type: object, additionalProperties: {type: string}, description: Base64 contents by path as written in the rules.}

    Session:
      type: object
      required: [change]
      properties:
        change: {type: [string, 'null'], description: Value for the `X-Tidegate-Change` header.}
        page_token: {type: [string, 'null'], description: Value for the `page_token` query parameter. A cookie that was requested with a `path` parameter is valid only with it.}
        denied: {type: array, items: {type: string}, description: "The paths of the POST operations that the token's role does not grant."}
        sign_in_code: {type: string, description: 'The code for the link `/#sign-in=CODE`, which works once within an hour.'}

    # The rest of this file is generated by `UPDATE_DOCS=1 cargo test --lib openapi`.

    AbsentMember:
      type: "object"
      required: ["address", "maintenance", "name", "since_s"]
      description: "An expected node that has left or never joined."
      properties:
        address: {type: "string", description: "The gossip address, or the entry if it does not resolve."}
        maintenance: {type: "boolean", description: "Whether the node is in maintenance."}
        name: {type: "string", description: "The node's name, or its entry in `cluster.peers` if the name is unknown."}
        since_s: {type: "number", description: "Seconds for which the queried process has observed the absence."}

    AbsentPeer:
      type: "object"
      required: ["address", "failed", "fault", "hangs", "heard_s", "node", "refused", "rejected", "required"]
      description: "Connectivity to a peer that is not an active member."
      properties:
        address: {type: "string", description: "The peer's gossip address."}
        failed: {type: "boolean", description: "Whether it was a member and has failed."}
        fault: {type: ["string", "null"], description: "Why a TCP connection to it fails; `null` if it succeeds."}
        hangs: {type: "boolean", description: "Whether the connection was accepted but the node did not respond."}
        heard_s: {type: ["number", "null"], description: "Seconds since its last UDP datagram; `null` if none has arrived while it was absent."}
        node: {type: "string", description: "The peer's name, or its address if the name is unknown."}
        refused: {type: "boolean", description: "Whether its host refused the connection."}
        rejected: {type: ["string", "null"], description: "Why its datagrams are dropped; `null` if no key or label mismatch was detected."}
        required: {type: "boolean", description: "Whether no address of its entry in `cluster.peers` belongs to a member."}

    AcmeProblem:
      type: "object"
      required: ["count", "critical", "kind", "text"]
      description: "A problem of one or more ACME names."
      properties:
        count: {type: "integer", description: "The number of names."}
        critical: {type: "boolean", description: "Whether clients are affected until an operator intervenes or the CA recovers."}
        kind: {$ref: "#/components/schemas/AcmeProblemKind", description: "The kind of problem."}
        text: {type: "string", description: "A description with the first few names. It may contain untrusted text from the CA."}

    AcmeProblemKind:
      type: "string"
      enum: ["placeholder", "expired", "expiring", "order_failed"]
      description: "The kind of an `AcmeProblem`. `placeholder`: A self-signed certificate is served. `expired`: The certificate has expired. `expiring`: The renewal is overdue. `order_failed`: The latest order failed."

    AcmeStatus:
      type: "object"
      required: ["names", "placeholders", "problems"]
      description: "A summary of the ACME certificates. Its size does not depend on the number of names."
      properties:
        names: {type: "integer", description: "The number of names."}
        on_demand: {$ref: "#/components/schemas/OnDemandStatus", description: "The on-demand names, which the other fields exclude. Omitted unless a rule has `on_demand`."}
        placeholders: {type: "integer", description: "The number of names that are served with a self-signed certificate."}
        problems: {type: "array", items: {$ref: "#/components/schemas/AcmeProblem"}, description: "The problems, each for all names that have it."}

    AddRequest:
      type: "object"
      additionalProperties: false
      required: ["backend"]
      properties:
        backend: {type: "string", description: "`host:port` or `srv:NAME`. A name or `unix:PATH` only restores a configured backend."}
        route: {type: ["string", "null"], description: "Defaults to the rule's own backends."}
        rule: {type: ["string", "null"], description: "Required unless there is only one rule."}
        upstream: {type: ["string", "null"], description: "A named upstream. It excludes `rule` and `route`."}
        weight: {type: ["integer", "null"], maximum: 65535, minimum: 0}

    AdminToken:
      type: "object"
      required: ["created", "name", "role", "store"]
      description: "An admin token in the credential store."
      properties:
        created: {type: "string", format: "date-time", description: "The creation time."}
        name: {type: "string", description: "The token's name."}
        role: {type: "string", description: "`read`, `deploy`, `support`, `api-keys` or `admin`. Later versions may add roles."}
        store: {type: ["string", "null"], description: "The store whose keys the role `api-keys` manages."}

    ApiKey:
      type: "object"
      required: ["claims", "expires", "id", "sha256", "user"]
      description: "A key in a store."
      properties:
        claims: {type: "object", additionalProperties: {type: "string"}, description: "The user's claims."}
        expires: {type: ["string", "null"], description: "The expiry time, or `null` if the key does not expire."}
        id: {type: "string", description: "The first 12 digits of `sha256`."}
        sha256: {type: "string", description: "The SHA-256 hash of the key, in hexadecimal."}
        user: {type: "string", description: "The key's user."}

    ApiKeyList:
      type: "object"
      required: ["keys", "missing", "next", "usage"]
      description: "One page of the keys that are not revoked."
      properties:
        keys: {type: "array", items: {$ref: "#/components/schemas/ApiKey"}, description: "The keys, ordered by user."}
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "The nodes that did not report their usage."}
        next: {type: ["string", "null"], description: "The value of `after` for the next page, or `null` on the last page."}
        usage: {type: "object", additionalProperties: {type: "array", items: {$ref: "#/components/schemas/BucketUsage"}}, description: "With `usage=true`, the usage of each listed user in the limits that count by user or claim."}

    ApiKeyRequest:
      type: "object"
      additionalProperties: false
      required: ["user"]
      description: "The settings of a new key."
      properties:
        claims: {type: "object", additionalProperties: {type: "string"}, description: "The claims to set for all keys of the user. An empty value removes a claim."}
        expires: {type: ["string", "null"], description: "The expiry time, such as `2030-01-31`, `2030-01-31T12:00:00Z` or `never`."}
        user: {type: "string", description: "The user name for rate limits and logs."}

    ApplyOutcome:
      type: "string"
      enum: ["applied", "unchanged", "valid", "failed"]
      description: "The overall result of a change. `applied`: A new revision was committed. `unchanged`: The bundle equals that of the current revision. `valid`: A dry run found no obstacle. `failed`: No revision was committed."

    ApplyReport:
      type: "object"
      required: ["activated", "changes", "error", "files", "nodes", "outcome", "parent", "revision", "sites", "timings"]
      description: "The result of an apply or a rollback."
      properties:
        activated: {type: "array", items: {type: "string"}, description: "The nodes on which the new rules have served traffic, even if the change then failed."}
        changes: {type: "array", items: {$ref: "#/components/schemas/Difference"}, description: "The differences from the running rules."}
        error: {type: ["string", "null"], description: "Why the change failed."}
        files: {type: "array", items: {$ref: "#/components/schemas/FileDifference"}, description: "The referenced files that differ, and the changed configuration files that neither `changes` nor `sites` names."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/NodeVerdict"}, description: "Each known member's verdict, by name."}
        outcome: {$ref: "#/components/schemas/ApplyOutcome", description: "The overall result."}
        parent: {type: ["integer", "null"], description: "The revision that was current before."}
        revision: {type: ["integer", "null"], description: "The new revision, if one was committed."}
        sites: {type: "array", items: {$ref: "#/components/schemas/SiteChange"}, description: "The sites that are added, changed and removed."}
        timings: {$ref: "#/components/schemas/ApplyTimings", description: "The duration of each phase."}

    ApplyTimings:
      type: "object"
      required: ["activate_ms", "commit_ms", "probation_ms", "validate_ms"]
      description: "The duration of the phases of a change, in milliseconds."
      properties:
        activate_ms: {type: "integer", description: "Activation on the first node and on the others."}
        commit_ms: {type: "integer", description: "The commit, or the rollback after a failure."}
        probation_ms: {type: "integer", description: "Both probations."}
        validate_ms: {type: "integer", description: "From the request until all nodes have validated the bundle."}

    Backend:
      type: "object"
      required: ["active", "address", "backup", "checked_here", "cluster_active", "connect_failures", "connections", "last_check", "name", "opinions", "rule", "state", "votes", "weight"]
      description: "One backend of one pool. Only backends of HTTP rules have the request fields."
      properties:
        active: {type: "integer", description: "Active connections from this node."}
        address: {type: "string", description: "Resolved address."}
        backup: {type: "boolean", description: "Whether it is used only when no primary backend is available."}
        checked_here: {type: "boolean", description: "Whether this node checks the backend. If not, it follows the majority of the nodes that do."}
        circuit: {$ref: "#/components/schemas/Circuit", description: "The circuit breaker state, if a breaker is configured."}
        cluster_active: {type: "integer", description: "Active connections from all nodes, using each peer's last report."}
        connect_failures: {type: "integer", description: "Failed connection attempts."}
        connections: {type: "integer", description: "Connections from this node since startup."}
        ejection: {$ref: "#/components/schemas/Ejection", description: "Set while this node has ejected the backend. An open circuit appears in `circuit` instead."}
        errors: {type: "integer", description: "Requests with a 5xx status (except `respond: 503`), an equivalent gRPC status or a truncated response."}
        grpc_statuses: {type: "object", additionalProperties: {type: "integer"}, description: "gRPC calls by status name; omitted if there are none."}
        idle: {type: "boolean", description: "Whether only groups with weight 0 use its pool. Its failure is then no problem."}
        label: {type: "string", description: "The backend's `name` in the configuration."}
        last_check: {type: "string", description: "Description of the last health check result; empty before the first check."}
        latency_ms: {$ref: "#/components/schemas/Latency", description: "Latency percentiles."}
        limit: {type: "integer", description: "Current limit on concurrent connections or HTTP requests."}
        name: {type: "string", description: "The configured hostname or address."}
        opinions: {type: "object", additionalProperties: {$ref: "#/components/schemas/Opinion"}, description: "The same results with details."}
        requests: {type: "integer", description: "Completed requests."}
        rule: {type: "string", description: "The pool: `rule`, `rule/route` or `upstream:NAME`."}
        state: {$ref: "#/components/schemas/BackendState", description: "`up`, `standby`, `down`, `drain` or `ejected`; `down` before the first result."}
        statuses: {type: "object", additionalProperties: {type: "integer"}, description: "Requests by status class, such as `2xx`."}
        upstream: {type: "string", description: "The name of the upstream, if the pool is an upstream."}
        votes: {type: "object", additionalProperties: {$ref: "#/components/schemas/Vote"}, description: "The result (`up` or `down`) from each node that checks the backend, by node name."}
        weight: {type: "integer", description: "Configured weight."}
        zone: {type: "string", description: "The configured or discovered zone."}

    BackendOverride:
      type: "object"
      required: ["act", "backend", "by", "idle", "rule", "since", "weight"]
      description: "One override of a backend, set by an operator."
      properties:
        act: {$ref: "#/components/schemas/OverrideKind", description: "`drain`, `add`, `remove`, `weight`, or `split`, for which `backend` lists the group weights."}
        backend: {type: "string", description: "Backend."}
        by: {type: "string", description: "The node that received the command."}
        idle: {type: ["string", "null"], description: "Why the override has no effect on this node; `null` if it applies."}
        label: {type: "string", description: "The backend's `name` in the configuration."}
        rule: {type: "string", description: "Rule."}
        since: {type: "string", format: "date-time", description: "Approximate time of the command, RFC 3339 UTC."}
        weight: {type: ["integer", "null"], description: "The weight, for `add` and `weight`."}

    BackendState:
      type: "string"
      enum: ["up", "down", "drain", "ejected", "standby"]

    Backends:
      type: "object"
      required: ["backends"]
      description: "`GET /api/v1/backends`."
      properties:
        backends: {type: "array", items: {$ref: "#/components/schemas/Backend"}, description: "Ordered by rule, then as in the configuration."}
        services: {type: "array", items: {$ref: "#/components/schemas/DiscoveredService"}, description: "The Kubernetes and Consul services that this node watches."}

    BackendsByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/BackendsOfNode"}, description: "The queried node first, then the others by name."}

    BackendsOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Backends", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    BackupProgress:
      type: "object"
      required: ["id", "state_dir"]
      description: "The progress of a backup. The API never returns the archive itself."
      properties:
        id: {type: "string", description: "Identifies the backup in further requests."}
        state_dir: {type: ["string", "null"], description: "The directory on the node that contains the archive, or null until it is written."}

    Ban:
      type: "object"
      required: ["by", "client", "cut", "expires_s", "left_s", "since"]
      description: "One ban."
      properties:
        by: {type: "string", description: "The node that issued the ban, prefixed with `auto:` for an automatic ban."}
        client: {type: "string", description: "An address or a network."}
        cut: {type: "boolean", description: "Whether open connections were closed."}
        expires_s: {type: ["number", "null"], description: "Expiry time in Unix seconds."}
        left_s: {type: ["number", "null"], description: "Seconds until the ban expires; `null` for a permanent ban."}
        since: {type: "string", format: "date-time", description: "Approximate time of the command, RFC 3339 UTC."}

    BanRequest:
      type: "object"
      additionalProperties: false
      required: ["client"]
      properties:
        client: {type: "string", description: "Address or network."}
        cut: {type: "boolean", description: "Also close the live connections."}
        for: {type: ["string", "null"], description: "Duration from `1s` to one year. Without it, the ban lasts until it is lifted."}
        wide: {type: "boolean", description: "Allow a prefix shorter than /8 for IPv4 or /16 for IPv6."}

    Bans:
      type: "object"
      required: ["bans"]
      description: "`GET /api/v1/bans`."
      properties:
        bans: {type: "array", items: {$ref: "#/components/schemas/Ban"}, description: "Ordered by address."}

    BansByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/BansOfNode"}, description: "The queried node first, then the others by name."}

    BansOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Bans", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    BrokenLink:
      type: "object"
      required: ["node", "peer"]
      description: "Two live members that reach each other only through other nodes."
      properties:
        node: {type: "string", description: "The name of one node."}
        peer: {type: "string", description: "The name of the other node."}

    BucketUsage:
      type: "object"
      required: ["by", "current", "exempt", "key", "limit", "metered", "node", "overridden", "plan", "quota", "rate_text", "remaining", "reset_s", "used"]
      description: "The usage of a key in one limit."
      properties:
        by: {type: "string", description: "What the bucket counts, such as `address` or a header's name."}
        current: {type: "boolean", description: "Whether the user's API keys select this quota, in a limit that has plans."}
        exempt: {type: "boolean", description: "Whether the key is neither limited nor counted."}
        key: {type: "string", description: "The key, masked if it may be a credential."}
        limit: {type: "string", description: "The limit's name."}
        metered: {type: "boolean", description: "Whether responses determine the cost, so that `used` can exceed `quota`."}
        node: {type: ["string", "null"], description: "The node whose usage this is, or `null` if the limit is cluster-wide."}
        overridden: {type: "boolean", description: "Whether that rate comes from an override."}
        plan: {type: ["string", "null"], description: "The plan that has this rate. A key has one bucket for each plan."}
        quota: {type: "integer", description: "The tokens in a full bucket or window."}
        rate_text: {type: "string", description: "The key's rate as it is configured, such as \"10 per day\"."}
        remaining: {type: "integer", description: "The tokens left."}
        reset_s: {type: "number", description: "Seconds until the bucket is full or the window ends."}
        used: {type: "integer", description: "The tokens used."}

    CacheExplanation:
      type: "object"
      required: ["node", "rules", "url"]
      description: "`GET /api/v1/cache/explain`."
      properties:
        node: {type: "string", description: "The node whose caches were examined."}
        rules: {type: "array", items: {$ref: "#/components/schemas/RuleExplanation"}, description: "The HTTP rules that could receive the request, in configuration order."}
        url: {type: "string", description: "The normalized URL without its scheme and port, by which responses are stored and purged."}

    CacheExplanationByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/CacheExplanationOfNode"}, description: "The queried node first, then the others by name."}

    CacheExplanationOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/CacheExplanation", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    CacheRow:
      type: "object"
      required: ["bytes", "eviction_rate", "evictions", "hit_rate", "hit_ratio", "hits", "lookup_rate", "lookups", "max_bytes", "responses"]
      description: "The cache of one rule on all nodes."
      properties:
        bytes: {type: "integer", description: "Memory in use, including fetches in progress."}
        eviction_rate: {type: "number", description: "Evictions per second."}
        evictions: {type: "integer", description: "Responses that were removed to make room."}
        hit_rate: {type: "number", description: "Hits per second."}
        hit_ratio: {type: ["number", "null"], description: "The share of recent lookups that were hits, from 0 to 1; `null` without recent lookups."}
        hits: {type: "integer", description: "Requests with the result `hit`, `stale` or `coalesced`."}
        lookup_rate: {type: "number", description: "Lookups per second."}
        lookups: {type: "integer", description: "Requests with any result except `bypass`."}
        max_bytes: {type: "integer", description: "The limit on `bytes`."}
        responses: {type: "integer", description: "Stored responses."}

    CacheStats:
      type: "object"
      required: ["bytes", "evictions", "hits", "lookups", "max_bytes", "responses"]
      description: "The size and counters of a rule's cache."
      properties:
        bytes: {type: "integer", description: "Memory in use, including fetches in progress."}
        evictions: {type: "integer", description: "Responses that were removed to make room."}
        hits: {type: "integer", description: "Requests with the result `hit`, `stale` or `coalesced`."}
        lookups: {type: "integer", description: "Requests with any result except `bypass`."}
        max_bytes: {type: "integer", description: "The limit on `bytes`."}
        responses: {type: "integer", description: "Stored responses."}

    Certificate:
      type: "object"
      required: ["expires", "expires_s", "file", "kind", "name", "serial", "trouble"]
      description: "A certificate, CA, revocation list or OCSP response in use."
      properties:
        expires: {type: "string", format: "date-time", description: "When it expires, RFC 3339 UTC."}
        expires_s: {type: "number", description: "The expiry time in Unix seconds."}
        file: {type: "string", description: "The file that it was read from."}
        kind: {$ref: "#/components/schemas/CertificateKind", description: "`certificate`, `authority`, `revocation_list` or `ocsp_response`."}
        name: {type: "string", description: "The first subject name, or the issuer of a revocation list."}
        serial: {type: "string", description: "The serial number in hexadecimal; empty for a revocation list."}
        trouble: {type: ["string", "null"], description: "A warning about its validity period, for example that its renewal is overdue."}

    CertificateKind:
      type: "string"
      enum: ["certificate", "authority", "revocation_list", "ocsp_response"]

    CertificateSource:
      type: "string"
      enum: ["acme", "file", "ca_file"]
      description: "The origin of a `Certificate`. `acme`: `tls.acme`. `file`: A file with a certificate that the node presents. `ca_file`: A file with trusted CAs."

    CertificateState:
      type: "string"
      enum: ["valid", "expiring", "expired", "not_yet_valid", "placeholder"]
      description: "The validity of a `Certificate`. `valid`: The certificate is valid. `expiring`: The certificate is valid, but its renewal is overdue. `expired`: The validity period has ended. `not_yet_valid`: The validity period has not started. `placeholder`: The CA has not issued a certificate yet, so a self-signed one is served."

    Certificates:
      type: "object"
      required: ["certificates", "files_error"]
      description: "The certificates of one node."
      properties:
        certificates: {type: "array", items: {$ref: "#/components/schemas/ListedCertificate"}, description: "ACME certificates, then certificate files, then CAs. Each group is sorted by name."}
        files_error: {type: ["string", "null"], description: "Why files failed to load, one error per line."}

    CertificatesByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/CertificatesOfNode"}, description: "The queried node first, then the others by name."}

    CertificatesOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Certificates", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    ChangeKind:
      type: "string"
      enum: ["added", "changed", "removed"]

    Circuit:
      type: "object"
      required: ["state"]
      description: "The circuit breaker of a backend."
      properties:
        open_s: {type: "number", description: "Seconds since the circuit opened."}
        reason: {type: "string", description: "The reason why the circuit is open."}
        state: {$ref: "#/components/schemas/CircuitState", description: "`closed`, `open` (the backend is `ejected` and receives no requests) or `half_open` (one probe request decides whether the circuit closes)."}

    CircuitState:
      type: "string"
      enum: ["closed", "open", "half_open"]

    Config:
      type: "object"
      required: ["config", "digest", "origins"]
      description: "`GET /api/v1/config`."
      properties:
        config: {type: "object", additionalProperties: true, description: "The configuration, with its defaults and without secrets."}
        digest: {type: "string", description: "The digest of the entire configuration, as in `GET /api/v1/status`."}
        origins: {type: "object", additionalProperties: {type: "string"}, description: "The source of each non-default value, by path, such as `rules[0].listen`."}

    ConfigDiff:
      type: "object"
      required: ["changes", "files", "from", "sites", "to"]
      description: "`GET /api/v1/config/diff`. Secrets are masked."
      properties:
        changes: {type: "array", items: {$ref: "#/components/schemas/Difference"}, description: "The settings that differ."}
        files: {type: "array", items: {$ref: "#/components/schemas/FileDifference"}, description: "The referenced files that differ, and the changed configuration files that neither `changes` nor `sites` names."}
        from: {type: "integer", description: "The revision with the old values."}
        sites: {type: "array", items: {$ref: "#/components/schemas/SiteChange"}, description: "The sites that are added, changed and removed."}
        to: {type: "integer", description: "The revision with the new values."}

    ConfigHistory:
      type: "object"
      required: ["revisions", "status"]
      description: "`GET /api/v1/config/history`."
      properties:
        revisions: {type: "array", items: {$ref: "#/components/schemas/RevisionInfo"}, description: "The recent revisions, newest first."}
        status: {$ref: "#/components/schemas/SharedConfigStatus", description: "The state of the queried node."}

    ConfigStatus:
      type: "object"
      required: ["changed_keys", "changed_rules", "digest", "error", "last_good", "loaded_at", "not_kept", "noticed", "ok", "read_at", "reloads", "results", "unchanged", "waits_for_restart"]
      description: "The running configuration."
      properties:
        changed_keys: {type: "array", items: {type: "string"}, description: "Top-level keys that the last reload changed."}
        changed_rules: {type: "array", items: {$ref: "#/components/schemas/RuleChange"}, description: "Rules that the last reload added, changed and removed."}
        differs_from: {type: "array", items: {type: "string"}, description: "Names of the active peers that run a different configuration; omitted if there are none."}
        digest: {type: "string", description: "Digest of the running configuration."}
        error: {type: ["string", "null"], description: "All errors in the last file, if it is invalid."}
        last_good: {type: ["string", "null"], format: "date-time", description: "Set if the file was rejected at startup and the last good configuration runs instead: the time at which that configuration was saved, RFC 3339 UTC."}
        loaded_at: {type: "string", format: "date-time", description: "When it was loaded, RFC 3339 UTC."}
        not_kept: {type: ["string", "null"], description: "Why the running configuration could not be saved as the last good one."}
        noticed: {type: "boolean", description: "Whether the file watcher applied those changes and no reload has been requested since."}
        ok: {type: "boolean", description: "Whether the last file that was read is valid."}
        read_at: {type: "string", format: "date-time", description: "When the file was last read, successfully or not, RFC 3339 UTC."}
        reloads: {type: "integer", description: "Reloads since startup, including rejected ones."}
        results: {type: "array", items: {$ref: "#/components/schemas/ReloadResult"}, description: "The results of recent reloads, oldest first."}
        unchanged: {type: "boolean", description: "Whether the last reload found no changes. The lists above then describe an earlier reload."}
        waits_for_restart: {type: "array", items: {type: "string"}, description: "Changed keys that take effect only after a restart."}
        warnings: {type: "array", items: {type: "string"}, description: "Warnings about the last reload that changed anything; omitted if there are none."}

    Connections:
      type: "object"
      required: ["connections", "live", "more", "total", "unasked"]
      description: "`GET /api/v1/connections`."
      properties:
        backend_names: {type: "object", additionalProperties: {type: "object", additionalProperties: {type: "string"}}, description: "The configured names of the listed backends, by rule and then by address."}
        connections: {type: "array", items: {$ref: "#/components/schemas/Connection"}, description: "The first matches in sort order."}
        live: {type: "integer", description: "All open connections, regardless of the filter."}
        more: {type: "boolean", description: "Whether the list was truncated."}
        total: {type: "integer", description: "Connections that match the filter."}
        unasked: {type: "integer", description: "Connections that could not be inspected in time, and may or may not match."}

    ConnectionsByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/ConnectionsOfNode"}, description: "The queried node first, then the others by name."}

    ConnectionsOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Connections", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    DeleteCertificateRequest:
      type: "object"
      additionalProperties: false
      required: ["name"]
      properties:
        fallback: {type: "boolean", description: "Delete only the fallback for the name."}
        name: {type: "string", description: "An on-demand name, or the name of a fallback."}

    Difference:
      type: "object"
      required: ["change", "file", "line", "lines", "new", "old", "path", "route", "rule", "site"]
      description: "One changed setting, or one added or removed rule, route or upstream."
      properties:
        change: {$ref: "#/components/schemas/ChangeKind", description: "`added`, `changed` or `removed`."}
        file: {type: ["string", "null"], description: "The file of that route or of the upstream, if the rules are in a directory."}
        line: {type: ["integer", "null"], description: "The line on which that route or upstream starts."}
        lines: {type: "array", items: {type: "string"}, description: "The change as lines of YAML, each of which starts with `-`, `+` or a space."}
        new: {type: ["string", "null"], description: "The new value, like `old`."}
        old: {type: ["string", "null"], description: "The previous value as abbreviated JSON without secrets; `null` for a default."}
        path: {type: ["string", "null"], description: "The setting; `null` for a whole rule."}
        route: {type: ["string", "null"], description: "The `name` of that route."}
        rule: {type: ["string", "null"], description: "The rule; `null` for a top-level key."}
        site: {type: ["string", "null"], description: "The first host of the top-level route that contains the setting."}

    DiscoveredService:
      type: "object"
      required: ["ignored", "instances", "name", "ok"]
      description: "A service whose instances are backends."
      properties:
        age_s: {type: "number", description: "Seconds since the API last confirmed the instances; `null` without a list."}
        ignored: {type: "integer", description: "Instances with an unusable address."}
        instances: {type: "integer", description: "Instances in use, including draining ones."}
        name: {type: "string", description: "The `name` of its backends, such as `consul:web`."}
        ok: {type: "boolean", description: "False while an error keeps the instances from being updated."}
        problem: {type: "string", description: "The current error or warning."}

    Done:
      type: "object"
      required: ["done"]
      description: "The result of a command."
      properties:
        done: {type: "string", description: "A description of its effect."}

    DrainRequest:
      type: "object"
      additionalProperties: false
      required: ["backend"]
      properties:
        backend: {type: "string", description: "The backend's name, its `host:port`, `unix:PATH` or `srv:NAME` as configured, or an address that it resolves to."}
        cut: {type: "boolean", description: "Also close the live connections."}
        keep_last: {type: "boolean", description: "Return 409 instead of taking the last usable backend out of a rule or route."}
        route: {type: ["string", "null"], description: "A route of the rule. `api#2` is the second group of `api`, and an empty string means the rule's own backends."}
        rule: {type: ["string", "null"], description: "Defaults to every rule that has the backend, or to the only rule."}
        upstream: {type: ["string", "null"], description: "A named upstream. It excludes `rule` and `route`."}

    DrainStatus:
      type: "object"
      required: ["complete", "missing", "nodes"]
      description: "The progress of a drain in the whole cluster."
      properties:
        complete: {type: "boolean", description: "True if every node has applied the drain, and has no connections to the backend."}
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "The nodes that may be running, but whose state is unknown."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/NodeDrainStatus"}, description: "The queried node first, then the others by name."}

    DrainingProcess:
      type: "object"
      required: ["connections", "deadline", "outdated", "pid", "replaced_at", "version"]
      description: "A process that was replaced by an upgrade and still has open connections."
      properties:
        connections: {type: "integer", description: "Open client connections."}
        deadline: {type: "string", format: "date-time", description: "When it closes its remaining connections, RFC 3339 UTC."}
        outdated: {type: "boolean", description: "Whether it has yet to apply the node's current rules."}
        pid: {type: "integer", description: "Process ID."}
        replaced_at: {type: "string", format: "date-time", description: "When it was replaced, RFC 3339 UTC."}
        version: {type: "string", description: "Version of the binary."}

    Ejection:
      type: "object"
      required: ["keeps_clients", "reason", "since_s"]
      description: "Why and since when a backend is ejected."
      properties:
        keeps_clients: {type: "boolean", description: "Whether the backend still serves its sticky clients and outranks the backups."}
        reason: {type: "string", description: "A description of the failures."}
        since_s: {type: "number", description: "Seconds since the backend was ejected."}

    Event:
      type: "object"
      required: ["author", "id", "is_change", "kind", "node", "seen_by", "subject", "text", "time"]
      description: "One event."
      properties:
        author: {anyOf: [{$ref: "#/components/schemas/EventAuthor"}, {type: "null"}], description: "The admin client that caused the event, if any."}
        id: {type: "string", description: "A unique ID."}
        is_change: {type: "boolean", description: "Whether the event is a change, which the history keeps for a year."}
        kind: {type: "string", description: "The type, such as `node_failed` or `backend_down`. Later versions may add types."}
        node: {type: "string", description: "The node that reported it first."}
        seen_by: {type: "array", items: {type: "string"}, description: "All nodes that have reported it so far, including `node`."}
        subject: {type: "string", description: "A node, a client, or `rule/backend`."}
        text: {type: "string", description: "A human-readable description."}
        time: {type: "string", format: "date-time", description: "The time according to the clock of `node`."}

    EventAuthor:
      type: "object"
      required: ["address", "token"]
      description: "The admin client that made a change."
      properties:
        address: {type: "string", description: "The client's IP address."}
        token: {type: ["string", "null"], description: "The name of the client's token, or null for the node's own admin token."}

    Events:
      type: "object"
      required: ["events", "left_off", "missing", "more", "next"]
      description: "`GET /api/v1/events`: the events of all nodes."
      properties:
        events: {type: "array", items: {$ref: "#/components/schemas/Event"}, description: "In chronological order."}
        left_off: {type: "integer", description: "The number of events omitted because they expired or did not fit in the response."}
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond. Their events are delivered once they respond again."}
        more: {type: "boolean", description: "Whether later events did not fit in the response. A request with `next` returns them."}
        next: {type: "string", description: "The cursor to pass as `after` in the next request, to any node."}

    ExplainRequest:
      type: "object"
      additionalProperties: false
      required: ["url"]
      description: "The request to explain, of at most 256 KiB."
      properties:
        alpn: {type: "array", items: {type: "string"}, description: "The ALPN protocols that the client offers."}
        client: {type: ["string", "null"], description: "The address that connects; 192.0.2.1 by default."}
        headers: {type: "array", items: {type: "string"}, description: "Request headers, each as `Name: value`."}
        identity: {type: ["string", "null"], description: "The name in the client's certificate."}
        method: {type: ["string", "null"], description: "The method; GET by default."}
        rule: {type: ["string", "null"], description: "By default, the rule on the URL's port, or else the only rule for its scheme."}
        url: {type: "string", description: "The URL. Its path is used as written, without normalization."}

    FailingRule:
      type: "object"
      required: ["ratio", "route", "rule"]
      description: "A rule or route with a high error rate."
      properties:
        ratio: {type: "number", description: "The share of requests or connections that fail, from 0 to 1."}
        route: {type: ["string", "null"], description: "`null` for the whole rule; empty for the rule's own backends."}
        rule: {type: "string", description: "The rule."}

    FileDifference:
      type: "object"
      required: ["change", "path", "summary"]
      description: "One added, changed or removed file."
      properties:
        change: {$ref: "#/components/schemas/ChangeKind", description: "`added`, `changed` or `removed`."}
        path: {type: "string", description: "The path in the rules."}
        summary: {type: "string", description: "The contents or their change, such as `1 key removed`."}

    FloatingIp:
      type: "object"
      required: ["acquisitions", "address", "copies", "fix", "group", "holder", "interface", "problem", "standbys", "state", "term"]
      description: "A floating IP."
      properties:
        acquisitions: {type: "integer", description: "How often the queried node has acquired the address since its process started."}
        address: {type: "string", description: "The address."}
        copies: {anyOf: [{$ref: "#/components/schemas/FloatingIpCopies"}, {type: "null"}], description: "The standbys' copies of the address's flows. It is absent if the address has no rule with `forwarding: kernel`, or if `nodes` does not list the queried node."}
        fix: {type: ["string", "null"], description: "How to fix the problem."}
        group: {type: ["string", "null"], description: "The group with which the address moves. A group that the rules imply is named after its listen address. It is absent for an independent address."}
        holder: {type: ["string", "null"], description: "The node that holds the address, if any."}
        interface: {type: ["string", "null"], description: "The interface on the queried node; `null` if that node cannot hold the address."}
        problem: {type: ["string", "null"], description: "Why the queried node cannot hold the address, or why its hook failed."}
        standbys: {type: "array", items: {type: "string"}, description: "The nodes that could take over, in order of preference."}
        state: {$ref: "#/components/schemas/FloatingIpState", description: "The role of the queried node."}
        term: {type: "integer", description: "A number that increases with each move."}

    FloatingIpCopies:
      type: "object"
      required: ["behind", "flows", "up_to_date"]
      description: "The copies that let the kernel flows of a floating IP survive its holder."
      properties:
        behind: {type: "array", items: {type: "string"}, description: "The standbys that would lose some or all of the flows in a failover."}
        flows: {type: "integer", description: "The number of flows that every up-to-date standby has. A flow is copied after 1 s."}
        up_to_date: {type: "array", items: {type: "string"}, description: "The standbys that have the holder's flows."}

    FloatingIpState:
      type: "string"
      enum: ["holder", "standby", "ineligible"]
      description: "A node's role for a floating IP. `holder`: The address is on the node's interface. `standby`: The node could take over. `ineligible`: The node is not listed in `nodes`, is starting or stopping, or has a problem."

    FloatingIps:
      type: "object"
      required: ["ips"]
      description: "The floating IPs, as one node sees them."
      properties:
        ips: {type: "array", items: {$ref: "#/components/schemas/FloatingIp"}, description: "The addresses, in the order of the configuration."}

    FloatingIpsByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/FloatingIpsOfNode"}, description: "The queried node first, then the others by name."}

    FloatingIpsOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/FloatingIps", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    ForgetRequest:
      type: "object"
      additionalProperties: false
      required: ["node"]
      properties:
        node: {type: "string", description: "Name, gossip address or node ID."}

    GossipStatus:
      type: "object"
      required: ["address", "advice", "alive", "alone", "authenticated", "cloned", "failed", "fault", "keys", "keys_fault", "label", "plaintext_until", "state"]
      description: "The state of gossip."
      properties:
        absent: {type: "array", items: {$ref: "#/components/schemas/AbsentMember"}, description: "The expected nodes that have left or never joined; omitted if there are none."}
        address: {type: "string", description: "The address at which peers reach this node."}
        advice: {type: "string", description: "A description of gossip security, with a hint if it is incomplete."}
        alive: {type: "integer", description: "Alive members, this node included."}
        alone: {type: ["string", "null"], description: "The likely cause, while this node receives nothing from its peers."}
        authenticated: {type: "boolean", description: "Whether all gossip is encrypted and authenticated."}
        broken_links: {type: "array", items: {$ref: "#/components/schemas/BrokenLink"}, description: "The broken links between live members; omitted if there are none."}
        cloned: {type: ["string", "null"], description: "A warning and hint while another process uses this node's ID."}
        failed: {type: "integer", description: "Failed members that have not rejoined or expired."}
        fault: {type: ["string", "null"], description: "Why the cluster currently rejects this node, with a hint."}
        keys: {type: "array", items: {type: "integer"}, description: "The IDs of this node's gossip keys, primary first; empty with plaintext gossip."}
        keys_fault: {type: ["string", "null"], description: "Why the key file failed to load; `null` if it is in use."}
        label: {type: ["string", "null"], description: "`cluster.label`."}
        outdated_keys_file: {type: "string", description: "The path of the key file, if a rotation has replaced its keys; omitted otherwise."}
        plaintext_until: {type: ["string", "null"], format: "date-time", description: "For a node with keys, the time until which it also accepts plaintext, RFC 3339 UTC."}
        setting_differences: {type: "array", items: {type: "string"}, description: "Describes each node setting that differs on a peer, but probably should not; omitted if there are none."}
        state: {anyOf: [{$ref: "#/components/schemas/StateDirectory"}, {type: "null"}], description: "The state directory; `null`: none is configured."}
        topics: {type: "object", additionalProperties: {$ref: "#/components/schemas/TopicStatus"}, description: "Whether the node has its cluster's state, for each topic that it fetches at startup."}

    ImportKeysRequest:
      type: "object"
      additionalProperties: false
      required: ["keys"]
      description: "Keys that were created elsewhere."
      properties:
        keys: {type: "array", items: {$ref: "#/components/schemas/ImportedKey"}, description: "The keys. Known and revoked keys are skipped."}
        revoked: {type: "array", items: {$ref: "#/components/schemas/ImportedRevocation"}, description: "The keys to revoke permanently, whether or not the store has them."}

    ImportedKey:
      type: "object"
      additionalProperties: false
      required: ["sha256", "user"]
      description: "One key of an import."
      properties:
        claims: {type: "object", additionalProperties: {type: "string"}, description: "The claims of a new user. A known user keeps the claims in the store."}
        expires: {type: ["string", "null"], description: "The expiry time."}
        sha256: {type: "string", description: "The SHA-256 hash of the key, in hexadecimal."}
        user: {type: "string", description: "The key's user."}

    ImportedRevocation:
      type: "object"
      additionalProperties: false
      required: ["sha256"]
      description: "One revocation of an import."
      properties:
        sha256: {type: "string", description: "The SHA-256 hash of the key, in hexadecimal."}
        time_ms: {type: ["integer", "null"], description: "The time of the revocation, in Unix milliseconds. If a keys file has reinstated the key since then, the revocation is skipped."}

    Invitation:
      type: "object"
      required: ["address", "expires", "token"]
      description: "The arguments of `tidegate join` for one new host."
      properties:
        address: {type: "string", description: "The address of this node's TCP cluster port. No other node accepts the token."}
        expires: {type: "string", format: "date-time", description: "The expiry time."}
        token: {type: "string", description: "The token, which works once and cannot be retrieved again."}

    KeyRequest:
      type: "object"
      additionalProperties: false
      required: ["key"]
      description: "The body of a request. It does not implement `Debug`, so that it cannot be logged."
      properties:
        key: {type: "string", minLength: 1, description: "An API key, user name, identity or IP address, of up to 16 KiB. `|` separates the values of a combined key."}
        rule: {type: ["string", "null"], description: "Selects the limits of one rule and its routes, of one route, or a single limit."}

    KeyUsage:
      type: "object"
      required: ["limits", "missing"]
      description: "The usage of a key. After a reset, it is the usage that was cleared."
      properties:
        limits: {type: "array", items: {$ref: "#/components/schemas/BucketUsage"}, description: "The key's buckets."}
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "The nodes that did not respond."}

    KillRequest:
      type: "object"
      additionalProperties: false
      minProperties: 1
      description: "Connections must match every given field."
      properties:
        backend: {type: ["string", "null"], description: "A backend's configured name or its address."}
        client: {type: ["string", "null"], description: "A client address or network."}
        id: {type: ["string", "null"], description: "A connection ID."}
        rule: {type: ["string", "null"], description: "A rule name."}

    Killed:
      type: "object"
      required: ["killed", "unasked"]
      description: "`POST /api/v1/connections/kill`."
      properties:
        killed: {type: "integer", description: "Connections that were closed."}
        unasked: {type: "integer", description: "Connections that could not be reached in time and may remain open."}

    KilledByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/KilledOfNode"}, description: "The queried node first, then the others by name."}

    KilledOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Killed", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    Latency:
      type: "object"
      required: ["p50", "p99"]
      description: "Latency percentiles in milliseconds; `null` if there were no requests."
      properties:
        p50: {type: ["number", "null"], description: "The median."}
        p99: {type: ["number", "null"], description: "The 99th percentile."}

    Leaving:
      type: "object"
      required: ["leaving"]
      description: "The response to `Leave`."
      properties:
        leaving: {type: "boolean", description: "Always true."}

    Limit:
      type: "object"
      required: ["admitted", "algorithm", "burst", "counts", "keys", "level_error", "levels_told", "max_keys", "rate", "rate_text", "refused", "rule", "scope", "shadow", "shared", "spent_elsewhere", "unsynced", "untracked"]
      description: "One rate limit. The counters cover this node since startup."
      properties:
        admitted: {type: "integer", description: "Admitted by this node since startup."}
        algorithm: {$ref: "#/components/schemas/LimitAlgorithm", description: "`token_bucket` or `fixed_window`."}
        burst: {type: "number", description: "Burst."}
        charged: {type: "integer", description: "Tokens charged by this node since startup, if the limit has `charge`."}
        counts: {$ref: "#/components/schemas/LimitUnit", description: "The unit: `connections` or `requests`."}
        keys: {type: "integer", description: "Keys tracked."}
        level_error: {type: "integer", description: "Sum of the differences between those levels and this node's buckets, in tokens."}
        levels_told: {type: "integer", description: "Levels (a key's remaining tokens across the cluster) received from key owners."}
        max_keys: {type: "integer", description: "Maximum number of tracked keys."}
        rate: {type: "number", description: "Admissions per second."}
        rate_text: {type: "string", description: "The rate as configured, such as \"10 per day\"."}
        refused: {type: "integer", description: "Rejected by this node since startup."}
        rule: {type: "string", description: "Name of the limit, such as `web`, `web/api` or `web#2`."}
        scope: {$ref: "#/components/schemas/LimitScope", description: "`cluster` or `node`."}
        shadow: {type: "boolean", description: "Whether the limit only counts rejections without enforcing them."}
        shared: {type: "boolean", description: "Whether all clients share one quota."}
        spent_elsewhere: {type: "integer", description: "Tokens deducted because peers used them."}
        unsynced: {type: "integer", description: "Sum of the locally used tokens that those levels did not include yet."}
        untracked: {type: "integer", description: "Served without being tracked because the table was full."}

    LimitAlgorithm:
      type: "string"
      enum: ["token_bucket", "fixed_window"]

    LimitRejections:
      type: "object"
      required: ["counts", "limit", "refused_10s", "refused_5m", "unnamed_5m"]
      description: "The total rejections of one limit."
      properties:
        counts: {type: "string", description: "As in `LimitedClient`."}
        limit: {type: "string", description: "As in `LimitedClient`."}
        refused_10s: {type: "integer", description: "Rejections in the last 10 seconds."}
        refused_5m: {type: "integer", description: "Rejections in the last 5 minutes."}
        unnamed_5m: {type: "integer", description: "Rejections in the last 5 minutes that could not be attributed to a client."}

    LimitScope:
      type: "string"
      enum: ["cluster", "node"]

    LimitUnit:
      type: "string"
      enum: ["connections", "requests"]

    LimitedClient:
      type: "object"
      required: ["allowed", "allowed_text", "asked", "by", "client", "counts", "last_s", "limit", "nodes", "refused_10s", "refused_5m", "scope", "shadow", "shared"]
      description: "A client of one limit."
      properties:
        allowed: {type: "number", description: "The limit, in the unit given by `counts`."}
        allowed_text: {type: "string", description: "A rate limit as configured, such as \"10 per day\"; empty for other limits."}
        asked: {type: ["number", "null"], description: "The client's rate per second, if known."}
        by: {type: "string", description: "The type of key: `address`, `identity` or a header name."}
        client: {type: "string", description: "The key. A header that may contain a credential is reduced to a prefix and a fingerprint."}
        counts: {type: "string", description: "The unit: `connections` or `requests` per second, `connections at once` or `requests at once` for concurrency limits, or `upload` or `download` in bytes per second."}
        last_s: {type: "number", description: "Seconds since the last rejection."}
        limit: {type: "string", description: "The limit, as `GET /api/v1/limits` names it: `web`, `web/api`, `web#2`."}
        nodes: {type: "object", additionalProperties: {type: "integer"}, description: "Rejections in the last 5 minutes, by node."}
        refused_10s: {type: "integer", description: "Rejections in the last 10 seconds; 0 for bandwidth limits."}
        refused_5m: {type: "integer", description: "Rejections in the last 5 minutes."}
        scope: {$ref: "#/components/schemas/LimitScope", description: "The scope of the limit: `cluster` or `node`."}
        shadow: {type: "boolean", description: "Whether the limit only counts rejections without enforcing them."}
        shared: {type: "boolean", description: "Whether all clients share one quota."}

    LimitedClients:
      type: "object"
      required: ["clients", "left_out", "limits", "missing", "or_more"]
      description: "`GET /api/v1/limits/clients`."
      properties:
        clients: {type: "array", items: {$ref: "#/components/schemas/LimitedClient"}, description: "Ordered by rejections, highest first."}
        left_out: {type: "integer", description: "The number of clients omitted because of the requested or maximum list size."}
        limits: {type: "array", items: {$ref: "#/components/schemas/LimitRejections"}, description: "The limits with rejections in the last 5 minutes."}
        missing: {type: "object", additionalProperties: {type: "string"}, description: "Nodes that did not respond, each with a reason phrased to follow its name."}
        or_more: {type: "boolean", description: "Whether `left_out` is a lower bound, because the nodes may have omitted different clients."}

    Limits:
      type: "object"
      required: ["limits", "node"]
      description: "`GET /api/v1/limits`."
      properties:
        limits: {type: "array", items: {$ref: "#/components/schemas/Limit"}, description: "Rate limits, by rule."}
        node: {type: "string", description: "The node that the counters belong to."}

    LimitsByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/LimitsOfNode"}, description: "The queried node first, then the others by name."}

    LimitsOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Limits", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    ListedCertificate:
      type: "object"
      required: ["error", "expires", "expires_s", "location", "name", "next_renewal", "next_renewal_s", "not_before", "ordered_by", "ordering", "renewal_source", "rules", "serial", "source", "state", "warning"]
      description: "A certificate from a file or from an ACME CA. Times are RFC 3339 UTC, or Unix seconds in the fields that end in `_s`. A placeholder has no serial number and no validity period."
      properties:
        error: {anyOf: [{$ref: "#/components/schemas/OrderError"}, {type: "null"}], description: "The latest failure, until an order succeeds."}
        expires: {type: ["string", "null"], format: "date-time", description: "The end of the validity period."}
        expires_s: {type: ["number", "null"], description: "The end of the validity period."}
        fallback: {type: "boolean", description: "True for an earlier certificate that is served until its replacement is valid, and for an ACME name that is served with such a certificate instead of a placeholder."}
        location: {type: "string", description: "The file, or the directory URL of the ACME CA."}
        name: {type: "string", description: "The ACME name, or the first name in the file."}
        next_renewal: {type: ["string", "null"], format: "date-time", description: "When the next order starts. `null` for a file, and before the first order has finished."}
        next_renewal_s: {type: ["number", "null"], description: "When the next order starts."}
        not_before: {type: ["string", "null"], format: "date-time", description: "The start of the validity period."}
        on_demand: {$ref: "#/components/schemas/OnDemandUse", description: "Present only for an on-demand name."}
        ordered_by: {type: ["string", "null"], description: "The node that obtained the certificate."}
        ordering: {type: "boolean", description: "Whether an order is in progress."}
        renewal_source: {anyOf: [{$ref: "#/components/schemas/RenewalSource"}, {type: "null"}], description: "The origin of that time: `lifetime`, `ca`, `operator` or `retry`."}
        rules: {type: "array", items: {type: "string"}, description: "The rules that use the certificate."}
        serial: {type: ["string", "null"], description: "The serial number in hexadecimal. Like the validity period, `null` for a placeholder."}
        source: {$ref: "#/components/schemas/CertificateSource", description: "Where the certificate comes from."}
        state: {$ref: "#/components/schemas/CertificateState", description: "Whether clients can accept the certificate."}
        warning: {type: ["string", "null"], description: "A warning about the validity period."}

    MaintenanceRequest:
      type: "object"
      additionalProperties: false
      required: ["enabled"]
      description: "The body of `SetMaintenance`."
      properties:
        enabled: {type: "boolean", description: "True starts the maintenance, and false ends it."}
        force: {type: "boolean", description: "Whether to proceed even if no other node is ready."}
        node: {type: ["string", "null"], description: "The name of a running node. The default is the node that receives the request."}

    Member:
      type: "object"
      required: ["address", "boot_id", "config_digest", "duplicate_name", "keys", "maintenance", "name", "node_id", "round_trip_ms", "self", "since_s", "state", "version"]
      description: "One node."
      properties:
        address: {type: "string", description: "Gossip address."}
        boot_id: {type: "string", description: "Boot ID in hexadecimal."}
        config_digest: {type: "string", description: "Digest of the node's configuration; empty until received."}
        duplicate_name: {type: "boolean", description: "Whether another active member has the same name."}
        key_fingerprints: {type: "array", items: {type: "string"}, description: "The fingerprint of each of `keys`, or an empty string where it is unknown."}
        keys: {type: "array", items: {type: "integer"}, description: "The IDs of the node's gossip keys, primary first; empty with plaintext gossip."}
        maintenance: {type: "boolean", description: "Whether the node is in maintenance."}
        name: {type: "string", description: "Node name."}
        node_id: {type: "string", description: "Node ID in hexadecimal."}
        round_trip_ms: {type: ["number", "null"], description: "Typical round-trip time in milliseconds; `null` for this node and before the first reply."}
        self: {type: "boolean", description: "Whether it is this node."}
        since_s: {type: "number", description: "Seconds since the node's state last changed."}
        state: {$ref: "#/components/schemas/MemberState", description: "`alive`, `suspect`, `failed` or `left`."}
        version: {type: "string", description: "The node's version; empty until received."}
        zone: {type: "string", description: "The node's zone; omitted if it has none or has not reported it."}

    MemberState:
      type: "string"
      enum: ["alive", "suspect", "failed", "left"]

    Members:
      type: "object"
      required: ["members", "self"]
      description: "`GET /api/v1/members`."
      properties:
        absent: {type: "array", items: {$ref: "#/components/schemas/AbsentMember"}, description: "The expected nodes that have left or never joined; omitted if there are none."}
        broken_links: {type: "array", items: {$ref: "#/components/schemas/BrokenLink"}, description: "The broken links between live members; omitted if there are none."}
        members: {type: "array", items: {$ref: "#/components/schemas/Member"}, description: "All known nodes, this one included."}
        self: {type: "string", description: "Name of this node. Empty without a cluster."}

    MembersByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/MembersOfNode"}, description: "The queried node first, then the others by name."}

    MembersOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Members", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    MetricsCoverage:
      type: "string"
      enum: ["full", "truncated"]
      description: "The metrics that a node contributes to the overview. `full`: All metrics. `truncated`: The node has too many active backends to report all of them."

    MirrorComparison:
      type: "object"
      required: ["dropped", "mirror", "mismatches", "pool", "primary"]
      description: "The results of the requests that a route has mirrored. Latencies end at the response headers."
      properties:
        dropped: {type: "object", additionalProperties: {type: "integer"}, description: "Sampled requests that were not mirrored, by reason."}
        mirror: {$ref: "#/components/schemas/MirroredRequests", description: "The mirror's responses to the same requests."}
        mismatches: {type: "integer", description: "Copies whose status class differed from the primary's."}
        pool: {type: "string", description: "The name of the mirror's pool in `GET /api/v1/backends`."}
        primary: {$ref: "#/components/schemas/MirroredRequests", description: "The responses that clients received."}

    MirroredRequests:
      type: "object"
      required: ["errors", "latency_ms", "requests", "statuses"]
      description: "HTTP requests since startup."
      properties:
        errors: {type: "integer", description: "Requests with a 5xx status (except `respond: 503`), an equivalent gRPC status or a truncated response."}
        grpc_statuses: {type: "object", additionalProperties: {type: "integer"}, description: "gRPC calls by status name; omitted if there are none."}
        latency_ms: {$ref: "#/components/schemas/Latency", description: "Latency percentiles."}
        requests: {type: "integer", description: "Completed requests."}
        statuses: {type: "object", additionalProperties: {type: "integer"}, description: "Requests by status class, such as `2xx`."}

    MissingNode:
      type: "object"
      required: ["node", "why"]
      description: "A node that did not respond."
      properties:
        node: {type: "string", description: "Node name."}
        why: {type: "string", description: "The reason, phrased to follow the node name."}

    MoveIpRequest:
      type: "object"
      additionalProperties: false
      required: ["address", "node"]
      description: "The body of `MoveFloatingIp`."
      properties:
        address: {type: "string", description: "The floating IP."}
        node: {type: "string", description: "The next holder's name."}

    NameReport:
      type: "object"
      required: ["acme", "hint", "name", "rules", "state", "summary"]
      description: "Whether a name has a valid certificate and, if not, why."
      properties:
        acme: {anyOf: [{$ref: "#/components/schemas/ListedCertificate"}, {type: "null"}], description: "The name's ACME certificate or order, if it has one."}
        hint: {type: ["string", "null"], description: "What the operator can do."}
        name: {type: "string", description: "The name in canonical form."}
        rules: {type: "array", items: {type: "string"}, description: "The rules that serve a valid certificate for the name."}
        state: {$ref: "#/components/schemas/NameState", description: "The result."}
        summary: {type: "string", description: "The result as a sentence. It may contain untrusted text from the CA."}

    NameState:
      type: "string"
      enum: ["valid", "not_covered", "invalid_name", "denied", "ask_failed", "max_names", "order_limit", "order_failed", "pending", "approved"]
      description: "The result of a `NameReport`. `valid`: A valid certificate is served. `not_covered`: No valid certificate covers the name, and none will be ordered. `invalid_name`: The name is not a host name. `denied`: `ask` denies the name. `ask_failed`: `ask` made no decision. `max_names`: `max_names` is reached. `order_limit`: A limit on orders is reached. `order_failed`: The latest order has failed. `pending`: The order is queued or running. `approved`: The first visitor will start the order."

    NewApiKey:
      type: "object"
      required: ["copies", "count", "id", "key", "missing", "warnings"]
      description: "A key that has just been created."
      properties:
        copies: {type: "integer", description: "The number of nodes that have the change on disk."}
        count: {type: "integer", description: "The number of keys or tokens that were added, changed or revoked."}
        id: {type: "string", description: "The ID by which the key is listed, logged and revoked."}
        key: {type: "string", description: "The key, which cannot be retrieved again."}
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "The other nodes. They fetch the change when they return."}
        warnings: {type: "array", items: {type: "string"}, description: "Probable mistakes in the request, such as a plan that no limit defines."}

    NewToken:
      type: "object"
      required: ["copies", "count", "missing", "token", "warnings"]
      description: "A token that has just been created."
      properties:
        copies: {type: "integer", description: "The number of nodes that have the change on disk."}
        count: {type: "integer", description: "The number of keys or tokens that were added, changed or revoked."}
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "The other nodes. They fetch the change when they return."}
        token: {type: "string", description: "The token, which cannot be retrieved again."}
        warnings: {type: "array", items: {type: "string"}, description: "Probable mistakes in the request, such as a plan that no limit defines."}

    NodeDrainStatus:
      type: "object"
      required: ["busy_pools", "connections", "has_backend", "node", "undrained_pools"]
      description: "The progress of a drain on one node."
      properties:
        busy_pools: {type: "array", items: {type: "string"}, description: "The pools that have these connections."}
        connections: {type: "integer", description: "Open connections, flows and HTTP requests in flight."}
        has_backend: {type: "boolean", description: "Whether a selected pool has the backend."}
        node: {type: "string", description: "Node name."}
        undrained_pools: {type: "array", items: {type: "string"}, description: "The selected pools in which the backend is not drained."}

    NodeProcess:
      type: "object"
      required: ["pid", "version"]
      description: "One process of a node."
      properties:
        pid: {type: "integer", description: "Process ID."}
        version: {type: "string", description: "Version of the binary."}

    NodeResult:
      type: "string"
      enum: ["reachable", "valid", "applied", "rolled_back", "rejected", "conflict", "unreachable", "unsupported"]
      description: "The result of a change on one node. `reachable`: The change ended before the node received the bundle. `valid`: The node accepted the bundle, but did not activate it. `applied`: The node runs and has stored the revision. `rolled_back`: The node activated the revision, and the change was then aborted. `rejected`: The bundle is invalid on the node, or the node failed its probation. `conflict`: Another change came first. `unreachable`: The node has failed, did not respond, or is starting or stopping. `unsupported`: The node has not enabled shared configuration."

    NodeVerdict:
      type: "object"
      required: ["message", "node", "result", "warnings"]
      description: "One node's part in a change."
      properties:
        message: {type: ["string", "null"], description: "The node's errors, one per line."}
        node: {type: "string", description: "The node's name."}
        result: {$ref: "#/components/schemas/NodeResult", description: "The node's result."}
        warnings: {type: "array", items: {type: "string"}, description: "The node's warnings about the bundle."}

    OnDemandStatus:
      type: "object"
      required: ["ask_error", "denied", "expired", "max_orders_per_hour", "pending", "recent_orders", "renewal_failed", "valid"]
      description: "A summary of the on-demand names."
      properties:
        ask_error: {type: ["string", "null"], description: "Why this node's latest `ask` request failed."}
        denied: {type: "integer", description: "Names with a valid certificate whose renewal `ask` has denied."}
        expired: {type: "integer", description: "Names with an expired certificate."}
        max_orders_per_hour: {type: "integer", description: "The limit on these orders."}
        pending: {type: "integer", description: "Approved names without a certificate."}
        recent_orders: {type: "integer", description: "The cluster's orders for new names in the last hour."}
        renewal_failed: {type: "integer", description: "Names with a valid certificate whose renewal has failed."}
        valid: {type: "integer", description: "Names with a valid certificate and no problem."}

    OnDemandUse:
      type: "object"
      required: ["denied", "last_used", "last_used_s"]
      description: "The facts that decide whether an on-demand name is renewed."
      properties:
        denied: {type: "boolean", description: "Whether `ask` has denied the renewal."}
        last_used: {type: "string", format: "date-time", description: "The latest handshake on any node, RFC 3339 UTC."}
        last_used_s: {type: "number", description: "The same time in Unix seconds."}

    Opinion:
      type: "object"
      required: ["latency_ms", "seq", "since_s", "streak", "verdict"]
      description: "One node's health check result for a backend."
      properties:
        latency_ms: {type: ["number", "null"], description: "Duration of a successful check in milliseconds; `null` before the first one. For a peer, as of its last report."}
        seq: {type: "integer", description: "The number of times that the node's result has changed."}
        since_s: {type: "number", description: "Seconds since the result last changed."}
        streak: {type: "integer", description: "Consecutive checks with this result. For a peer, as of its last report."}
        verdict: {$ref: "#/components/schemas/Vote", description: "`up` or `down`."}

    OrderError:
      type: "object"
      required: ["at", "attempts", "message", "reason"]
      description: "Consecutive failed orders for one name."
      properties:
        at: {type: "string", format: "date-time", description: "When the latest attempt failed, RFC 3339 UTC."}
        attempts: {type: "integer", description: "The number of attempts."}
        message: {type: "string", description: "The latest error. It contains untrusted text from the CA."}
        reason: {$ref: "#/components/schemas/OrderFailure", description: "The class of the latest failure, as in the `reason` label of the metrics."}

    OrderFailure:
      type: "string"
      enum: ["unavailable", "rate_limited", "validation", "account_invalid", "rejected", "local"]

    OrderRequest:
      type: "object"
      additionalProperties: false
      required: ["names"]
      description: "The names to order ahead of their first visitor."
      properties:
        names: {type: "array", items: {type: "string"}, description: "Between 1 and 100 host names."}

    OrderResult:
      type: "string"
      enum: ["queued", "issued", "order_failed", "invalid_name", "denied", "ask_failed", "max_names"]
      description: "The result of an `OrderedName`. `queued`: The order is queued or running. `issued`: The name already has a valid ACME certificate. `order_failed`: An earlier order has failed, and will be retried. `invalid_name`: The name is not a host name. `denied`: `ask` denies the name. `ask_failed`: `ask` made no decision. `max_names`: `max_names` is reached."

    OrderedName:
      type: "object"
      required: ["name", "result"]
      description: "The result for one requested name."
      properties:
        name: {type: "string", description: "The name in canonical form."}
        result: {$ref: "#/components/schemas/OrderResult", description: "The result."}

    OrderedNames:
      type: "object"
      required: ["names"]
      description: "The response to an `OrderRequest`."
      properties:
        names: {type: "array", items: {$ref: "#/components/schemas/OrderedName"}, description: "One entry for each requested name."}

    OverrideKind:
      type: "string"
      enum: ["drain", "add", "remove", "weight", "split"]

    Overview:
      type: "object"
      required: ["acme", "acme_certificates", "backends", "bans", "certificates", "clients", "limits", "node", "nodes", "read_only", "rules", "upstreams", "verdict", "version"]
      description: "`GET /api/v1/overview`. Rates cover the last few seconds and are summed over all nodes. The `since` fields are Unix times."
      properties:
        acme: {anyOf: [{$ref: "#/components/schemas/AcmeStatus"}, {type: "null"}], description: "The summary of all ACME names on the queried node; `null` if it has none."}
        acme_certificates: {type: "array", items: {$ref: "#/components/schemas/ListedCertificate"}, description: "The first 1,000 of these names: those with a problem, then by earliest expiry."}
        backends: {type: "array", items: {$ref: "#/components/schemas/OverviewBackend"}, description: "Backends, by rule."}
        bans: {type: "array", items: {$ref: "#/components/schemas/Ban"}, description: "Active bans."}
        certificates: {type: "array", items: {$ref: "#/components/schemas/OverviewCertificate"}, description: "The certificates, CAs, revocation lists and OCSP responses of all nodes, earliest expiry first."}
        clients: {type: "array", items: {$ref: "#/components/schemas/LimitedClient"}, description: "Rejected and throttled clients, ordered by rejections."}
        limits: {type: "array", items: {$ref: "#/components/schemas/OverviewLimit"}, description: "Rate limits."}
        node: {type: "string", description: "The queried node."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/OverviewNode"}, description: "Nodes of the cluster."}
        read_only: {type: ["string", "null"], description: "Why this client cannot make changes; `null` if it can."}
        rules: {type: "array", items: {$ref: "#/components/schemas/OverviewRule"}, description: "Rules, each followed by its routes."}
        upstreams: {type: "array", items: {$ref: "#/components/schemas/OverviewUpstream"}, description: "The upstreams with groups, by name."}
        verdict: {$ref: "#/components/schemas/Verdict", description: "The health summary."}
        version: {type: "string", description: "The queried node's version."}

    OverviewBackend:
      type: "object"
      required: ["active", "address", "backup", "check", "errors", "idle", "label", "latency_ms", "limit", "name", "p50", "p99", "rate", "rule", "since", "since_s", "state", "statuses", "upstream", "votes", "weight", "why"]
      description: "A backend of a rule or a route."
      properties:
        active: {type: "integer", description: "Active connections or HTTP requests from all nodes."}
        address: {type: "string", description: "Resolved address."}
        backup: {type: "boolean", description: "Whether it is used only when no primary backend is available."}
        check: {type: "string", description: "Description of the last health check result."}
        errors: {type: ["number", "null"], description: "Failed requests and failed connection attempts per second."}
        idle: {type: "boolean", description: "Whether only groups with weight 0 use its pool. Its failure is then no problem."}
        label: {type: ["string", "null"], description: "The backend's `name` in the configuration."}
        latency_ms: {type: ["number", "null"], description: "Duration of the last successful check, in milliseconds."}
        limit: {type: ["integer", "null"], description: "The concurrency limit on the queried node."}
        name: {type: "string", description: "The configured name or address."}
        p50: {type: ["number", "null"], description: "Median time to the response headers, in milliseconds."}
        p99: {type: ["number", "null"], description: "99th percentile of the time to the response headers, in milliseconds."}
        rate: {type: ["number", "null"], description: "HTTP requests or TCP connections per second, including retries and failed connection attempts. `null` if no node reports backend traffic."}
        rule: {type: "string", description: "`rule` or `rule/route`."}
        since: {type: ["number", "null"], description: "When this state began, if known."}
        since_s: {type: ["number", "null"], description: "Seconds in this state."}
        state: {$ref: "#/components/schemas/BackendState", description: "`up`, `standby`, `down`, `drain` or `ejected`."}
        statuses: {$ref: "#/components/schemas/StatusRates", description: "HTTP responses per second by status class. A request without a response counts as `5xx`."}
        upstream: {type: ["string", "null"], description: "The upstream that contains the backend. If both TCP and HTTP rules use it, `rate` counts requests and new connections."}
        votes: {type: "object", additionalProperties: {$ref: "#/components/schemas/Vote"}, description: "`up` or `down`, by the name of each node that checks it."}
        weight: {type: "integer", description: "Load balancing weight."}
        why: {type: ["string", "null"], description: "Why the backend is unavailable, or which node received the override."}

    OverviewCertificate:
      type: "object"
      required: ["expires", "expires_s", "file", "kind", "left_s", "name", "nodes", "serial", "trouble"]
      description: "A certificate, CA, revocation list or OCSP response in use."
      properties:
        expires: {type: "string", format: "date-time", description: "When it expires, RFC 3339 UTC."}
        expires_s: {type: "number", description: "The expiry time in Unix seconds."}
        file: {type: "string", description: "The file that it was read from."}
        kind: {$ref: "#/components/schemas/CertificateKind", description: "`certificate`, `authority`, `revocation_list` or `ocsp_response`."}
        left_s: {type: "number", description: "Seconds until it expires."}
        name: {type: "string", description: "The first subject name, or the issuer of a revocation list."}
        nodes: {type: "array", items: {type: "string"}, description: "The nodes that use it."}
        serial: {type: "string", description: "The serial number in hexadecimal; empty for a revocation list."}
        trouble: {type: ["string", "null"], description: "A warning about its validity period, for example that its renewal is overdue."}

    OverviewGroup:
      type: "object"
      required: ["backends_total", "backends_up", "errors", "rate", "share", "upstream", "weight"]
      description: "One group of an upstream. Its traffic includes that of the routes that name it directly."
      properties:
        backends_total: {type: "integer", description: "All backends."}
        backends_up: {type: "integer", description: "Backends that are up."}
        errors: {type: "number", description: "Failed requests and failed connection attempts per second on all nodes."}
        rate: {type: "number", description: "HTTP requests and TCP connections per second on all nodes, including retries."}
        share: {type: "number", description: "The group's fraction of the total weight."}
        upstream: {type: "string", description: "The upstream that lists the group's backends."}
        weight: {type: "integer", description: "The weight in effect on the queried node."}

    OverviewLimit:
      type: "object"
      required: ["admitted", "allowed", "allowed_text", "burst", "counts", "per_node", "refused", "rule", "shared"]
      description: "A rate limit."
      properties:
        admitted: {type: "number", description: "Admissions per second over all keys."}
        allowed: {type: "number", description: "The rate per second and client. It applies cluster-wide unless `per_node` is set."}
        allowed_text: {type: "string", description: "The same rate as configured, such as \"10 per day\"."}
        burst: {type: "number", description: "Burst size."}
        charged: {type: "number", description: "Tokens charged per second over all keys, if the limit has `charge`."}
        counts: {$ref: "#/components/schemas/LimitUnit", description: "`connections` or `requests`."}
        per_node: {type: "boolean", description: "Whether each node enforces the limit separately."}
        refused: {type: "number", description: "Rejections per second over all keys."}
        rule: {type: "string", description: "`rule` or `rule/route`."}
        shared: {type: "boolean", description: "Whether all clients share one quota."}

    OverviewNode:
      type: "object"
      required: ["address", "config", "connection_rate", "connections", "drift", "drift_since", "errors", "floating_ips", "maintenance", "metrics", "missing", "name", "own", "ready", "request_rate", "round_trip_ms", "shared_config", "since", "since_s", "state", "version", "why"]
      description: "A node."
      properties:
        address: {type: "string", description: "Gossip address."}
        config: {type: "string", description: "Digest of its configuration."}
        connection_rate: {type: ["number", "null"], description: "New TCP connections and UDP flows per second."}
        connections: {type: ["integer", "null"], description: "Open client connections."}
        drift: {type: "boolean", description: "Whether its configuration differs from that of the majority."}
        drift_since: {type: ["number", "null"], description: "When the configuration drift began, if known."}
        errors: {type: ["number", "null"], description: "Failed requests and connections per second."}
        floating_ips: {type: "array", items: {type: "string"}, description: "The floating IPs that the node holds."}
        maintenance: {type: "boolean", description: "Whether the node is in maintenance."}
        metrics: {anyOf: [{$ref: "#/components/schemas/MetricsCoverage"}, {type: "null"}], description: "The metrics that the node contributes to the overview."}
        missing: {type: "boolean", description: "Whether the node is expected, and has been away for longer than a reboot takes."}
        name: {type: "string", description: "Name."}
        own: {type: "boolean", description: "Whether this is the queried node."}
        ready: {type: "boolean", description: "Whether the node is ready."}
        request_rate: {type: ["number", "null"], description: "HTTP requests per second. Like the fields below, `null` if the node did not respond."}
        round_trip_ms: {type: ["number", "null"], description: "Typical round-trip time from the queried node in milliseconds; `null` for that node and before the first reply."}
        shared_config: {anyOf: [{$ref: "#/components/schemas/SharedConfigStatus"}, {type: "null"}], description: "The node's revision; `null` if the node does not use shared configuration or did not respond."}
        since: {type: "number", description: "When this state began."}
        since_s: {type: "number", description: "Seconds in this state."}
        state: {$ref: "#/components/schemas/MemberState", description: "`alive`, `suspect`, `failed` or `left`."}
        version: {type: "string", description: "Version."}
        why: {type: ["string", "null"], description: "Why the node is not ready or did not respond."}

    OverviewRule:
      type: "object"
      required: ["active", "backends_total", "backends_up", "cache", "down", "errors", "failing_ratio", "failing_since", "hosts", "limit", "listen", "longest_wait_s", "p50", "p99", "protocol", "rate", "route", "rule", "statuses", "up", "upstreams", "waiting"]
      description: "A rule, or one of its routes."
      properties:
        active: {type: ["integer", "null"], description: "Open connections. For a route, the requests in flight, if it has a concurrency limit."}
        backends_total: {type: "integer", description: "All backends."}
        backends_up: {type: "integer", description: "Available backends, and the standbys of their pools."}
        cache: {anyOf: [{$ref: "#/components/schemas/CacheRow"}, {type: "null"}], description: "The rule's cache; `null` for a route and for a rule without a cache."}
        down: {type: "number", description: "Bytes per second to clients."}
        dropped: {type: "number", description: "Datagrams that a UDP rule drops per second; `null` if it drops none."}
        errors: {type: "number", description: "Requests or connections per second that failed because of a backend or node."}
        failing_ratio: {type: ["number", "null"], description: "The share of requests or connections that fail, from 0 to 1; `null` unless it is reported as a problem."}
        failing_since: {type: ["number", "null"], description: "When the error rate crossed the threshold; `null` if it is below."}
        hosts: {type: "array", items: {type: "string"}, description: "The hosts that the route matches, or those of a rule's only route. Empty for any host."}
        limit: {type: ["integer", "null"], description: "The concurrency limit of the whole cluster."}
        listen: {type: "string", description: "The listen addresses on the queried node."}
        longest_wait_s: {type: "number", description: "Seconds for which the oldest queue entry has waited."}
        p50: {type: ["number", "null"], description: "Median latency of recent requests, in milliseconds."}
        p99: {type: ["number", "null"], description: "p99 latency of recent requests, in milliseconds."}
        protocol: {anyOf: [{$ref: "#/components/schemas/Protocol"}, {type: "null"}], description: "The protocol of the rule: `http`, `tcp` or `udp`."}
        rate: {type: "number", description: "HTTP requests, TCP connections or UDP flows per second."}
        route: {type: ["string", "null"], description: "`null` for the whole rule; empty for the rule's own backends."}
        rule: {type: "string", description: "The rule."}
        statuses: {$ref: "#/components/schemas/StatusRates", description: "HTTP responses per second by status class (`2xx`). Classes without responses are omitted."}
        up: {type: "number", description: "Bytes per second from clients."}
        upstreams: {type: "array", items: {type: "string"}, description: "The upstreams that the route uses, or that the rule and all its routes use."}
        waiting: {type: "integer", description: "Connections or requests in backend and route queues."}

    OverviewUpstream:
      type: "object"
      required: ["groups", "name"]
      description: "An upstream with groups."
      properties:
        groups: {type: "array", items: {$ref: "#/components/schemas/OverviewGroup"}, description: "Its groups, by name."}
        name: {type: "string", description: "The name of the upstream."}

    Peer:
      type: "object"
      required: ["address", "asked", "clock_ahead_ms", "fault", "fault_back", "heard_s", "hears_s", "node", "reached", "reached_back", "unasked"]
      description: "Connectivity to an active peer."
      properties:
        address: {type: "string", description: "The peer's gossip address."}
        asked: {type: "boolean", description: "Whether the peer responded. The next three fields are only meaningful if it did."}
        clock_ahead_ms: {type: ["integer", "null"], description: "How far the peer's clock is ahead of this node's, in milliseconds."}
        fault: {type: ["string", "null"], description: "Why a TCP connection to the peer fails; `null` if it succeeds or was not tested."}
        fault_back: {type: ["string", "null"], description: "Why the peer cannot connect to this node over TCP; `null` if it can."}
        heard_s: {type: ["number", "null"], description: "Seconds since its last UDP datagram arrived; `null` if none has."}
        hears_s: {type: ["number", "null"], description: "Seconds since the peer last received a datagram from this node; `null` if it never has."}
        node: {type: "string", description: "The peer's name."}
        reached: {type: ["boolean", "null"], description: "Whether the test datagrams reached the peer; `null` if unknown."}
        reached_back: {type: ["boolean", "null"], description: "Whether the peer's test datagrams arrived; `null` if none did and it may not have sent any."}
        unasked: {type: ["string", "null"], description: "Why the peer was not queried or did not respond, for reasons other than connectivity."}

    Peers:
      type: "object"
      required: ["absent", "peers"]
      description: "`GET /api/v1/peers`: tests connectivity to and from each peer."
      properties:
        absent: {type: "array", items: {$ref: "#/components/schemas/AbsentPeer"}, description: "Peers that have failed, or that are configured but not members."}
        peers: {type: "array", items: {$ref: "#/components/schemas/Peer"}, description: "One entry per active peer."}

    Problem:
      type: "object"
      required: ["code", "details", "help", "level", "runbook", "section", "seen_by", "since", "since_s", "subject", "symptoms", "text"]
      description: "One problem."
      properties:
        code: {type: "string", description: "The type of the problem, such as `backend_down`. Later versions can add codes."}
        details: {type: "array", items: {type: "string"}, description: "Other symptoms of the same cause."}
        help: {type: "string", description: "The runbook heading for this problem."}
        level: {$ref: "#/components/schemas/Severity", description: "Severity."}
        runbook: {type: "string", description: "The path of the runbook entry, such as `docs/runbook.md#tidegatenobackend`."}
        section: {type: "string", description: "The list of the overview that has the details."}
        seen_by: {type: "array", items: {type: "string"}, description: "The nodes that report the problem; empty if it follows from the state of the whole cluster."}
        since: {type: ["number", "null"], description: "Start time, if known."}
        since_s: {type: ["number", "null"], description: "Duration in seconds."}
        subject: {type: "string", description: "The affected node, pool, backend or file, or the first of several. It can be empty."}
        symptoms: {type: "array", items: {type: "string"}, description: "The codes of the nodes' own problems that are listed as symptoms of this problem."}
        text: {type: "string", description: "Description."}

    Protocol:
      type: "string"
      enum: ["http", "tcp", "udp"]

    PurgeRequest:
      type: "object"
      additionalProperties: false
      minProperties: 1
      description: "The request body. Exactly one field other than `soft` must be set."
      properties:
        all: {type: "boolean", description: "Purges everything."}
        prefix: {type: ["string", "null"], description: "Purges every URL that starts with this text."}
        soft: {type: "boolean", description: "Marks the responses as stale instead of removing them."}
        tags: {type: "array", items: {type: "string", maxLength: 800}, maxItems: 10000, description: "Purges the responses that have any of these tags."}
        urls: {type: "array", items: {type: "string"}, maxItems: 10000, description: "Purges exactly these URLs. A path without a host matches every host."}

    Purged:
      type: "object"
      required: ["has_cache", "removed"]
      description: "One node's confirmation of a purge."
      properties:
        has_cache: {type: "boolean", description: "Whether any rule of the node has a cache."}
        removed: {type: "integer", description: "The number of stored responses that the node removed or marked as stale."}

    PurgedByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/PurgedOfNode"}, description: "The queried node first, then the others by name."}

    PurgedOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Purged", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    ReloadResult:
      type: "object"
      required: ["changed_keys", "changed_rules", "error", "noticed", "reload", "unchanged"]
      description: "The result of one reload: the fields of `ConfigStatus` as they were after it."
      properties:
        changed_keys: {type: "array", items: {type: "string"}, description: "Changed top-level keys."}
        changed_rules: {type: "array", items: {$ref: "#/components/schemas/RuleChange"}, description: "Rules changed by this reload, or by the last one that changed anything."}
        error: {type: ["string", "null"], description: "The errors, if the file was rejected."}
        noticed: {type: "boolean", description: "Whether the file watcher applied those changes and no reload had been requested since."}
        reload: {type: "integer", description: "The value of `reloads` after this reload."}
        unchanged: {type: "boolean", description: "Whether it found no changes."}

    ReloadStarted:
      type: "object"
      required: ["reload"]
      description: "The response to `Reload`."
      properties:
        reload: {type: "integer", description: "The value that `config.reloads` in the status has once the current file has been read."}

    RemoveRequest:
      type: "object"
      additionalProperties: false
      required: ["backend"]
      properties:
        backend: {type: "string", description: "The backend's name, its `host:port`, `unix:PATH` or `srv:NAME` as configured, or an address that it resolves to."}
        keep_last: {type: "boolean", description: "Return 409 instead of taking the last usable backend out of a rule or route."}
        route: {type: ["string", "null"], description: "A route of the rule. `api#2` is the second group of `api`, and an empty string means the rule's own backends."}
        rule: {type: ["string", "null"], description: "Defaults to every rule that has the backend, or to the only rule."}
        upstream: {type: ["string", "null"], description: "A named upstream. It excludes `rule` and `route`."}

    RemoveUserRequest:
      type: "object"
      additionalProperties: false
      required: ["user"]
      description: "Selects the account to end."
      properties:
        user: {type: "string", description: "The user whose keys are revoked and whose claims are cleared."}

    RenewRequest:
      type: "object"
      additionalProperties: false
      required: ["name"]
      properties:
        name: {type: "string", description: "The name of an ACME certificate."}

    RenewalSource:
      type: "string"
      enum: ["lifetime", "ca", "operator", "retry"]

    RevisionInfo:
      type: "object"
      required: ["client", "created_at", "digest", "id", "majority", "message", "node", "parent_id", "restores", "revision", "summary", "token"]
      description: "One committed revision."
      properties:
        client: {type: ["string", "null"], description: "The author's IP address."}
        created_at: {type: "string", description: "When it was applied, RFC 3339 UTC."}
        digest: {type: "string", description: "A keyed hash of its bundle. Revisions with equal bundles have equal digests."}
        id: {type: "string", description: "The revision ID, in hexadecimal."}
        majority: {type: "boolean", description: "Whether that node reached a majority of the known members."}
        message: {type: ["string", "null"], description: "The author's description of the change."}
        node: {type: "string", description: "The node that received the command."}
        parent_id: {type: ["string", "null"], description: "The ID of the revision that it replaced."}
        restores: {type: ["integer", "null"], description: "For a rollback, the restored revision."}
        revision: {type: "integer", description: "The revision number."}
        summary: {type: "string", description: "The rules that it added, changed and removed."}
        token: {type: ["string", "null"], description: "The name of the author's token, if that token is from the credential store."}

    RevokeKeysRequest:
      type: "object"
      additionalProperties: false
      description: "Selects the keys to revoke. At least one field is required."
      properties:
        id: {type: ["string", "null"], description: "Selects the key with this ID."}
        user: {type: ["string", "null"], description: "Selects the keys of this user."}

    RevokeTokenRequest:
      type: "object"
      additionalProperties: false
      required: ["name"]
      description: "Selects the token to revoke."
      properties:
        name: {type: "string", description: "The token's name."}

    Route:
      type: "object"
      required: ["errors", "latency_ms", "name", "requests", "statuses"]
      description: "One route of a rule."
      properties:
        errors: {type: "integer", description: "Requests with a 5xx status (except `respond: 503`), an equivalent gRPC status or a truncated response."}
        groups: {type: "object", additionalProperties: {type: "integer"}, description: "The weight of each backend group, by its pool name in `GET /api/v1/backends`. Empty if the route has a single group."}
        grpc_statuses: {type: "object", additionalProperties: {type: "integer"}, description: "gRPC calls by status name; omitted if there are none."}
        hosts: {type: "array", items: {type: "string"}, description: "The hosts that the route matches; omitted if it matches any host."}
        latency_ms: {$ref: "#/components/schemas/Latency", description: "Latency percentiles."}
        mirror: {$ref: "#/components/schemas/MirrorComparison", description: "`null` if the route has no mirror."}
        name: {type: "string", description: "Empty for the rule's own backends, and `#none` for requests that took no route."}
        requests: {type: "integer", description: "Completed requests."}
        statuses: {type: "object", additionalProperties: {type: "integer"}, description: "Requests by status class, such as `2xx`."}
        upstreams: {type: "array", items: {type: ["string", "null"]}, description: "The upstream of each group, or `null` for inline backends. Empty if the route uses none."}

    Rule:
      type: "object"
      required: ["active", "backends_total", "backends_up", "balance", "bytes_down", "bytes_up", "connections", "listen", "name", "outcomes", "panic"]
      description: "One rule. Only HTTP rules have `http2`, `routes` and the request fields."
      properties:
        active: {type: "integer", description: "Open client connections."}
        backends_total: {type: "integer", description: "All backends. Both counts leave out the pools that only groups with weight 0 use."}
        backends_up: {type: "integer", description: "Available backends, and the standbys of their pools."}
        balance: {type: "string", description: "Balancing policy, as in the configuration."}
        bytes_down: {type: "integer", description: "Bytes to clients."}
        bytes_up: {type: "integer", description: "Bytes from clients."}
        cache: {$ref: "#/components/schemas/CacheStats", description: "`null` if no route of the rule has a cache."}
        connections: {type: "integer", description: "Connections accepted since start."}
        errors: {type: "integer", description: "Requests with a 5xx status (except `respond: 503`), an equivalent gRPC status or a truncated response."}
        grpc_statuses: {type: "object", additionalProperties: {type: "integer"}, description: "gRPC calls by status name; omitted if there are none."}
        http2: {type: "integer", description: "Open HTTP/2 client connections; `null` for TCP rules."}
        http3: {type: "integer", description: "Open HTTP/3 client connections; `null` for rules without `http3`."}
        latency_ms: {$ref: "#/components/schemas/Latency", description: "Latency percentiles."}
        listen: {type: "array", items: {type: "string"}, description: "Listeners."}
        name: {type: "string", description: "Name."}
        outcomes: {type: "object", additionalProperties: {type: "integer"}, description: "Closed connections by reason."}
        panic: {type: "boolean", description: "Whether the rule is below its panic threshold and uses all backends."}
        plaintext_listen: {type: "array", items: {type: "string"}, description: "The further listeners of `tls.plaintext`, which accept plain HTTP."}
        requests: {type: "integer", description: "Completed requests."}
        routes: {type: "array", items: {$ref: "#/components/schemas/Route"}, description: "Requests by route, in configuration order. The unnamed route is the rule's own backends, and `#none` counts requests for which no route was selected."}
        statuses: {type: "object", additionalProperties: {type: "integer"}, description: "Requests by status class, such as `2xx`."}
        udp: {type: "boolean", description: "Whether this is a UDP rule. Its connections are flows."}
        upstream_groups: {type: "object", additionalProperties: {type: "object", additionalProperties: {type: "integer"}}, description: "For each upstream with groups that the rule uses, the weight of each upstream that it lists."}
        upstreams: {type: "array", items: {type: "string"}, description: "The upstreams that the rule and its routes use."}

    RuleChange:
      type: "object"
      required: ["change", "keys", "rule", "site_count"]
      description: "The effect of a reload on one rule."
      properties:
        change: {$ref: "#/components/schemas/ChangeKind", description: "`added`, `changed` or `removed`."}
        keys: {type: "array", items: {type: "string"}, description: "The keys that changed."}
        paths: {type: "array", items: {type: "string"}, description: "The full path of each changed setting within the rule, such as `routes[0].retries.attempts`."}
        rule: {type: "string", description: "The rule name."}
        site_count: {type: "integer", description: "The number of all such sites."}
        sites: {type: "array", items: {$ref: "#/components/schemas/SiteChange"}, description: "The first 20 sites that were removed, added or changed."}

    RuleExplanation:
      type: "object"
      required: ["cluster_scope", "fetching", "owner", "route", "rule", "state", "uncacheable", "variants"]
      description: "The state of a URL in the cache of one rule."
      properties:
        cluster_scope: {type: "boolean", description: "Whether the route has `scope: cluster`."}
        fetching: {type: "boolean", description: "Whether a response is being fetched."}
        owner: {anyOf: [{$ref: "#/components/schemas/UrlOwner"}, {type: "null"}], description: "The node that fetches the URL for the cluster, if the route has `scope: cluster`."}
        route: {type: ["string", "null"], description: "The matching route; empty for the rule's default backends, and `null` if nothing matches."}
        rule: {type: "string", description: "The rule."}
        state: {$ref: "#/components/schemas/UrlState", description: "Whether the URL is stored, or why it is not."}
        uncacheable: {anyOf: [{$ref: "#/components/schemas/UnstoredResponse"}, {type: "null"}], description: "The last response, if it was not stored."}
        variants: {type: "array", items: {$ref: "#/components/schemas/StoredVariant"}, description: "All stored responses, newest first, including those that the matching route cannot use."}

    Rules:
      type: "object"
      required: ["node", "rules"]
      description: "`GET /api/v1/rules`."
      properties:
        node: {type: "string", description: "The node that the counters belong to."}
        rules: {type: "array", items: {$ref: "#/components/schemas/Rule"}, description: "In configuration order."}

    RulesByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/RulesOfNode"}, description: "The queried node first, then the others by name."}

    RulesOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Rules", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    RulesSource:
      type: "string"
      enum: ["shared", "file", "none"]
      description: "The origin of a node's running rules. `shared`: A revision of the shared configuration. `file`: The node's own file, because the node has no revision. `none`: The node runs no rules, because it cannot use its stored revision."

    SetKeysRequest:
      type: "object"
      additionalProperties: false
      description: "The changes to all keys of a user, or to one key. `user` or `id` is required."
      properties:
        claims: {type: "object", additionalProperties: {type: "string"}, description: "The claims to set for all keys of the user. An empty value removes a claim."}
        expires: {type: ["string", "null"], description: "The expiry time, such as `2030-01-31`, `2030-01-31T12:00:00Z` or `never`."}
        id: {type: ["string", "null"], description: "Selects the key with this ID. It cannot be combined with `claims`."}
        user: {type: ["string", "null"], description: "Selects the keys of this user."}

    Severity:
      type: "string"
      enum: ["good", "warn", "bad"]
      description: "Severity. `good`: Healthy. `warn`: Degraded, with little or no effect on clients. `bad`: Requests are failing, or a node is lost."

    SharedConfigStatus:
      type: "object"
      required: ["confirmed", "error", "on_probation", "revision", "revision_id", "source", "stored_revision", "voters"]
      description: "The shared configuration of one node. It is present only with `cluster.shared_config`."
      properties:
        confirmed: {type: "boolean", description: "Whether the node has compared its revision with the cluster since it started."}
        error: {type: ["string", "null"], description: "Why the node cannot store or activate the newest revision."}
        on_probation: {type: "boolean", description: "Whether the running revision is not committed yet."}
        revision: {type: ["integer", "null"], description: "The running revision."}
        revision_id: {type: ["string", "null"], description: "The ID of the running revision, in hexadecimal."}
        source: {$ref: "#/components/schemas/RulesSource", description: "The origin of the running rules."}
        stored_revision: {type: ["integer", "null"], description: "The newest committed revision that the node has."}
        voters: {type: "array", items: {type: "string"}, description: "The names of the nodes of which a change needs a majority. Empty until all nodes can vote."}

    SiteChange:
      type: "object"
      required: ["change", "file", "paths", "rule", "site"]
      description: "An added, changed or removed site, which consists of a rule's routes with the same first host."
      properties:
        change: {$ref: "#/components/schemas/ChangeKind", description: "`added`, `changed` or `removed`."}
        file: {type: ["string", "null"], description: "The site's file; `null` if the rules are in a single file."}
        paths: {type: "array", items: {type: "string"}, description: "The full paths of the first 20 changed settings within the rule."}
        rule: {type: "string", description: "The site's rule."}
        site: {type: "string", description: "The site's first host."}

    SplitGroup:
      type: "object"
      required: ["configured_weight", "group", "route", "share", "weight"]
      description: "One group of a route."
      properties:
        configured_weight: {type: "integer", description: "The weight in the configuration."}
        group: {type: "string", description: "The upstream name or one-based position."}
        route: {type: "string", description: "`rule/route`."}
        share: {type: "number", description: "The group's fraction of the route's total weight."}
        weight: {type: "integer", description: "The weight in effect."}

    SplitProgress:
      type: "object"
      required: ["complete", "remaining"]
      description: "Whether a condition that `tidegate split --wait` waits for is met in the whole cluster."
      properties:
        complete: {type: "boolean", description: "True if every node has confirmed the condition."}
        remaining: {type: "array", items: {type: "string"}, description: "Describes what is missing. Each entry starts with the name of a node."}

    SplitRequest:
      type: "object"
      additionalProperties: false
      required: ["route"]
      description: "The body of `POST /api/v1/splits`, and of the operations below that path."
      properties:
        allow_missing: {type: "boolean", description: "Whether the check and the status omit failed and absent nodes, as long as a majority remains."}
        force: {type: "boolean", description: "Whether to proceed even if working traffic would move to groups in which no backend responds."}
        reset: {type: "boolean", description: "Whether to restore the configured weights."}
        route: {type: "string", description: "An upstream with groups, `rule/route`, or a rule that has only one route with groups."}
        weights: {type: "object", additionalProperties: {type: "integer", maximum: 65535, minimum: 0}, description: "The weight of every group, by upstream name or one-based position."}

    Splits:
      type: "object"
      required: ["groups"]
      description: "`GET /api/v1/splits`."
      properties:
        groups: {type: "array", items: {$ref: "#/components/schemas/SplitGroup"}, description: "The groups of all routes that have several, in the order of the configuration."}

    StateDirectory:
      type: "object"
      required: ["dir", "error"]
      description: "The state directory."
      properties:
        dir: {type: "string", description: "`cluster.state_dir`."}
        error: {type: ["string", "null"], description: "Why the last write failed; `null`: it succeeded."}

    Status:
      type: "object"
      required: ["bans", "certificates", "certificates_fault", "config", "connections", "gossip", "node", "not_ready", "old_processes", "overlay", "pid", "ready", "tickets", "unserved", "uptime_s", "version", "workers"]
      description: "`GET /api/v1/status`."
      properties:
        acme: {$ref: "#/components/schemas/AcmeStatus", description: "A summary of the ACME certificates; omitted if no rule uses ACME."}
        active_backends: {type: "object", additionalProperties: {type: "string"}, description: "The address of the active backend of each `active_standby` pool; omitted if there are none."}
        active_unavailable: {type: "array", items: {type: "string"}, description: "The pools whose active backend is not up on this node; omitted if there are none."}
        bans: {type: "integer", description: "Active bans."}
        certificates: {type: "array", items: {$ref: "#/components/schemas/Certificate"}, description: "Certificates in use, including CAs."}
        certificates_fault: {type: ["string", "null"], description: "Why watched files, such as TLS files, failed to load, one error per line; `null` if all are in use."}
        config: {$ref: "#/components/schemas/ConfigStatus", description: "The running configuration, and whether the last one that was read is valid."}
        connections: {type: "integer", description: "Open client connections, including those of old processes."}
        failing: {type: "array", items: {$ref: "#/components/schemas/FailingRule"}, description: "Rules and routes with a high error rate on this node; omitted if there are none."}
        floating_ip_problems: {type: "array", items: {type: "string"}, description: "Problems with floating IPs; omitted if there are none."}
        full_limit_tables: {type: "string", description: "A message that names the rate limits with more keys than `max_keys`, if there are any."}
        gossip: {anyOf: [{$ref: "#/components/schemas/GossipStatus"}, {type: "null"}], description: "Gossip, when this node is in a cluster."}
        http3_ports: {type: "array", items: {type: "integer"}, description: "The UDP ports that serve HTTP/3; omitted if there are none."}
        kernel_ip_versions: {type: "array", items: {type: "integer"}, description: "The IP versions (4 and 6) that the kernel forwards for the rules; omitted if there are none."}
        maintenance: {type: "boolean", description: "Whether the node is in maintenance; omitted if it is not."}
        node: {type: "string", description: "Node name."}
        not_ready: {type: "array", items: {type: "string"}, description: "Why the node is not ready; empty if it is."}
        old_processes: {type: "array", items: {$ref: "#/components/schemas/DrainingProcess"}, description: "Processes that were replaced by an upgrade and are still draining, oldest first."}
        overlay: {type: "array", items: {$ref: "#/components/schemas/BackendOverride"}, description: "Backend overrides."}
        pid: {type: "integer", description: "Process id."}
        problems: {type: "array", items: {$ref: "#/components/schemas/StatusProblem"}, description: "The problems of the node and its services; omitted if there are none."}
        ready: {type: "boolean", description: "Whether `/readyz` returns 200."}
        shared_config: {$ref: "#/components/schemas/SharedConfigStatus", description: "The source of the rules, if `cluster.shared_config` is enabled."}
        shedding_low_priority: {type: "array", items: {type: "string"}, description: "The rules whose backend queues shed only requests with low priority; omitted if there are none."}
        tickets: {$ref: "#/components/schemas/TicketStatus", description: "Session tickets."}
        udp_ports: {type: "array", items: {type: "integer"}, description: "The ports of the running UDP rules; omitted if there are none."}
        unserved: {type: "array", items: {$ref: "#/components/schemas/Unserved"}, description: "Rules and routes without an available backend."}
        uptime_s: {type: "number", description: "Seconds since start."}
        version: {type: "string", description: "Version of the binary."}
        workers: {type: "integer", description: "Worker threads."}

    StatusByNode:
      type: "object"
      required: ["missing", "nodes"]
      description: "The responses of all nodes to a query with `?nodes=all`."
      properties:
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "Members that did not respond."}
        nodes: {type: "array", items: {$ref: "#/components/schemas/StatusOfNode"}, description: "The queried node first, then the others by name."}

    StatusOfNode:
      type: "object"
      required: ["answer", "node"]
      description: "The response of one node."
      properties:
        answer: {$ref: "#/components/schemas/Status", description: "The same content as without `?nodes=all`."}
        node: {type: "string", description: "Node name."}

    StatusProblem:
      type: "object"
      required: ["code", "help", "kind", "since", "subject", "text"]
      description: "An entry in a node's list of problems."
      properties:
        code: {type: "string", description: "The type of the problem, such as `config_rejected`. Later versions can add codes."}
        help: {type: "string", description: "The runbook heading."}
        kind: {type: "string", description: "The affected part of the node."}
        since: {type: ["string", "null"], description: "When the problem began (RFC 3339)."}
        subject: {type: "string", description: "The affected pool or file. It is empty if the node can have the problem only once."}
        text: {type: "string", description: "Description."}

    StatusRates:
      type: "object"
      additionalProperties: {type: "number"}
      description: "HTTP responses per second by status class, from `1xx` to `5xx`. Classes without responses are omitted."

    StoreReceipt:
      type: "object"
      required: ["copies", "count", "missing", "warnings"]
      description: "The result of a change of the credential store."
      properties:
        copies: {type: "integer", description: "The number of nodes that have the change on disk."}
        count: {type: "integer", description: "The number of keys or tokens that were added, changed or revoked."}
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "The other nodes. They fetch the change when they return."}
        warnings: {type: "array", items: {type: "string"}, description: "Probable mistakes in the request, such as a plan that no limit defines."}

    StoredEncoding:
      type: "object"
      required: ["bytes", "name"]
      description: "A compressed form of a stored body."
      properties:
        bytes: {type: "integer", description: "The compressed length."}
        name: {type: "string", description: "The name in `Content-Encoding`."}

    StoredVariant:
      type: "object"
      required: ["age_s", "body_bytes", "encodings", "etag", "freshness", "host", "key_headers", "last_modified", "memory_bytes", "raw_path", "revalidation_failed", "route", "scheme", "status", "tags", "tags_omitted", "ttl_s", "vary"]
      description: "A stored response. Apart from `host`, it has no request header values, which may be credentials. Text from clients and backends is escaped and truncated to 256 characters."
      properties:
        age_s: {type: "integer", description: "Its age in seconds."}
        body_bytes: {type: "integer", description: "The length of the body as the backend sent it."}
        encodings: {type: "array", items: {$ref: "#/components/schemas/StoredEncoding"}, description: "The forms that the node has compressed and stored."}
        etag: {type: ["string", "null"], description: "The response's `ETag` header."}
        freshness: {$ref: "#/components/schemas/VariantFreshness", description: "What it can be used for."}
        host: {type: "string", description: "The `Host` of the requests that it serves."}
        key_headers: {type: "array", items: {type: "string"}, description: "The names of the forwarded headers that are part of its key."}
        last_modified: {type: ["string", "null"], description: "Its `Last-Modified` header."}
        memory_bytes: {type: "integer", description: "The memory of the headers, the body and its compressed forms."}
        raw_path: {type: ["string", "null"], description: "The path of the requests that it serves, if that is not in normal form."}
        revalidation_failed: {type: "boolean", description: "Whether the last revalidation failed."}
        route: {type: ["string", "null"], description: "The route that can serve it; `null` if it belongs to an earlier configuration."}
        scheme: {type: "string", description: "The scheme of the requests that it serves."}
        status: {type: "integer", description: "Its status."}
        tags: {type: "array", items: {type: "string"}, description: "The first of its tags."}
        tags_omitted: {type: "integer", description: "The number of tags that are not listed."}
        ttl_s: {type: "integer", description: "The remaining lifetime in seconds; negative once it has expired."}
        vary: {type: "array", items: {type: "string"}, description: "The names in its `Vary` header."}

    TailBatch:
      type: "object"
      required: ["dropped", "entries", "interrupted", "missing", "next", "nodes"]
      description: "The entries since the previous batch, and the current state of the nodes."
      properties:
        dropped: {type: "object", additionalProperties: {type: "integer"}, description: "The number of entries dropped since the previous batch, by node."}
        entries: {type: "array", items: {type: "object", additionalProperties: true}, description: "Objects with the fields of the JSON access log, and `node`."}
        filter_warning: {type: "string", description: "Set while the filter fits the rules of no followed node. It describes one of the nodes."}
        interrupted: {type: "array", items: {type: "string"}, uniqueItems: true, description: "The nodes that have lost an unknown number of entries, for example in a restart."}
        lookups: {type: "object", additionalProperties: {type: "string"}, description: "The results of `lookup` by client IP address. Addresses without a record are omitted."}
        missing: {type: "array", items: {$ref: "#/components/schemas/MissingNode"}, description: "The nodes whose traffic is missing, completely or in part."}
        next: {$ref: "#/components/schemas/TailCursor", description: "The `after` of the next request."}
        nodes: {type: "array", items: {type: "string"}, uniqueItems: true, description: "The nodes whose traffic is included."}

    TailCursor:
      type: "object"
      required: ["batch", "session"]
      description: "A position in a tail. Both numbers are small enough for JavaScript. Send the `next` of a batch as `after`. Repeating a cursor repeats the batch."
      properties:
        batch: {type: "integer", description: "The number of the batch."}
        session: {type: "integer", description: "Identifies the tail. If it changes, entries from all previously followed nodes may be lost."}

    TailFilter:
      type: "object"
      additionalProperties: false
      description: "The options of `tidegate tail`."
      properties:
        backend: {type: ["string", "null"], description: "Select traffic to this backend, by configured name or address"}
        client: {type: ["string", "null"], description: "Select traffic from this client IP address or network"}
        host: {type: ["string", "null"], description: "Select requests for this host, and connections with this TLS server name"}
        method: {type: ["string", "null"], description: "Select requests with this method"}
        node: {type: ["string", "null"], description: "Select the traffic of this node"}
        path: {type: ["string", "null"], description: "Select requests whose path starts with this prefix"}
        reason: {type: ["string", "null"], description: "Select entries with this access log reason, for example `rate_limited`"}
        route: {type: ["string", "null"], description: "Select requests that matched this route"}
        rule: {type: ["string", "null"], description: "Select the traffic of this rule"}
        slower_than: {type: ["string", "null"], description: "Select entries that took longer than this, for example 500ms"}
        status: {type: ["string", "null"], description: "Select requests with these status codes or classes, for example `429,5xx`"}
        user: {type: ["string", "null"], description: "Select the traffic of this user or client certificate, as the access log's `identity` names it"}

    TailLookup:
      type: "string"
      enum: ["asn", "country"]
      description: "A GeoIP database. `asn`: `geoip.asn`. `country`: `geoip.country`."

    TailRequest:
      type: "object"
      additionalProperties: false
      description: "Starts, continues or ends a tail."
      properties:
        after: {anyOf: [{$ref: "#/components/schemas/TailCursor"}, {type: "null"}], description: "The `next` of the previous batch, which acknowledges that batch."}
        close: {type: "boolean", description: "Ends the tail without waiting for it to expire."}
        filter: {$ref: "#/components/schemas/TailFilter", description: "Every request repeats the filter, so that a restarted node can resume the tail."}
        lookup: {anyOf: [{$ref: "#/components/schemas/TailLookup"}, {type: "null"}], description: "Looks up the client of each entry in a GeoIP database of the node that receives this request."}

    TicketStatus:
      type: "object"
      required: ["sealing_s", "secrets", "shared"]
      description: "The state of session tickets. No secret is ever shown."
      properties:
        sealing_s: {type: ["number", "null"], description: "Seconds for which the current secret has been encrypting tickets; `null` if there is none."}
        secrets: {type: "integer", description: "Number of known secrets."}
        shared: {type: "boolean", description: "Whether other nodes have the secrets, so that sessions resume there."}

    TokenList:
      type: "object"
      required: ["next", "tokens"]
      description: "One page of the tokens that are not revoked."
      properties:
        next: {type: ["string", "null"], description: "The value of `after` for the next page, or `null` on the last page."}
        tokens: {type: "array", items: {$ref: "#/components/schemas/AdminToken"}, description: "The tokens, ordered by name."}

    TokenRequest:
      type: "object"
      additionalProperties: false
      required: ["name", "role"]
      description: "The settings of a new admin token."
      properties:
        name: {type: "string", description: "The name that events show, and by which the token is revoked."}
        role: {type: "string", description: "`read`, `deploy`, `support`, `api-keys` or `admin`."}
        store: {type: ["string", "null"], description: "The store whose keys the role `api-keys` manages."}

    TopicStatus:
      type: "string"
      enum: ["current", "alone", "unknown"]
      description: "Whether a node has fetched one part of its cluster's state. `current`: The node has fetched the state from its peers. `alone`: No other node was running, so the node uses its own state. `unknown`: Another node may have newer state."

    UnbanRequest:
      type: "object"
      additionalProperties: false
      required: ["client"]
      properties:
        client: {type: "string", description: "Address or network."}

    UndrainRequest:
      type: "object"
      additionalProperties: false
      required: ["backend"]
      properties:
        backend: {type: "string", description: "The backend's name, its `host:port`, `unix:PATH` or `srv:NAME` as configured, or an address that it resolves to."}
        route: {type: ["string", "null"], description: "A route of the rule. `api#2` is the second group of `api`, and an empty string means the rule's own backends."}
        rule: {type: ["string", "null"], description: "Defaults to every rule that has the backend, or to the only rule."}
        upstream: {type: ["string", "null"], description: "A named upstream. It excludes `rule` and `route`."}

    Unserved:
      type: "object"
      required: ["rule", "why"]
      description: "A rule or route without an available backend."
      properties:
        rule: {type: "string", description: "`rule` or `rule/route`."}
        why: {type: "string", description: "The states of its backends and the effect on clients."}

    UnstoredResponse:
      type: "object"
      required: ["ago_s", "description", "hint", "reason", "status"]
      description: "A response that was not stored."
      properties:
        ago_s: {type: "integer", description: "Seconds since it arrived."}
        hint: {type: "string", description: "How to make the response cacheable."}
        reason: {type: "string", description: "The `detail` that `Cache-Status` reported."}
        status: {type: "integer", description: "Its status."}
        description: {type: "string", description: "The reason in words."}

    Upgraded:
      type: "object"
      required: ["connections", "current", "previous"]
      description: "`POST /api/v1/upgrade`."
      properties:
        connections: {type: "integer", description: "The connections that the previous process is still serving."}
        current: {$ref: "#/components/schemas/NodeProcess", description: "The process that now runs the node."}
        previous: {$ref: "#/components/schemas/NodeProcess", description: "The process that was replaced."}
        warnings: {type: "array", items: {type: "string"}, description: "The effects of an edited configuration on rate limit usage and overrides."}

    UrlOwner:
      type: "object"
      required: ["local", "node", "suspect"]
      description: "The node that owns a URL."
      properties:
        local: {type: "boolean", description: "Whether it is the examined node."}
        node: {type: "string", description: "Node name."}
        suspect: {type: "boolean", description: "Whether it is suspected of having failed, in which case other nodes bypass it."}

    UrlState:
      type: "string"
      enum: ["no_route", "not_forwarded", "no_cache", "stored", "fetching", "uncacheable", "absent"]
      description: "Whether a URL is stored, or why it is not. The first variant that applies is reported. `no_route`: No route matches the request. `not_forwarded`: The route redirects, or returns a fixed response. `no_cache`: The route has no cache. `stored`: At least one response is stored for the route. `fetching`: A response is being fetched. `uncacheable`: The last response was not stored. `absent`: The URL was never requested, or its responses were removed."

    VariantFreshness:
      type: "string"
      enum: ["fresh", "stale_while_revalidate", "stale_if_error", "stale"]
      description: "The ways in which a stored response can be used. `fresh`: It is served without contacting a backend. `stale_while_revalidate`: It is served while it is revalidated in the background. `stale_if_error`: It is served only if the backend fails. `stale`: It must be revalidated or fetched again."

    Verdict:
      type: "object"
      required: ["level", "problems", "text"]
      description: "The health summary of an overview."
      properties:
        level: {$ref: "#/components/schemas/Severity", description: "The severity of the worst problem."}
        problems: {type: "array", items: {$ref: "#/components/schemas/Problem"}, description: "The problems that affect clients come first, and each group is ordered by severity."}
        text: {type: "string", description: "One sentence."}

    Vote:
      type: "string"
      enum: ["up", "down"]

    WeightRequest:
      type: "object"
      additionalProperties: false
      required: ["backend", "weight"]
      properties:
        backend: {type: "string", description: "The backend's name, its `host:port`, `unix:PATH` or `srv:NAME` as configured, or an address that it resolves to."}
        keep_last: {type: "boolean", description: "Return 409 instead of taking the last usable backend out of a rule or route."}
        route: {type: ["string", "null"], description: "A route of the rule. `api#2` is the second group of `api`, and an empty string means the rule's own backends."}
        rule: {type: ["string", "null"], description: "Defaults to every rule that has the backend, or to the only rule."}
        upstream: {type: ["string", "null"], description: "A named upstream. It excludes `rule` and `route`."}
        weight: {type: "integer", maximum: 65535, minimum: 0}
