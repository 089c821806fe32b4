name: CI

on:
  push:
    branches: [main]
  pull_request:
  # A new release of a dependency can break the build without any change here.
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      # This image is Debian 12. The tests of the program need an init process that reaps orphans.
      image: rust:bookworm
      options: --init
    steps:
      - uses: actions/checkout@v6
      - run: tests/run
      - run: cargo test --package diesel-named-lock --package test-server --all-features --lib --bins
      - run: cargo test --package diesel-named-lock --package test-server --all-features --doc
      - run: >-
          cargo test --package diesel-named-lock --package test-server --all-features
          --test architecture --test documentation

  lints:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    # Each new Rust adds lints, which would fail this job without any change here.
    container: rust:1.100-bookworm
    env:
      RUSTDOCFLAGS: -D warnings
    steps:
      - uses: actions/checkout@v6
      - run: bash -ec '. tests/setup.sh; need_client_library'
      - run: rustup component add clippy rustfmt
      - run: cargo fmt --all --check
      - run: cargo clippy --workspace --all-targets --all-features -- -D warnings
      - run: cargo doc --workspace --no-deps --all-features
      # A link to an item of an optional feature breaks only if that feature is off.
      - run: cargo doc --no-deps

  newest-servers:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        image: ["mariadb:latest", "mysql:latest"]
    runs-on: ubuntu-latest
    timeout-minutes: 60
    services:
      server:
        image: ${{ matrix.image }}
        env:
          MARIADB_ALLOW_EMPTY_ROOT_PASSWORD: "yes"
          MARIADB_DATABASE: test
          MYSQL_ALLOW_EMPTY_PASSWORD: "yes"
          MYSQL_DATABASE: test
        ports: ["3306:3306"]
        options: --health-cmd "bash -c '</dev/tcp/127.0.0.1/3306'" --health-interval 5s --health-retries 60
    steps:
      - uses: actions/checkout@v6
      # The image has Debian's libmariadb, which is tested, unlike the runner's libmysqlclient.
      - run: >-
          docker run --init --network host --volume "$PWD:/src" --workdir /src rust:bookworm
          tests/run --url mysql://root@127.0.0.1:3306/test

  newest-dependencies:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v6
      - run: rustup update --no-self-update stable
      # Without the option, Cargo would hold back whatever needs a newer Rust than `rust-version`.
      - run: cargo update --ignore-rust-version
      - run: cargo check --lib --features bb8,deadpool,mariadb,migrations,quorum

  # A cancelled section closes its socket through undocumented behaviour of mysql_async (see src/driver/close.rs), which
  # a new release can change without breaking the build.
  newest-cancellation:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: rust:bookworm
      options: --init
    steps:
      - uses: actions/checkout@v6
      - run: bash -ec '. tests/setup.sh; need_client_library; need_mariadb; need_mariadb_extras'
      - run: cargo update --ignore-rust-version
      - run: >-
          cargo test --package diesel-named-lock --package test-server --all-features --no-fail-fast
          --test nonblocking --test pool --test recovery -- cancel drop
