#!/usr/bin/env bash
# Checks the web UI's format, lint and types. `--write` formats it and applies safe fixes first.
# `--install` only installs the tools, among them axe-core for the browser tests.
set -euo pipefail
cd "$(dirname "$0")"

if ! cmp -s package-lock.json node_modules/.installed; then
  npm ci --silent
  cp package-lock.json node_modules/.installed
fi
[[ ${1:-} == --install ]] && exit 0

tools=$PWD/node_modules/.bin
# index.html is a template, and the icon is not markup of the page.
(cd ../../../registry/ui && "$tools/biome" check --error-on-warnings "$@" types/ static/*.js static/*/)
"$tools/tsc"
