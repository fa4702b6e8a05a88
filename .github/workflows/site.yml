name: site

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency: site

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: make docs-site PROFILE=dev
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/site/html

  publish:
    needs: build
    if: github.event.repository.has_pages
    runs-on: ubuntu-24.04
    permissions:
      pages: write
      id-token: write
    environment: github-pages
    steps:
      - uses: actions/deploy-pages@v4
