name: Scheduled checks

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # `test-pods` is missing, because it needs root on Debian 12.
  checks:
    strategy:
      fail-fast: false
      matrix:
        targets: [mutants, sim spec, soak soak-long, fuzz, test-kubernetes test-upgrade test-embedding semver advisories]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v2
      - if: matrix.targets == 'fuzz'
        run: cargo install --locked cargo-fuzz
      - run: .ci/scheduled ${{ matrix.targets }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.targets }}
          path: target/checks
