# Builds and tests the packages of a tag, and attaches them to a draft of its release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  package:
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    # The image gets the libraries of this container. For the options, see nightly.yml.
    container:
      image: rust:1-bookworm
      options: --privileged --cgroupns=host --init --shm-size=2g
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # With the tags: `ci/packaging/build` looks for its own.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup toolchain install
      - name: The tag is the version of Cargo.toml, and its formats are recorded
        run: |
          version=${GITHUB_REF_NAME#v}
          grep -Fx "version = \"$version\"" Cargo.toml
          cargo run --locked -p ci --example messages | diff "ci/releases/$version/messages.txt" -
      - run: ci/nightly packages
      - uses: actions/upload-artifact@v7
        with:
          name: package-${{ matrix.arch }}
          path: target/package
          if-no-files-found: error
          overwrite: true

  # The only job that may write. It runs no code of the repository or its dependencies.
  draft:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      # For the signed provenance.
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: package-*
      - name: Merge the architectures
        run: |
          mkdir release
          for directory in package-*; do cp "$directory"/* release; done
          # Files that both have must be identical, or the check fails for one of their two lines.
          sort --key=2 package-*/SHA256SUMS | uniq > release/SHA256SUMS
          cd release
          sha256sum --check SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: release/*
      - working-directory: release
        run: |
          url=$GITHUB_SERVER_URL/$GH_REPO/releases/download/$GITHUB_REF_NAME
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file - ./* <<END
          [What has changed]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md). To install or upgrade:

              curl -fLO $url/install.sh
              sudo sh install.sh $url $(sha256sum SHA256SUMS | cut -d' ' -f1)
          END
