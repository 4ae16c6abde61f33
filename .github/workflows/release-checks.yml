# Runs the release tier of the checks every week. See docs/internals/testing.md.
name: Release checks

on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The previous release is built from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      # The script needs root on Debian. It creates network namespaces and starts its own Docker daemon, whose
      # storage cannot be on the container's overlay file system.
      - name: Run .ci/run release
        run: |
          toolchain=$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)
          docker run --rm --init --privileged --cgroupns host --shm-size 2g --volume /var/lib/docker \
            --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro" \
            --env GITHUB_ACTIONS --volume "$PWD:/src" --workdir /src "rust:$toolchain-bookworm" \
            sh -ec 'git config --global safe.directory "*"; rustup toolchain install; .ci/run release'
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ci-logs
          path: target/ci-logs
