name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # Together, the two jobs run every step of `.ci/run`. They share no build.
  ci:
    strategy:
      fail-fast: false
      matrix:
        job: [tests, sweep]
    name: ${{ matrix.job }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # The lints get actionlint, mdBook and cargo-deny with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup toolchain install && rustup component add clippy rustfmt
      # Keeps the builds of third-party crates.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.job }}
          workspaces: |
            . -> target
            . -> target/sim
      # Tests with containers need root. With its own PATH and HOME, root would find no toolchain.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run --job ${{ matrix.job }}
      # The cache is saved by the runner's user.
      - run: sudo chown --recursive "$USER" target "$HOME/.cargo"
