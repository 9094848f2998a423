# The manual as a site: `make docs-site`. A new page in docs/ needs one line in `nav`.
site_name: Lictor
site_description: A Consul-compatible service registry, configuration store and service mesh
site_dir: build/site
strict: true
hooks: [tests/docgen/site.py]
watch: [CHANGES.md, CONTRIBUTING.md, SECURITY.md]
plugins:
  - search: {separator: '[\s,=/?()\-]+'}  # also finds the parts of a URL
extra_css: [site.css]
not_in_nav: |
  # decisions/index.md lists them
  /decisions/0*.md
  # pointers from the addresses that earlier releases print
  /*.md

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false  # the theme would load them from another host
  features: [navigation.tabs, navigation.sections, navigation.footer, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: blue grey}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: blue grey}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - toc: {permalink: true, toc_depth: 3}

nav:
  - Home: index.md
  - Tutorials:
      - tutorials/discovery.md
      - tutorials/mesh.md
      - tutorials/production.md
      - tutorials/init.md
  - How-to guides:
      - Basics:
          - guides/concepts.md
          - guides/services.md
          - guides/kv.md
          - guides/sessions.md
          - guides/blocking-queries.md
          - guides/dns-forwarding.md
      - Run a cluster:
          - guides/install.md
          - guides/production.md
          - guides/systemd.md
          - guides/containers.md
          - guides/clusters.md
          - guides/membership.md
          - guides/datacenters.md
          - guides/datacenter-join.md
          - guides/migrating.md
          - guides/migrating-offline.md
          - guides/snapshot-import.md
      - Secure it:
          - guides/acl.md
          - guides/agent-tokens.md
          - guides/acl-login.md
          - guides/acl-enforcement.md
          - guides/tls.md
          - guides/hosts.md
          - guides/init.md
          - guides/credentials.md
          - guides/outages.md
          - guides/rotation.md
      - Keep it running:
          - guides/upgrading.md
          - guides/observability.md
          - guides/tap.md
          - guides/tracing.md
          - guides/alerts.md
          - guides/troubleshooting.md
          - guides/ui.md
          - guides/snapshots.md
          - guides/storage.md
          - guides/quota.md
          - guides/rate-limits.md
      - Discovery and configuration:
          - guides/agents.md
          - guides/dns.md
          - guides/queries.md
          - guides/docker.md
          - guides/programs.md
          - guides/kubernetes.md
          - guides/plan-apply.md
          - guides/history.md
          - guides/locks.md
      - Service mesh:
          - guides/connect.md
          - guides/run.md
          - guides/node-proxy.md
          - guides/replace-proxy.md
          - guides/intentions.md
          - guides/request-validation.md
          - guides/mesh-ca.md
          - guides/traffic.md
          - guides/rollout.md
          - guides/envoy.md
          - guides/envoy-settings.md
          - guides/nomad.md
          - guides/proxyless-grpc.md
          - guides/gateways.md
          - guides/gateway-filters.md
          - guides/transparent-proxy.md
          - guides/sidecar-listeners.md
          - guides/jwt.md
          - guides/vault.md
      - Python:
          - guides/python.md
          - guides/python-recipes.md
          - guides/python-mesh.md
          - guides/python-testing.md
          - guides/raft.md
  - Reference:
      - reference/cli.md
      - reference/configuration.md
      - reference/services.md
      - reference/checks.md
      - reference/acl-rules.md
      - reference/python-reference.md
      - reference/metrics.md
      - reference/limits.md
      - reference/data-planes.md
      - reference/deviations.md
      - reference/migration.md
      - reference/rollout.md
      - reference/docker.md
      - reference/formats.md
      - CHANGES.md
      - HTTP API:
          - Overview: reference/http-api.md
          - reference/errors.md
          - reference/http/kv.md
          - reference/http/session.md
          - reference/http/health.md
          - reference/http/catalog.md
          - reference/http/txn.md
          - reference/http/coordinate.md
          - reference/http/agent.md
          - reference/http/query.md
          - reference/http/event.md
          - reference/http/acl.md
          - reference/http/login.md
          - reference/http/config.md
          - reference/http/intentions.md
          - reference/http/connect.md
          - reference/http/proxies.md
          - reference/http/status.md
          - reference/http/operator.md
          - reference/http/snapshot.md
          - reference/http/hosts.md
          - reference/http/federation.md
          - reference/http/migration.md
          - reference/http/history.md
          - reference/http/diagnostics.md
          - reference/http/internal.md
      - Config entries:
          - reference/config-entries.md
          - reference/config-entries/api-gateway.md
          - reference/config-entries/exported-services.md
          - reference/config-entries/file-system-certificate.md
          - reference/config-entries/http-route.md
          - reference/config-entries/ingress-gateway.md
          - reference/config-entries/inline-certificate.md
          - reference/config-entries/jwt-provider.md
          - reference/config-entries/mesh.md
          - reference/config-entries/proxy-defaults.md
          - reference/config-entries/service-defaults.md
          - reference/config-entries/service-intentions.md
          - reference/config-entries/service-resolver.md
          - reference/config-entries/service-router.md
          - reference/config-entries/service-splitter.md
          - reference/config-entries/tcp-route.md
          - reference/config-entries/terminating-gateway.md
          - reference/envoy-extensions.md
          - reference/envoy-versions.md
  - Design:
      - design/architecture.md
      - design/caches.md
      - design/proxy-design.md
      - design/security.md
      - design/bench.md
      - design/bench-sidecars.md
      - design/measurements.md
      - design/raft-faults.md
      - decisions/index.md
      - Project:
          - CONTRIBUTING.md
          - design/releasing.md
          - SECURITY.md
