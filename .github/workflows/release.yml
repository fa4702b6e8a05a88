name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  dist:
    needs: arm
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The programs need the C library of this Debian, or a newer one.
    container: rust:1.100.1-bookworm
    env:
      PGTANDEM_CI_STRICT: "1"
    steps:
      - uses: actions/checkout@v4
      - name: The tag, the version and the changelog agree
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -F "## ${GITHUB_REF_NAME#v} - " CHANGELOG.md
      - run: cargo install --locked cargo-deny@0.19.0
      - run: .ci/deny advisories licenses bans sources
      - uses: actions/download-artifact@v4
        with:
          name: arm
          path: target/deb-arm64
      - run: make dist ARM_PACKAGES=target/deb-arm64
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist

  arm:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: make release deb
      - uses: actions/upload-artifact@v4
        with:
          name: arm
          path: target/deb/*.deb

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: docker build --file deploy/Dockerfile --tag "pgtandem:${GITHUB_REF_NAME#v}" .
      - run: docker run --rm "pgtandem:${GITHUB_REF_NAME#v}" pgtandem --version

  draft:
    needs: [dist, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes 'See CHANGELOG.md.' dist/*
        env:
          GH_TOKEN: ${{ github.token }}
