# Builds the artifacts of a version tag and attaches them to a draft release. See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          rustup toolchain install
          rustup component add llvm-tools
          cargo install --locked cargo-deb --version 3.8.0
      - name: Build the artifacts
        run: deploy/release --tag "$GITHUB_REF_NAME" --output target/upload/artifacts
      - name: Extract the release notes
        run: |
          awk '/^## / { entry++; next } entry == 1' CHANGELOG.md |
            sed -E "s,\]\(#,](CHANGELOG.md#,g; s,\]\(([^):]+)\),]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1),g" \
              >target/upload/notes.md
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/upload
          if-no-files-found: error

  # A separate job keeps the write token away from the build scripts of dependencies.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release
      - name: Create the draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "tidegate ${GITHUB_REF_NAME#v}" --notes-file notes.md artifacts/*
