name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          # The version of the packages counts the commits.
          fetch-depth: 0
          persist-credentials: false
      - run: .github/prepare
      - run: make release
        env:
          TAG: ${{ github.ref_name }}
      - uses: actions/upload-artifact@v4
        with:
          name: appliance-${{ github.ref_name }}
          path: dist
          if-no-files-found: error
