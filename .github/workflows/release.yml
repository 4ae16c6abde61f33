# Tests a version tag, builds its artifacts, pushes its image and drafts a release. See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  # Profile-guided optimization runs the binary, so each architecture needs a native runner.
  build:
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          rustup toolchain install
          rustup component add llvm-tools
          cargo install --locked cargo-deb --version 3.8.0
      # The job `test` covers only x86-64.
      - if: matrix.arch != 'x86_64'
        run: cargo test --locked
      - name: Build the artifacts
        run: deploy/release --tag "$GITHUB_REF_NAME" --output target/artifacts
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.arch }}
          path: target/artifacts
          if-no-files-found: error

  # A separate job keeps the write token away from the build scripts of dependencies.
  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: release-*
          path: downloads
      - name: Merge the artifacts of all architectures
        run: |
          mkdir artifacts
          mv downloads/*/tidegate* artifacts/
          cat downloads/*/SHA256SUMS >artifacts/SHA256SUMS
          cd artifacts
          sha256sum --check SHA256SUMS
      - name: Attest the artifacts
        uses: actions/attest-build-provenance@v3
        with:
          subject-path: artifacts/*
      - name: Push the image
        id: image
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          name=ghcr.io/${GITHUB_REPOSITORY,,}
          digest=$(deploy/push-image "$name:${GITHUB_REF_NAME#v}" artifacts/*-image.tar.gz)
          printf 'name=%s\ndigest=%s\n' "$name" "$digest" >>"$GITHUB_OUTPUT"
      - name: Attest the image
        uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
      - name: Extract the release notes
        run: |
          awk '/^## / { entry++; next } entry == 1' CHANGELOG.md |
            sed -E "s,\]\(#,](CHANGELOG.md#,g; s,\]\(([^):]+)\),]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1),g" \
              >notes.md
      - name: Create the draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "tidegate ${GITHUB_REF_NAME#v}" --notes-file notes.md artifacts/*
