# A tag such as v0.6.0 makes a draft release. Its files are first installed on each platform.
name: release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        if: github.ref_type == 'tag'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes rpm python3-venv
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
      - run: cargo xtask dist
        env:
          CARGO_INCREMENTAL: "0"
      - name: Collect the files
        run: |
          mkdir files
          cd target/dist
          cut -c67- SHA256SUMS | xargs cp -t ../../files SHA256SUMS
      - uses: actions/upload-artifact@v5
        with:
          name: files
          path: files

  install:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-22.04, ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: files
      - run: sudo sh install.sh . && proffer --version
      - name: Run a task
        if: runner.os == 'Linux'
        run: |
          sudo proffer init --agent --listen 127.0.0.1:5050 >/dev/null
          sudo proffer run -- true

  publish:
    if: github.ref_type == 'tag'
    needs: install
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: files
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "$(sha256sum SHA256SUMS)" ./*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
