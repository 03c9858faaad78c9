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
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # `ci/lint/workflows` gets actionlint with it, and `ci/lint/book` mdBook.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup toolchain install && rustup component add clippy rustfmt
      # Tests with containers need root. With its own PATH and HOME, root would find no toolchain.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
