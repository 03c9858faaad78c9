# The checks that CI leaves out, and a million simulated runs with fresh seeds.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0
  SEEDS: 1000000
  # The number of this run times a million, plus 1. So no two runs of the workflow share a seed.
  FIRST_SEED: ${{ github.run_number }}000001

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      checks: ${{ steps.list.outputs.checks }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        run: echo "checks=$(ci/nightly --list | jq -Rnc '[inputs]')" >> "$GITHUB_OUTPUT"

  # In the container of the checks: the binaries need its glibc, and `past-bugs` its paths.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { binary: seaworthy, profile: release, features: profiling, rustflags: "" }
          - { binary: storm, profile: sim, features: "", rustflags: --cfg madsim }
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: >-
          cargo build --locked --profile ${{ matrix.profile }} -p ${{ matrix.binary }}
          --features "${{ matrix.features }}"
        env:
          RUSTFLAGS: ${{ matrix.rustflags }}
      - run: echo "$GITHUB_SHA" > target/${{ matrix.profile }}/${{ matrix.binary }}.commit
      - uses: actions/upload-artifact@v7
        with:
          name: binary-${{ matrix.binary }}
          path: |
            target/${{ matrix.profile }}/${{ matrix.binary }}
            target/${{ matrix.profile }}/${{ matrix.binary }}.commit
          if-no-files-found: error
          overwrite: true
          retention-days: 7

  check:
    needs: [list, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 300 # `e2e` starts over a hundred clusters, one after the other.
    env:
      SEAWORTHY: target/prebuilt/seaworthy
      STORM: target/prebuilt/storm
    strategy:
      fail-fast: false
      matrix:
        check: ${{ fromJSON(needs.list.outputs.checks) }}
    # The checks need Debian's packages, and create namespaces and cgroups. They also mount overlays
    # in /tmp, which therefore must not be an overlay itself.
    container:
      image: rust:1-bookworm
      options: --privileged --cgroupns=host --init --shm-size=2g
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # `ci/real/upgrade` builds the previous release.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # The checkout belongs to the user of the runner.
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup toolchain install
      - uses: actions/download-artifact@v8
        with:
          pattern: binary-*
          path: target/prebuilt
          merge-multiple: true
      - run: chmod +x "$SEAWORTHY" "$STORM"
      - run: ci/nightly ${{ matrix.check }}
      - name: The pass is recorded
        run: "! git diff --quiet ci/passes.tsv && cp ci/passes.tsv ${{ matrix.check }}.tsv"
      - uses: actions/upload-artifact@v7
        with:
          name: pass-${{ matrix.check }}
          path: ${{ matrix.check }}.tsv
          overwrite: true
          retention-days: 7

  # Also after failed checks. To commit the passes, download the artifact `passes`, and give its
  # file to `ci/nightly --merge`.
  passes:
    needs: [build, check]
    if: ${{ !cancelled() && needs.build.result == 'success' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: pass-*
          path: target/passes
          merge-multiple: true
      - run: ci/nightly --merge target/passes/*.tsv && ci/nightly --stale
      - uses: actions/upload-artifact@v7
        with:
          name: passes
          path: ci/passes.tsv
          overwrite: true

  # The tests on aarch64. The simulator needs a real machine: qemu-user has no seccomp filters.
  arm:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: ci/test

  # The client-only build. The runner cannot run a cluster, so these commands need none.
  macos:
    runs-on: macos-15
    timeout-minutes: 45
    env:
      seaworthy: target/debug/seaworthy
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: cargo build --locked -p seaworthy
      - run: $seaworthy version && $seaworthy man target/man
      - name: A request to a closed port fails with a connection error
        run: $seaworthy --endpoints 127.0.0.1:1 --timeout 2s kv get a 2>&1 | grep -i refused
      - name: Whatever needs Linux names the dev container
        run: |
          for command in "$seaworthy dev" "cargo run -- dev" "cargo run -p storm" ci/test; do
            if $command > output 2>&1; then exit 1; fi
            grep "dev container" output
          done

  # A shard takes about three CPU hours.
  sweep:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 270
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20]
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: binary-storm
      - run: chmod +x storm
      - run: >-
          ./storm run --seeds "$SEEDS" --first-seed "$FIRST_SEED"
          --shard ${{ matrix.shard }}/20 --json shard-${{ matrix.shard }}.json
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: shard-${{ matrix.shard }}
          path: shard-${{ matrix.shard }}.json
          overwrite: true # A shard can be started again.
          retention-days: 7

  # Its seeds come from the clock. The artifact has a shrunk plan for each cause of failures.
  explore:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: binary-storm
      - run: chmod +x storm
      - run: ./storm explore --minutes 120
      - if: ${{ failure() || cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: failures
          path: failures
          overwrite: true
          retention-days: 7

  # Also after failed shards: it prints the command that replays each failure.
  merge:
    needs: [build, sweep]
    if: ${{ !cancelled() && needs.build.result == 'success' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: "{binary-storm,shard-*}"
          merge-multiple: true
      - run: chmod +x storm
      - run: ./storm merge --seeds "$SEEDS" shard-*.json
