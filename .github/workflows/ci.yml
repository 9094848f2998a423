name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        group: [core, consul, envoy, browser] # parts of `make test-long`; core also runs `make test`
        python: ["3.14"] # that of the package and the image
        include:
          - group: core
            python: "3.15"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the rolling upgrade starts from a released commit
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: requirements.lock
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # .ci/run gets Terraform from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Allow the tests to create network namespaces without root
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run GROUP=${{ matrix.group }}

  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: requirements.lock
      - run: make compose-test

  package:
    if: github.ref_type == 'tag'
    needs: [test, compose]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo apt-get update && sudo apt-get install --yes binutils-aarch64-linux-gnu rpm
      - run: make package ARGS='--arch=amd64 --arch=arm64 --only=deb --only=rpm --only=archive'
        env:
          PACKAGE_MAINTAINER: ${{ vars.PACKAGE_MAINTAINER }}
      - name: Install the package, which must have the tag's version
        run: sudo apt-get install --yes "./dist/lictor_${GITHUB_REF_NAME#v}_amd64.deb" && lictor version
      - run: cd dist && sha256sum lictor* >SHA256SUMS
      - uses: actions/upload-artifact@v6
        with:
          name: package
          path: dist/
          compression-level: 0

  image:
    if: github.ref_type == 'tag'
    needs: [test, compose]
    strategy:
      matrix:
        arch: [amd64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build both images
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build --tag "lictor:$version" .
          docker build --tag "lictor:$version-consul" --build-arg REPLACE_CONSUL=1 .
          docker run --rm "lictor:$version" version | grep -F "$GITHUB_REF_NAME"
          docker save --output images.tar "lictor:$version" "lictor:$version-consul"
          gzip <images.tar >"lictor_${version}_images_${{ matrix.arch }}.tar.gz"
      - uses: actions/upload-artifact@v6
        with:
          name: images-${{ matrix.arch }}
          path: lictor_*.tar.gz
          compression-level: 0
