name: CI

on:
  push:
    branches: [main]
  pull_request:
  # A new release of a dependency can break the build without any change here.
  schedule:
    - cron: "17 4 * * 1"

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

  newest-dependencies:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v6
      - run: rustup update --no-self-update stable
      # Without the option, Cargo would hold back whatever needs a newer Rust than the crate's oldest.
      - run: cargo update --ignore-rust-version
      - run: cargo check --lib --features bb8,deadpool,mariadb,migrations,quorum
