name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    strategy:
      fail-fast: false
      matrix:
        part: [lint, quick, training, tasks, faults, clusters, packages, platforms, gpu]
    runs-on: ubuntu-24.04
    # The part platforms also builds Skein with the Windows SDK under Wine.
    timeout-minutes: ${{ matrix.part == 'platforms' && 60 || 30 }}
    # .ci/run installs Debian packages, and some tests create network and mount namespaces, or mount a FUSE file system.
    container:
      image: debian:12
      options: --privileged --init --shm-size 4g
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends bzip2 ca-certificates curl git libicu72 procps
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-dotnet@v4
        with:
          global-json-file: global.json
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run all ${{ matrix.part }}
      # Also after a success, since the results hold the duration of every test.
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: test-results-${{ matrix.part }}
          path: artifacts/test-results

  # These jobs have never run: Windows has been tested only under Wine, and macOS not at all.
  other-systems:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-2025, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    # PowerShell resolves ./skein to skein.cmd on Windows. It reports only the exit code of a step's last command, so each step has one.
    defaults:
      run:
        shell: pwsh
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-dotnet@v4
        with:
          global-json-file: global.json
      # Windows needs the Visual C++ Redistributable, which its runner has.
      - if: runner.os == 'macOS'
        run: brew install lightgbm
      - run: ./skein train digits --workers 2 --run-dir artifacts/digits
      - run: ./skein doctor
      - run: ./skein train data/penguins.csv --target species --workers 2 --run-dir artifacts/run
      - run: ./skein predict artifacts/run data/penguins.csv --output artifacts/species.csv
      - if: runner.os == 'Windows'
        run: ./skein export artifacts/run --output artifacts/penguins.onnx
      - run: ./skein install
      - run: ./test
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-results-${{ matrix.os }}
          path: artifacts/test-results
