name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The release workflow runs these checks on its tag.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      # The script needs root on Debian. It creates network namespaces, and a cgroup, which needs the host's hierarchy.
      - name: Run .ci/run
        run: |
          toolchain=$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)
          docker run --rm --init --privileged --cgroupns host --shm-size 2g \
            --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro" \
            --env GITHUB_ACTIONS --volume "$PWD:/src" --workdir /src "rust:$toolchain-bookworm" \
            sh -ec 'git config --global safe.directory /src; rustup toolchain install; .ci/run'
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ci-logs
          path: target/ci-logs
