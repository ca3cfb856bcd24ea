# A tag such as v0.3.0 runs CI, packs, tries the tool on each system, and publishes. Starting the workflow by hand publishes nothing.
# The environment "release" needs the variable NUGET_SOURCE (the feed's address) and the secret NUGET_API_KEY.
name: Release

on:
  push:
    tags: ['v*']
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  pack:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-dotnet@v4
        with:
          global-json-file: global.json
      - name: Check that the tag names the version
        if: github.ref_type == 'tag'
        run: |
          version=$(dotnet msbuild src/Skein.Training/Skein.Training.csproj -getProperty:PackageVersion)
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "::error::the tag is $GITHUB_REF_NAME, but Directory.Build.props has $version" && exit 1; }
      - run: eng/pack-release artifacts/packages
        env:
          PackageProjectUrl: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: artifacts/packages

  try:
    needs: pack
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, windows-2022, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          path: checkout
          sparse-checkout: data
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: packages
      - uses: actions/setup-dotnet@v4
        with:
          dotnet-version: 11.0.x
      # Without it, --model auto would leave out the trees.
      - if: runner.os == 'macOS'
        run: brew install lightgbm
      - run: dotnet tool install Skein.Cli --prerelease --source packages --tool-path tool
      - run: tool/skein train checkout/data/penguins.csv --target species --model auto --workers 2

  publish:
    if: github.event_name == 'push'
    needs: [ci, try]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - uses: actions/setup-dotnet@v4
        with:
          dotnet-version: 11.0.x
      # Each package's symbols are pushed with it. Skein.Cli is last, because it cannot be installed without the systems' packages.
      - run: |
          mkdir last
          mv Skein.Cli.[0-9]*.nupkg last
          dotnet nuget push '*.nupkg' --source "${NUGET_SOURCE:?}" --skip-duplicate
          dotnet nuget push last/*.nupkg --source "$NUGET_SOURCE" --skip-duplicate
        env:
          NUGET_SOURCE: ${{ vars.NUGET_SOURCE }}
          NUGET_API_KEY: ${{ secrets.NUGET_API_KEY }}
