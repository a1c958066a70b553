name: Audit

on:
  push:
    branches: [main]
  pull_request:
    paths: [deploy/requirements.txt, .github/workflows/audit.yml]
  schedule:
    - cron: "17 5 * * *" # advisories appear without a commit

permissions:
  contents: read

jobs:
  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"

      - name: Check the image's dependencies for known vulnerabilities
        run: |
          pip install pip-audit
          pip-audit --strict --require-hashes --disable-pip -r deploy/requirements.txt
