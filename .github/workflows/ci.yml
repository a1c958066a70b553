name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "43 1 * * *" # runs --long

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.os }}
    # zraft has only been simulated on macOS. Remove this line when that job has passed once.
    continue-on-error: ${{ startsWith(matrix.os, 'macos') }}
    timeout-minutes: ${{ github.event_name == 'schedule' && 360 || 120 }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the compatibility tests run the releases from the git history
          persist-credentials: false

      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"

      - name: Prepare Linux
        if: runner.os == 'Linux'
        run: |
          sudo apt-get update # .ci/run downloads etcd, promtool and HAProxy without root
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 # the slow-link tests need user namespaces

      - name: Prepare macOS
        if: runner.os == 'macOS'
        run: |
          brew install haproxy
          # The tests look for the browser on the PATH. A link would keep it from finding its frameworks.
          cat >"$RUNNER_TEMP/google-chrome" <<'END'
          #!/bin/sh
          exec "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome" "$@"
          END
          chmod +x "$RUNNER_TEMP/google-chrome"
          echo "$RUNNER_TEMP" >>"$GITHUB_PATH"

      - name: Test
        run: |
          ulimit -Sn 10240 # some tests open thousands of connections
          .ci/run ${{ github.event_name == 'schedule' && '--long' || '' }}
